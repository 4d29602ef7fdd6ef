package main

// The kernel's side of the volumes: it lists its block devices, holds them open, and reads and writes them.

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

type operation uint32

const (
	readBlocks operation = iota
	writeBlocks
	flushBlocks
	zeroBlocks
	punchBlocks
)

// A write's data follows its request. The answer is an errno in one byte, and then the data of a successful read.
type request struct {
	Device         [16]byte
	Operation      operation
	Offset, Length int64
}

const largestTransfer = 1 << 20

func serveBlocks(conn net.Conn) {
	// O_DIRECT needs aligned memory.
	buffer, err := unix.Mmap(-1, 0, largestTransfer, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return
	}
	defer unix.Munmap(buffer)
	for r := (request{}); binary.Read(conn, binary.BigEndian, &r) == nil; {
		if r.Operation == writeBlocks {
			if _, err := io.ReadFull(conn, buffer[:r.Length]); err != nil {
				return
			}
		}
		answer := net.Buffers{{0}}
		if err := r.perform(buffer); err != nil {
			errno := unix.EIO
			errors.As(err, &errno)
			answer[0][0] = byte(errno)
		} else if r.Operation == readBlocks {
			answer = append(answer, buffer[:r.Length])
		}
		answer.WriteTo(conn)
	}
}

// The device is opened for each request, because LVM and ZFS refuse to remove an open one.
func (r request) perform(buffer []byte) error {
	name, mode := unix.ByteSliceToString(r.Device[:]), unix.O_RDWR
	if r.Operation == readBlocks || r.Operation == flushBlocks {
		mode = unix.O_RDONLY
	}
	fd, err := unix.Open("/dev/"+name, mode|unix.O_DIRECT|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	switch r.Operation {
	case readBlocks:
		return transfer(unix.Pread, fd, buffer[:r.Length], r.Offset)
	case writeBlocks:
		return transfer(unix.Pwrite, fd, buffer[:r.Length], r.Offset)
	case zeroBlocks:
		return onRange(fd, unix.BLKZEROOUT, r.Offset, r.Length)
	case punchBlocks:
		return punch(fd, number(name, "queue/discard_granularity"), r.Offset, r.Offset+r.Length, buffer)
	}
	return unix.Fsync(fd)
}

func transfer(move func(int, []byte, int64) (int, error), fd int, data []byte, offset int64) error {
	n, err := move(fd, data, offset)
	if err == nil && n < len(data) {
		return unix.EIO
	}
	return err
}

// A loop device punches a hole both for a discard and to write zeros, so partial chunks must become zeros too.
func punch(fd int, chunk, start, end int64, buffer []byte) error {
	if chunk == 0 {
		return unix.EOPNOTSUPP
	}
	first := min(end, (start+chunk-1)/chunk*chunk)
	last := max(first, end/chunk*chunk)
	for _, edge := range [][2]int64{{start, first}, {last, end}} {
		for at := edge[0]; at < edge[1]; at += largestTransfer {
			data := buffer[:min(edge[1]-at, largestTransfer)]
			err := transfer(unix.Pread, fd, data, at)
			if err == nil && bytes.Count(data, []byte{0}) < len(data) {
				err = onRange(fd, unix.BLKZEROOUT, at, int64(len(data)))
			}
			if err != nil {
				return err
			}
		}
	}
	if first == last {
		return nil
	}
	return onRange(fd, unix.BLKDISCARD, first, last-first)
}

func onRange(fd int, command uintptr, offset, length int64) error {
	return ioctl(fd, command, unsafe.Pointer(&[2]int64{offset, length}))
}

func ioctl(fd int, command uintptr, argument unsafe.Pointer) error {
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), command, uintptr(argument)); errno != 0 {
		return errno
	}
	return nil
}

type blockDevice struct {
	// Such as dm-3. The kernel reuses names, but never a sequence number.
	Name     string
	Sequence int64
	Bytes    int64
	ReadOnly bool
	// The symbolic links that udev would create.
	Links []string
}

func listDevices() []blockDevice {
	var devices []blockDevice
	entries, _ := os.ReadDir("/sys/block")
	for _, entry := range entries {
		name := entry.Name()
		if links := linksOf(name); links != nil {
			bytes, readOnly := number(name, "size")*512, number(name, "ro") == 1
			devices = append(devices, blockDevice{name, number(name, "diskseq"), bytes, readOnly, links})
		}
	}
	return slices.DeleteFunc(devices, func(device blockDevice) bool { return device.Bytes == 0 })
}

func linksOf(name string) []string {
	if strings.HasPrefix(name, "zd") && hasRealZvols() {
		return zvolLinks(name)
	}
	if !strings.HasPrefix(name, "dm-") {
		return nil
	}
	mapped := attribute(name, "dm/name")
	links := []string{"/dev/mapper/" + mapped}
	// The UUID of an internal volume has a suffix, such as -tmeta.
	if strings.Count(attribute(name, "dm/uuid"), "-") == 1 {
		links = append(links, "/dev/"+strings.NewReplacer("--", "-", "-", "/").Replace(mapped))
	}
	return links
}

func zvolLinks(name string) []string {
	const blkZName = 0x8100127d // _IOR(0x12, 125, char[256])
	fd, err := unix.Open("/dev/"+name, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	defer unix.Close(fd)
	var dataset [256]byte
	if ioctl(fd, blkZName, unsafe.Pointer(&dataset)) != nil {
		return nil
	}
	return []string{"/dev/zvol/" + unix.ByteSliceToString(dataset[:])}
}

// os.ReadFile makes three times as many system calls, which are slow in this kernel.
func attribute(device, name string) string {
	fd, err := unix.Open("/sys/block/"+device+"/"+name, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return ""
	}
	defer unix.Close(fd)
	var text [256]byte
	unix.Read(fd, text[:])
	return strings.TrimSpace(unix.ByteSliceToString(text[:]))
}

func number(device, name string) int64 {
	value, _ := strconv.ParseInt(attribute(device, name), 10, 64)
	return value
}

var (
	held     = map[string]int{}
	heldLock sync.Mutex
)

// Keeps exactly these devices open, so that they are in use here as they are on the host.
func holdDevices(names []string) {
	heldLock.Lock()
	defer heldLock.Unlock()
	for name, fd := range held {
		if !slices.Contains(names, name) {
			unix.Close(fd)
			delete(held, name)
		}
	}
	for _, name := range names {
		if _, isHeld := held[name]; isHeld {
			continue
		}
		if fd, err := unix.Open("/dev/"+name, unix.O_RDONLY|unix.O_CLOEXEC, 0); err == nil {
			held[name] = fd
		}
	}
}
