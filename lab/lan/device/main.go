// Device is the whole software of a device on one of the lab's LANs, or of a guest of the mocked Proxmox:
//
//	device serve -name NAME [-listen ADDRESS]   answers HTTP on port 80, and echoes on TCP port 7
//	device guest -name NAME -socket FILE ...    does so in a network namespace of its own (guest.go)
//	device lease [-renew ADDRESS -server ADDRESS]   asks for a DHCP lease on eth0, and prints it
//	device resolve SERVER NAME                  prints the IPv4 address of a name
//	device connect ADDRESS:PORT                 prints whether a TCP port is "open" or "closed"
//	device converse ADDRESS                     talks to an echo port until standard input ends
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"net"
	"os"
	"runtime"
	"time"
)

// A namespace belongs to the thread that enters it, and that thread has to exec.
func init() { runtime.LockOSThread() }

func main() {
	if len(os.Args) < 2 {
		fmt.Fprintln(os.Stderr, "device: no command")
		os.Exit(2)
	}
	if err := dispatch(os.Args[1], os.Args[2:]); err != nil {
		fmt.Fprintln(os.Stderr, "device:", err)
		os.Exit(1)
	}
}

func dispatch(command string, args []string) error {
	flags := flag.NewFlagSet(command, flag.ExitOnError)
	switch {
	case command == "serve":
		name, address := flags.String("name", "", ""), flags.String("listen", "", "")
		_ = flags.Parse(args)
		if err := serve(*name, *address); err != nil {
			return err
		}
		select {}
	case command == "guest":
		return guest(args)
	case command == "lease":
		own, server := flags.String("renew", "", ""), flags.String("server", "", "")
		_ = flags.Parse(args)
		got, err := askForLease(net.ParseIP(*own), net.ParseIP(*server))
		if err != nil {
			return err
		}
		return json.NewEncoder(os.Stdout).Encode(got)
	case command == "resolve" && len(args) == 2:
		return resolve(args[0], args[1])
	case command == "connect" && len(args) == 1:
		if _, err := net.DialTimeout("tcp", args[0], 2*time.Second); err != nil {
			fmt.Println("closed")
		} else {
			fmt.Println("open")
		}
		return nil
	case command == "converse" && len(args) == 1:
		return converse(args[0])
	}
	return fmt.Errorf("unknown command or wrong arguments: %s %v", command, args)
}

func resolve(server, name string) error {
	resolver := net.Resolver{PreferGo: true, Dial: func(_ context.Context, network, _ string) (net.Conn, error) {
		return net.Dial(network, net.JoinHostPort(server, "53"))
	}}
	limited, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	found, err := resolver.LookupIP(limited, "ip4", name+".")
	if err != nil {
		return err
	}
	fmt.Println(found[0])
	return nil
}
