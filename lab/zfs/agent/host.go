package main

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Runs the kernel and the way to it, until one of them ends.
func hostKernel(argv []string) error {
	// It has every volume open, so it is among the users that tailmox ends before it deletes one.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGTERM)
	scratch, err := makeScratch()
	if err != nil {
		return err
	}
	defer scratch.Close()
	handle := forward
	if hasRealVolumes() {
		handle = relay
		if err := startFiles(); err != nil {
			return err
		}
	}
	kernel := exec.Command(argv[0], argv[1:]...)
	kernel.Stdout, kernel.Stderr = os.Stdout, os.Stderr
	ended := make(chan error)
	go func() { ended <- fmt.Errorf("the kernel has ended: %v", kernel.Run()) }()
	go func() { ended <- serve("unix", socket, handle) }()
	return <-ended
}

func startFiles() error {
	files := exec.Command(os.Args[0], "files")
	files.Stderr = os.Stderr
	mounted, err := files.StdoutPipe()
	if err := errors.Join(err, files.Start()); err != nil {
		return err
	}
	io.Copy(io.Discard, mounted)
	// Without the mount, the volumes would silently be ordinary files.
	var stat unix.Statfs_t
	if err := unix.Statfs(filesDir, &stat); err != nil || stat.Type != unix.FUSE_SUPER_MAGIC {
		return fmt.Errorf("%s is not mounted", filesDir)
	}
	return nil
}

func forward(caller net.Conn) {
	kernel, err := net.DialTimeout("tcp", kernelAddress, 30*time.Second)
	if err != nil {
		return
	}
	defer kernel.Close()
	go func() {
		io.Copy(kernel, caller)
		kernel.Close()
	}()
	io.Copy(caller, kernel)
}

func waitForKernel() error {
	for deadline := time.Now().Add(3 * time.Minute); ; time.Sleep(100 * time.Millisecond) {
		err := showVolumes()
		if err == nil && hasRealVolumes() {
			// The volumes appear after the first command that could have changed them.
			_, err = call([]string{"zfs-exec", "true"}, strings.NewReader(""), io.Discard)
		}
		if err == nil || time.Now().After(deadline) {
			return err
		}
	}
}

var (
	// Others must leave the input alone: `pvesm import` runs `zfs list` while the stream waits there.
	readInput     = []string{"recv", "receive", "load-key", "change-key"}
	changeVolumes = []string{"recv", "receive", "create", "clone", "rename", "destroy"}
)

// Is `zfs`, `zpool`, `zfs-exec` or a program of LVM to whoever calls it.
func command(argv []string) (int, error) {
	isOneOf := func(verbs []string) bool { return len(argv) > 1 && slices.Contains(verbs, argv[1]) }
	asksForKey := slices.ContainsFunc(argv, func(word string) bool { return strings.HasPrefix(word, "keyformat=") })
	var stdin io.Reader = strings.NewReader("")
	if argv[0] == "zfs-exec" || isOneOf(readInput) || asksForKey || slices.Equal(argv, []string{"lvm"}) {
		stdin = os.Stdin
	}
	// Proxmox VE 9.2 sends with -U, which Debian's OpenZFS lacks. An encrypted dataset is sent in the clear
	// without it, too, if all properties are left out.
	if at := slices.Index(argv, "-RpvU"); at >= 0 {
		var key strings.Builder
		call([]string{"zfs", "get", "-Ho", "value", "keystatus", argv[len(argv)-1]}, strings.NewReader(""), &key)
		argv[at] = "-Rpv"
		if strings.Contains(key.String(), "available") {
			argv[at] = "-v"
		}
	}
	status, err := call(argv, stdin, os.Stdout)
	if err == nil && isOneOf(changeVolumes) {
		err = showVolumes()
	}
	return status, err
}

func call(argv []string, stdin io.Reader, stdout io.Writer) (int, error) {
	conn, err := net.Dial("unix", socket)
	if err != nil {
		return 0, fmt.Errorf("the kernel with ZFS does not run: %w", err)
	}
	defer conn.Close()
	isLvm := lvmProgram(argv[0]) != ""
	signals := make(chan os.Signal, 8)
	// LVM postpones these while a volume is suspended. If one ended this process, the command would get SIGKILL.
	for _, s := range []os.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM, syscall.SIGALRM, syscall.SIGPIPE} {
		if isLvm && !signal.Ignored(s) {
			signal.Notify(signals, s)
		}
	}
	writeFrame(conn, argvFrame, []byte(strings.Join(argv, "\x00")))
	go func() {
		for s := range signals {
			writeFrame(conn, signalFrame, []byte{byte(s.(syscall.Signal))})
		}
	}()
	go func() {
		writeFrames(conn, stdinFrame, stdin)
		writeFrame(conn, endOfInputFrame, nil)
	}()
	buffer := make([]byte, largestFrame)
	for {
		k, data, err := readFrame(conn, buffer)
		if err != nil {
			return 0, fmt.Errorf("the kernel with ZFS does not answer: %w", err)
		}
		switch k {
		case statusFrame:
			return int(data[0]), nil
		case stderrFrame:
			os.Stderr.Write(data)
		case stdoutFrame:
			if _, err := stdout.Write(data); err != nil && !isLvm {
				return 0, err
			}
		}
	}
}

// Proxmox waits for a block device /dev/zvol/VOLUME. These all lead to the scratch disk: with ZFS's own device number
// they would be the volumes of the machine that runs the lab.
func showVolumes() error {
	if hasRealZvols() {
		return nil
	}
	// One at a time, or an older list would take away what a newer one has shown.
	lock, err := os.Open(filepath.Dir(socket))
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
		return err
	}
	var listed strings.Builder
	if _, err := call([]string{"zfs", "list", "-Ho", "name", "-t", "volume"}, strings.NewReader(""), &listed); err != nil {
		return err
	}
	var devices []string
	for name := range strings.Lines(listed.String()) {
		devices = append(devices, filepath.Join("/dev/zvol", strings.TrimSpace(name)))
	}
	filepath.WalkDir("/dev/zvol", func(path string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() && !slices.Contains(devices, path) {
			os.Remove(path)
		}
		return nil
	})
	var scratch syscall.Stat_t
	if err := syscall.Stat(scratchDevice, &scratch); err != nil {
		return err
	}
	for _, device := range devices {
		os.MkdirAll(filepath.Dir(device), 0o755)
		if err := syscall.Mknod(device, syscall.S_IFBLK|0o600, int(scratch.Rdev)); err != nil && !os.IsExist(err) {
			return err
		}
	}
	return nil
}
