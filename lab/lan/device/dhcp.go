package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"time"

	"golang.org/x/sys/unix"
)

const card = "eth0"

// The numbers of RFC 2131 and RFC 2132.
const (
	discover, offer, request, ack, nak = 1, 2, 3, 5, 6

	optionMask, optionRouter, optionDNS        = 1, 3, 6
	optionAddress, optionType, optionServer    = 50, 53, 54
	optionWanted, optionEnd, optionsBeginAfter = 55, 255, 240
)

type lease struct {
	Address string `json:"address"`
	Bits    int    `json:"bits"`
	Router  string `json:"router"`
	DNS     string `json:"dns"`
}

type reply struct {
	address net.IP
	options map[byte][]byte
}

// askForLease broadcasts for a new lease. Given its own address and a server, it asks that server for a renewal.
func askForLease(own, server net.IP) (lease, error) {
	config := net.ListenConfig{Control: withSocket(func(fd int) error { return unix.BindToDevice(fd, card) })}
	socket, err := config.ListenPacket(context.Background(), "udp4", ":68")
	if err != nil {
		return lease{}, err
	}
	defer socket.Close()
	var chosen []byte
	if own == nil {
		server = net.IPv4bcast
		offered, err := exchange(socket, nil, server, discover, nil, offer)
		if err != nil {
			return lease{}, err
		}
		chosen = append(option(optionAddress, offered.address), option(optionServer, offered.options[optionServer])...)
	}
	got, err := exchange(socket, own, server, request, chosen, ack)
	if err != nil {
		return lease{}, err
	}
	bits, _ := net.IPMask(got.options[optionMask]).Size()
	first := func(code byte) string { return net.IP(got.options[code][:min(4, len(got.options[code]))]).String() }
	return lease{got.address.String(), bits, first(optionRouter), first(optionDNS)}, nil
}

func exchange(socket net.PacketConn, own, server net.IP, kind byte, more []byte, wanted byte) (reply, error) {
	device, err := net.InterfaceByName(card)
	if err != nil {
		return reply{}, err
	}
	message := make([]byte, optionsBeginAfter)
	copy(message, []byte{1, 1, 6})
	_, _ = rand.Read(message[4:8])
	if own == nil {
		// Without an address, a UDP socket receives only broadcasts.
		message[10] = 0x80
	}
	copy(message[12:16], own.To4())
	copy(message[28:], device.HardwareAddr)
	copy(message[236:], []byte{99, 130, 83, 99})
	message = append(message, option(optionType, []byte{kind})...)
	message = append(message, option(optionWanted, []byte{optionMask, optionRouter, optionDNS})...)
	message = append(append(message, more...), optionEnd)
	if _, err := socket.WriteTo(message, &net.UDPAddr{IP: server, Port: 67}); err != nil {
		return reply{}, err
	}
	_ = socket.SetReadDeadline(time.Now().Add(time.Second))
	for {
		buffer := make([]byte, 1500)
		length, _, err := socket.ReadFrom(buffer)
		if err != nil {
			return reply{}, fmt.Errorf("no DHCP server answered: %w", err)
		}
		if length < optionsBeginAfter || !bytes.Equal(buffer[4:8], message[4:8]) {
			continue
		}
		got := reply{buffer[16:20], parseOptions(buffer[optionsBeginAfter:length])}
		if bytes.Equal(got.options[optionType], []byte{nak}) {
			return reply{}, errors.New("the DHCP server refused")
		}
		if bytes.Equal(got.options[optionType], []byte{wanted}) {
			return got, nil
		}
	}
}

func option(code byte, value []byte) []byte {
	return append([]byte{code, byte(len(value))}, value...)
}

func parseOptions(rest []byte) map[byte][]byte {
	options := map[byte][]byte{}
	for len(rest) >= 2 && rest[0] != optionEnd && len(rest) >= 2+int(rest[1]) {
		end := 2 + int(rest[1])
		options[rest[0]], rest = rest[2:end], rest[end:]
	}
	return options
}
