package main

// Each block device of the kernel is a loop device on the host, over a file of files.go. The two kernels know nothing
// of each other, so they are brought into step before and after each command.

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

type volume struct {
	blockDevice
	file, loop *os.File
}

var (
	volumes     = map[int64]*volume{}
	volumesLock sync.Mutex
)

// Tells the kernel which volumes are in use. The others are flushed, as their last close would have done if this
// process did not hold them.
func reportUse() error {
	volumesLock.Lock()
	defer volumesLock.Unlock()
	open := openPaths()
	var used []string
	for _, v := range volumes {
		if open[v.loop.Name()] || v.isMounted() {
			used = append(used, v.Name)
		} else {
			unix.IoctlSetInt(int(v.loop.Fd()), unix.BLKFLSBUF, 0)
		}
	}
	_, err := askKernel(holdFrame, strings.Join(used, " "))
	return err
}

func openPaths() map[string]bool {
	open := map[string]bool{}
	own := fmt.Sprintf("/proc/%d/", os.Getpid())
	links, _ := filepath.Glob("/proc/[0-9]*/fd/*")
	for _, link := range links {
		if path, err := os.Readlink(link); err == nil && !strings.HasPrefix(link, own) {
			open[path] = true
		}
	}
	return open
}

func (v *volume) number() string {
	var stat unix.Stat_t
	unix.Fstat(int(v.loop.Fd()), &stat)
	return fmt.Sprint(unix.Minor(stat.Rdev))
}

// A probe with O_EXCL would find every file system, but could make a simultaneous mount fail.
func (v *volume) isMounted() bool {
	return unix.Access("/proc/fs/ext4/loop"+v.number(), unix.F_OK) == nil
}

// Does what the device mapper does to the origin of a snapshot, which is one of these words.
func freezeOrigin(words []string) (thaw func()) {
	const fiFreeze, fiThaw = 0xc0045877, 0xc0045878
	volumesLock.Lock()
	defer volumesLock.Unlock()
	isNamed := func(link string) bool {
		return slices.Contains(words, link) || slices.Contains(words, strings.TrimPrefix(link, "/dev/"))
	}
	for _, v := range volumes {
		if !slices.ContainsFunc(v.Links, isNamed) {
			continue
		}
		v.loop.Sync()
		if root := v.openMount(); root != nil {
			isFrozen := unix.IoctlSetInt(int(root.Fd()), fiFreeze, 0) == nil
			return func() {
				if isFrozen {
					unix.IoctlSetInt(int(root.Fd()), fiThaw, 0)
				}
				root.Close()
			}
		}
	}
	return func() {}
}

// A container's file system is mounted only in its own namespace.
func (v *volume) openMount() *os.File {
	if !v.isMounted() {
		return nil
	}
	device := fmt.Sprintf("%d:%s", loopMajor, v.number())
	processes, _ := filepath.Glob("/proc/[0-9]*")
	for _, process := range processes {
		table, _ := os.ReadFile(process + "/mountinfo")
		for line := range strings.Lines(string(table)) {
			if fields := strings.Fields(line); fields[2] == device && strings.HasPrefix(fields[5], "rw") {
				if root, err := os.Open(process + "/root" + fields[4]); err == nil {
					if v.contains(root) {
						return root
					}
					root.Close()
				}
			}
		}
	}
	return nil
}

// Another mount can cover the path, and that file system must not be frozen.
func (v *volume) contains(file *os.File) bool {
	var inner, outer unix.Stat_t
	return unix.Fstat(int(file.Fd()), &inner) == nil && unix.Fstat(int(v.loop.Fd()), &outer) == nil && inner.Dev == outer.Rdev
}

// Makes the host's devices match the kernel's.
func mirrorDevices() error {
	volumesLock.Lock()
	defer volumesLock.Unlock()
	var devices []blockDevice
	listed, err := askKernel(devicesFrame, "")
	if err := errors.Join(err, json.Unmarshal(listed, &devices)); err != nil {
		return err
	}
	for sequence, v := range volumes {
		at := slices.IndexFunc(devices, func(device blockDevice) bool { return device.Sequence == sequence })
		if at < 0 || !slices.Equal(devices[at].Links, v.Links) {
			v.unlink()
		}
		// A loop device cannot change its mode. While it is in use, only the kernel refuses the writes.
		if at < 0 || devices[at].ReadOnly != v.ReadOnly && !v.isMounted() && !openPaths()[v.loop.Name()] {
			v.detach()
			delete(volumes, sequence)
		}
	}
	for _, device := range devices {
		if volumes[device.Sequence] == nil {
			v, err := attach(device)
			if err != nil {
				return err
			}
			volumes[device.Sequence] = v
		}
		err = errors.Join(err, volumes[device.Sequence].update(device))
	}
	return err
}

func attach(device blockDevice) (*volume, error) {
	// After a power cut, lab/machines/loops.ts finds the host's loop devices by this name.
	file, err := os.Create(filepath.Join(filesDir, device.Name+"@"+os.Getenv("LAB_MACHINE")))
	if err != nil {
		return nil, err
	}
	var flags uint32
	if device.ReadOnly {
		flags = unix.LO_FLAGS_READ_ONLY
	}
	loop, err := attachLoop("/dev/"+device.Name, int(file.Fd()), flags)
	if err != nil {
		return nil, errors.Join(err, file.Close(), os.Remove(file.Name()))
	}
	return &volume{blockDevice{Name: device.Name, ReadOnly: device.ReadOnly}, file, loop}, nil
}

func (v *volume) update(device blockDevice) (err error) {
	if v.Bytes != device.Bytes {
		v.Bytes = device.Bytes
		err = errors.Join(v.file.Truncate(v.Bytes), unix.IoctlSetInt(int(v.loop.Fd()), unix.LOOP_SET_CAPACITY, 0))
	}
	if v.Links == nil {
		v.Links = device.Links
		for _, link := range v.Links {
			err = errors.Join(err, os.MkdirAll(filepath.Dir(link), 0o755), os.Symlink(v.loop.Name(), link))
		}
	}
	return err
}

func (v *volume) unlink() {
	for _, link := range v.Links {
		os.Remove(link)
	}
	v.Links = nil
}

func (v *volume) detach() {
	v.unlink()
	for _, file := range []*os.File{v.loop, v.file} {
		os.Remove(file.Name())
		file.Close()
	}
}

func askKernel(k kind, question string) ([]byte, error) {
	conn, err := net.DialTimeout("tcp", kernelAddress, 30*time.Second)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	writeFrame(conn, k, []byte(question))
	_, answer, err := readFrame(conn, make([]byte, largestFrame))
	return answer, err
}
