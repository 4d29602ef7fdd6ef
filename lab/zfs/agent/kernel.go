package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
)

// Runs the command of one connection.
func execute(conn net.Conn) {
	k, argv, err := readFrame(conn, make([]byte, largestFrame))
	if err != nil {
		return
	}
	switch k {
	case holdFrame:
		holdDevices(strings.Fields(string(argv)))
		writeFrame(conn, k, nil)
		return
	case devicesFrame:
		listed, _ := json.Marshal(listDevices())
		writeFrame(conn, k, listed)
		return
	}
	status, err := runFor(conn, strings.Split(string(argv), "\x00"))
	if err != nil {
		writeFrame(conn, stderrFrame, fmt.Appendln(nil, err))
		status = 127
	}
	writeFrame(conn, statusFrame, []byte{byte(status)})
	// Closed with input unread, the connection would be reset, and the caller might never see why its command failed.
	io.Copy(io.Discard, conn)
}

func runFor(conn net.Conn, argv []string) (int, error) {
	child := exec.Command(argv[0], argv[1:]...)
	if program := lvmProgram(argv[0]); program != "" {
		child = &exec.Cmd{Path: "/usr/sbin/" + program, Args: argv, Dir: "/", SysProcAttr: &syscall.SysProcAttr{Chroot: "/host"}}
	}
	stdin, inErr := child.StdinPipe()
	stdout, outErr := child.StdoutPipe()
	stderr, errErr := child.StderrPipe()
	if err := errors.Join(inErr, outErr, errErr, child.Start()); err != nil {
		return 0, err
	}
	go func() {
		feed(conn, stdin, child.Process)
		// Who kills `zfs` on the host means this one.
		child.Process.Kill()
	}()
	var output sync.WaitGroup
	for k, pipe := range map[kind]io.ReadCloser{stdoutFrame: stdout, stderrFrame: stderr} {
		output.Go(func() {
			defer pipe.Close()
			writeFrames(conn, k, pipe)
		})
	}
	output.Wait()
	child.Wait()
	status := child.ProcessState.Sys().(syscall.WaitStatus)
	if status.Signaled() {
		return 128 + int(status.Signal()), nil
	}
	return status.ExitStatus(), nil
}

// Passes the caller's input and signals on, and returns when the caller is gone.
func feed(conn net.Conn, stdin io.WriteCloser, process *os.Process) {
	defer stdin.Close()
	buffer := make([]byte, largestFrame)
	for {
		k, data, err := readFrame(conn, buffer)
		if err != nil {
			return
		}
		switch k {
		case endOfInputFrame:
			stdin.Close()
		case signalFrame:
			process.Signal(syscall.Signal(data[0]))
		default:
			stdin.Write(data)
		}
	}
}
