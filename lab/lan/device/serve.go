package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// serve starts the servers. "/" answers with the device's name and the client's address, and "/bytes/N" with N bytes.
func serve(name, address string) error {
	web, err := listen(address, "80")
	if err != nil {
		return err
	}
	echo, err := listen(address, "7")
	if err != nil {
		return err
	}
	http.HandleFunc("/{$}", func(answer http.ResponseWriter, request *http.Request) {
		client, _, _ := net.SplitHostPort(request.RemoteAddr)
		fmt.Fprintln(answer, name, client)
	})
	http.HandleFunc("/bytes/{count}", func(answer http.ResponseWriter, request *http.Request) {
		count, _ := strconv.ParseInt(request.PathValue("count"), 10, 64)
		_, _ = io.CopyN(answer, zeros{}, count)
	})
	go func() { _ = http.Serve(web, nil) }()
	go func() {
		for {
			connection, err := echo.Accept()
			if err != nil {
				return
			}
			go func() {
				defer connection.Close()
				_, _ = io.Copy(connection, connection)
			}()
		}
	}()
	return nil
}

// listen shares the port, because two processes are in a guest's namespace during a live migration.
func listen(address, port string) (net.Listener, error) {
	config := net.ListenConfig{Control: withSocket(func(fd int) error {
		return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEPORT, 1)
	})}
	return config.Listen(context.Background(), "tcp", net.JoinHostPort(address, port))
}

func withSocket(set func(fd int) error) func(string, string, syscall.RawConn) error {
	return func(_, _ string, raw syscall.RawConn) error {
		var failure error
		if err := raw.Control(func(fd uintptr) { failure = set(int(fd)) }); err != nil {
			return err
		}
		return failure
	}
}

type zeros struct{}

func (zeros) Read(buffer []byte) (int, error) {
	clear(buffer)
	return len(buffer), nil
}

// converse prints "connected", and sends ten bytes a second over that one connection. When standard input has ended and
// one more byte has come back, it prints the longest wait for an answer in ms.
func converse(address string) error {
	connection, err := net.DialTimeout("tcp", net.JoinHostPort(address, "7"), 5*time.Second)
	if err != nil {
		return err
	}
	fmt.Println("connected")
	ended := make(chan struct{})
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		close(ended)
	}()
	var longest time.Duration
	for last := false; !last; {
		select {
		case <-ended:
			last = true
		case <-time.After(100 * time.Millisecond):
		}
		began := time.Now()
		_ = connection.SetDeadline(began.Add(time.Minute))
		if _, err := connection.Write([]byte{0}); err != nil {
			return err
		}
		if _, err := io.ReadFull(connection, []byte{0}); err != nil {
			return err
		}
		longest = max(longest, time.Since(began))
	}
	fmt.Println(longest.Milliseconds())
	return nil
}
