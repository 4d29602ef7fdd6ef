package main

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

const (
	scratchDevice = "/dev/lab-zfs-scratch"
	scratchBytes  = 64 << 20
	loopMajor     = 7
)

// Makes the empty disk that all volumes are to the host's programs, so that QEMU starts. It is in memory, and gone when
// the last program has closed it: the caller keeps it open.
func makeScratch() (*os.File, error) {
	memory, err := unix.MemfdCreate("lab-zfs-scratch", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	defer unix.Close(memory)
	if err := unix.Ftruncate(memory, scratchBytes); err != nil {
		return nil, err
	}
	return attachLoop(scratchDevice, memory, 0)
}

// Makes `path` a loop device over a file. The kernel frees it after its last close.
func attachLoop(path string, file int, flags uint32) (*os.File, error) {
	control, err := openDevice("/dev/loop-control", unix.S_IFCHR, unix.Mkdev(10, 237))
	if err != nil {
		return nil, err
	}
	defer os.Remove(control.Name())
	defer control.Close()
	config := unix.LoopConfig{Fd: uint32(file), Info: unix.LoopInfo64{Flags: flags | unix.LO_FLAGS_AUTOCLEAR}}
	// Hosts that boot at the same time are offered the same device.
	for range 20 {
		number, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
		if err != nil {
			return nil, err
		}
		device, err := openDevice(path, unix.S_IFBLK, unix.Mkdev(loopMajor, uint32(number)))
		if err != nil {
			return nil, err
		}
		if err = unix.IoctlLoopConfigure(int(device.Fd()), &config); err == nil {
			return device, nil
		}
		device.Close()
		os.Remove(path)
		if !errors.Is(err, unix.EBUSY) {
			return nil, err
		}
	}
	return nil, fmt.Errorf("no loop device is free for %s", path)
}

func openDevice(path string, kind uint32, number uint64) (*os.File, error) {
	os.Remove(path)
	if err := unix.Mknod(path, kind|0o600, int(number)); err != nil {
		return nil, err
	}
	return os.OpenFile(path, os.O_RDWR, 0)
}
