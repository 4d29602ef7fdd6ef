package main

import (
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"time"

	"golang.org/x/sys/unix"
)

// guest plays a VM. It prints "on" when its network namespace is ready for cards, and waits for SIGUSR1, which says that
// they are plugged in. Then it configures eth0, with -address and -gateway or by DHCP.
//
// The namespace is the VM's memory: addresses, neighbours and connections. Whoever connects to -socket is handed it.
// With -incoming, the guest takes over the namespace behind that socket, and announces itself as QEMU does.
func guest(args []string) error {
	flags := flag.NewFlagSet("guest", flag.ExitOnError)
	name, socket := flags.String("name", "", ""), flags.String("socket", "", "")
	address, gateway := flags.String("address", "", ""), flags.String("gateway", "", "")
	incoming, inside := flags.String("incoming", "", ""), flags.Bool("inside", false, "")
	_ = flags.Parse(args)
	if !*inside {
		if err := enterNamespace(*incoming); err != nil {
			return err
		}
		return unix.Exec("/proc/self/exe", append(os.Args, "-inside"), os.Environ())
	}
	plugged := make(chan os.Signal, 1)
	signal.Notify(plugged, unix.SIGUSR1)
	// A real VM does not notice its migration, so it keeps its neighbours while the cable is moved.
	evict := os.WriteFile("/proc/sys/net/ipv4/conf/all/arp_evict_nocarrier", []byte("0"), 0)
	if err := errors.Join(evict, ip("link", "set", "lo", "up"), offerNamespace(*socket), serve(*name, "")); err != nil {
		return err
	}
	fmt.Println("on")
	<-plugged
	if *incoming == "" {
		if err := configure(*address, *gateway); err != nil {
			return err
		}
	} else {
		announce()
	}
	for range plugged {
	}
	return nil
}

func configure(address, gateway string) error {
	for address == "" {
		if got, err := askForLease(nil, nil); err == nil {
			address, gateway = fmt.Sprintf("%s/%d", got.Address, got.Bits), got.Router
		} else {
			time.Sleep(100 * time.Millisecond)
		}
	}
	return errors.Join(ip("address", "add", address, "dev", card), ip("route", "add", "default", "via", gateway))
}

// announce sends the gratuitous ARP requests that a VirtIO card sends after a migration, at QEMU's intervals.
func announce() {
	device, err := net.InterfaceByName(card)
	if err != nil {
		return
	}
	addresses, _ := device.Addrs()
	socket, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW, 0)
	if err != nil {
		return
	}
	defer unix.Close(socket)
	for pause := 50; pause <= 450; pause += 100 {
		for _, address := range addresses {
			if own, ok := address.(*net.IPNet); ok && own.IP.To4() != nil {
				frame := append([]byte{255, 255, 255, 255, 255, 255}, device.HardwareAddr...)
				frame = append(append(frame, 8, 6, 0, 1, 8, 0, 6, 4, 0, 1), device.HardwareAddr...)
				frame = append(append(append(frame, own.IP.To4()...), 0, 0, 0, 0, 0, 0), own.IP.To4()...)
				_ = unix.Sendto(socket, frame, 0, &unix.SockaddrLinklayer{Ifindex: device.Index})
			}
		}
		time.Sleep(time.Duration(pause) * time.Millisecond)
	}
}

func enterNamespace(incoming string) error {
	if incoming == "" {
		return unix.Unshare(unix.CLONE_NEWNET)
	}
	connection, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: incoming})
	if err != nil {
		return err
	}
	defer connection.Close()
	control := make([]byte, unix.CmsgSpace(4))
	if _, _, _, _, err := connection.ReadMsgUnix([]byte{0}, control); err != nil {
		return err
	}
	messages, err := unix.ParseSocketControlMessage(control)
	if err != nil || len(messages) != 1 {
		return errors.Join(errors.New("the source sent no namespace"), err)
	}
	fds, err := unix.ParseUnixRights(&messages[0])
	if err != nil {
		return err
	}
	return unix.Setns(fds[0], unix.CLONE_NEWNET)
}

func offerNamespace(path string) error {
	namespace, err := unix.Open("/proc/self/ns/net", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	_ = os.Remove(path)
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: path})
	if err != nil {
		return err
	}
	go func() {
		for {
			connection, err := listener.AcceptUnix()
			if err != nil {
				return
			}
			_, _, _ = connection.WriteMsgUnix([]byte{0}, unix.UnixRights(namespace), nil)
			connection.Close()
		}
	}()
	return nil
}

func ip(args ...string) error {
	if output, err := exec.Command("ip", args...).CombinedOutput(); err != nil {
		return fmt.Errorf("ip %v: %w: %s", args, err, output)
	}
	return nil
}
