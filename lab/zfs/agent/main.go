// Carries commands from a lab host into the user-mode kernel that has its ZFS and LVM.
//
//	zfs, zpool, zfs-exec    called by these names: runs that command in the kernel
//	lvs, dmsetup, thin_dump and the other names of LVM's programs: the same
//	agent files             serves the contents of the kernel's volumes on the host
//	agent host KERNEL...    starts the kernel, and passes the host's socket on to it
//	agent ready             waits until the kernel answers
//	agent kernel            runs the commands there
//
// A connection is one command. The caller sends argv and then its input, the kernel output and then the exit status,
// all as frames.
package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
)

const (
	socket        = "/run/lab-zfs/socket"
	kernelAddress = "10.99.0.2:1"
	blocksAddress = "10.99.0.2:2"
	largestFrame  = 256 << 10
)

func main() {
	name := filepath.Base(os.Args[0])
	status, err := run(name, os.Args[1:])
	if err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v (journalctl -u lab-zfs)\n", name, err)
		status = 255
	}
	os.Exit(status)
}

func run(name string, args []string) (int, error) {
	switch {
	case name == "zfs" && len(args) > 1:
		return zfsCommand(args)
	case name != "agent":
		return command(append([]string{name}, args...))
	case len(args) > 1 && args[0] == "host":
		return 0, hostKernel(args[1:])
	case len(args) == 1 && args[0] == "ready":
		return 0, waitForKernel()
	case len(args) == 1 && args[0] == "kernel":
		go serve("tcp", blocksAddress, serveBlocks)
		return 0, serve("tcp", kernelAddress, execute)
	case len(args) == 1 && args[0] == "files":
		return 0, serveFiles()
	}
	return 0, errors.New("usage: agent host KERNEL... | ready | kernel | files")
}

// Whether install.ts has left this file on the host, whose root is /host to the kernel.
func isInstalled(name string) bool {
	_, onHost := os.Stat("/usr/lib/lab-zfs/" + name)
	_, inKernel := os.Stat("/host/usr/lib/lab-zfs/" + name)
	return onHost == nil || inKernel == nil
}

func hasRealZvols() bool { return isInstalled("real-zvols") }

func hasRealVolumes() bool { return hasRealZvols() || isInstalled("lvm.sh") }

// The file behind one of the names of LVM's programs, or "" for those of ZFS.
func lvmProgram(name string) string {
	switch {
	case strings.HasPrefix(name, "z"):
		return ""
	case strings.HasPrefix(name, "dm"):
		return "dmsetup"
	case strings.Contains(name, "_"):
		return "pdata_tools"
	}
	return "lvm"
}

func serve(network, address string, handle func(net.Conn)) error {
	listener, err := net.Listen(network, address)
	if err != nil {
		return err
	}
	for {
		conn, err := listener.Accept()
		if err != nil {
			return err
		}
		go func() {
			defer conn.Close()
			handle(conn)
		}()
	}
}

type kind byte

const (
	argvFrame kind = iota
	stdinFrame
	endOfInputFrame
	stdoutFrame
	stderrFrame
	statusFrame
	signalFrame
	// These two take the place of a command, and are answered with one frame.
	holdFrame
	devicesFrame
)

// A frame is its kind, its length in four bytes, and its data. In one write, so that two writers do not mix.
func writeFrame(conn net.Conn, k kind, data []byte) error {
	frame := net.Buffers{binary.BigEndian.AppendUint32([]byte{byte(k)}, uint32(len(data))), data}
	_, err := frame.WriteTo(conn)
	return err
}

// The data is valid until the buffer is used again.
func readFrame(conn net.Conn, buffer []byte) (kind, []byte, error) {
	var head [5]byte
	if _, err := io.ReadFull(conn, head[:]); err != nil {
		return 0, nil, err
	}
	length := int(binary.BigEndian.Uint32(head[1:]))
	if length > len(buffer) {
		return 0, nil, io.ErrShortBuffer
	}
	_, err := io.ReadFull(conn, buffer[:length])
	return kind(head[0]), buffer[:length], err
}

// Sends a stream until it or the connection ends.
func writeFrames(conn net.Conn, k kind, from io.Reader) {
	buffer := make([]byte, largestFrame)
	for {
		n, err := from.Read(buffer)
		if n > 0 && writeFrame(conn, k, buffer[:n]) != nil || err != nil {
			return
		}
	}
}
