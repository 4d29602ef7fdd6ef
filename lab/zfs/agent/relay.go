package main

import (
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// Passes a command on to the kernel, on a host with real volumes. The caller may be killed at any moment, so all that
// must follow the command happens here.
func relay(caller net.Conn) {
	buffer := make([]byte, largestFrame)
	_, data, err := readFrame(caller, buffer)
	if err != nil {
		return
	}
	line := string(data)
	if output, isKnown := recall(line); isKnown {
		writeFrames(caller, stdoutFrame, strings.NewReader(output))
		writeFrame(caller, statusFrame, []byte{0})
	} else if status, err := relayCommand(caller, line, buffer); err == nil {
		writeFrame(caller, statusFrame, []byte{status})
	} else {
		// The kernel refuses connections while it boots.
		if !errors.Is(err, syscall.ECONNREFUSED) {
			writeFrame(caller, stderrFrame, fmt.Appendln(nil, err))
		}
		return
	}
	io.Copy(io.Discard, caller)
}

func relayCommand(caller net.Conn, line string, buffer []byte) (byte, error) {
	argv := strings.Split(strings.TrimPrefix(line, "lvm\x00"), "\x00")
	remember := rememberer(line)
	if err := reportUse(); err != nil {
		return 0, err
	}
	kernel, err := net.DialTimeout("tcp", kernelAddress, 30*time.Second)
	if err != nil {
		return 0, err
	}
	defer kernel.Close()
	if argv[0] == "lvcreate" {
		defer freezeOrigin(argv)()
	}
	writeFrame(kernel, argvFrame, []byte(line))
	go func() {
		io.Copy(kernel, caller)
		kernel.(*net.TCPConn).CloseWrite()
	}()
	var output strings.Builder
	for {
		k, data, err := readFrame(kernel, buffer)
		switch {
		case err != nil:
			return 0, err
		case k != statusFrame:
			writeFrame(caller, k, data)
			if k == stdoutFrame && isPoll(line) {
				output.Write(data)
			}
		case onlyReads(argv):
			if data[0] == 0 && isPoll(line) {
				remember(output.String())
			}
			return data[0], nil
		default:
			forget()
			return data[0], mirrorDevices()
		}
	}
}

func onlyReads(argv []string) bool {
	return slices.Contains([]string{"lvs", "vgs", "pvs", "thin_dump", "thin_delta", "thin_ls"}, argv[0]) ||
		len(argv) > 1 && slices.Contains([]string{"list", "get", "status", "info", "table"}, argv[1]) ||
		slices.Contains([]string{"reserve_metadata_snap", "release_metadata_snap"}, argv[len(argv)-1])
}

// Proxmox asks these every 10 s. Their answers are reused until another command may have changed them, or until the
// pool's usage in them is too old.
func isPoll(line string) bool {
	const options = "\x00--separator\x00:\x00--noheadings\x00"
	return strings.HasPrefix(line, "lvs"+options) || strings.HasPrefix(line, "vgs"+options)
}

const oldestAnswer = time.Minute

type answer struct {
	output string
	asked  time.Time
}

var (
	answers     = map[string]answer{}
	lastChange  time.Time
	answersLock sync.Mutex
)

func recall(line string) (string, bool) {
	answersLock.Lock()
	defer answersLock.Unlock()
	known := answers[line]
	return known.output, known.asked.After(lastChange) && time.Since(known.asked) < oldestAnswer
}

func rememberer(line string) func(output string) {
	asked := time.Now()
	return func(output string) {
		answersLock.Lock()
		defer answersLock.Unlock()
		answers[line] = answer{output, asked}
	}
}

func forget() {
	answersLock.Lock()
	defer answersLock.Unlock()
	lastChange = time.Now()
}
