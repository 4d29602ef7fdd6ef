package main

// A FUSE file system in which a new file DEVICE@ANYTHING has the contents of that block device of the kernel.
// It has a process of its own, because a process that held a loop device over its own file could never exit.

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

const filesDir = "/run/lab-zfs/files"

// Closes its standard output when the file system is mounted.
func serveFiles() error {
	if err := os.MkdirAll(filesDir, 0o700); err != nil {
		return err
	}
	options := fuse.MountOptions{DirectMountStrict: true, AllowOther: true, DisableXAttrs: true, MaxWrite: largestTransfer}
	cached := time.Hour
	server, err := fs.Mount(filesDir, &directory{}, &fs.Options{MountOptions: options, EntryTimeout: &cached})
	if err != nil {
		return err
	}
	os.Stdout.Close()
	server.Wait()
	return nil
}

type directory struct{ fs.Inode }

func (d *directory) Create(ctx context.Context, name string, _, _ uint32, _ *fuse.EntryOut) (*fs.Inode, fs.FileHandle, uint32, syscall.Errno) {
	device, _, _ := strings.Cut(name, "@")
	return d.NewInode(ctx, &deviceFile{device: device}, fs.StableAttr{}), nil, fuse.FOPEN_DIRECT_IO, 0
}

func (d *directory) Unlink(context.Context, string) syscall.Errno { return 0 }

type deviceFile struct {
	fs.Inode
	device string
	size   atomic.Uint64

	lock    sync.Mutex
	conn    net.Conn
	isDirty bool
}

// A loop device offers discards only if the file system has a block size.
func (f *deviceFile) Statfs(_ context.Context, out *fuse.StatfsOut) syscall.Errno {
	out.Bsize = 4096
	return 0
}

func (f *deviceFile) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	out.Size = f.size.Load()
	return 0
}

func (f *deviceFile) Setattr(ctx context.Context, _ fs.FileHandle, in *fuse.SetAttrIn, out *fuse.AttrOut) syscall.Errno {
	if size, isSet := in.GetSize(); isSet {
		f.size.Store(size)
	}
	return f.Getattr(ctx, nil, out)
}

func (f *deviceFile) Read(_ context.Context, _ fs.FileHandle, data []byte, offset int64) (fuse.ReadResult, syscall.Errno) {
	return fuse.ReadResultData(data), f.ask(readBlocks, offset, int64(len(data)), nil, data)
}

func (f *deviceFile) Write(_ context.Context, _ fs.FileHandle, data []byte, offset int64) (uint32, syscall.Errno) {
	return uint32(len(data)), f.ask(writeBlocks, offset, int64(len(data)), data, nil)
}

func (f *deviceFile) Fsync(context.Context, fs.FileHandle, uint32) syscall.Errno {
	return f.ask(flushBlocks, 0, 0, nil, nil)
}

func (f *deviceFile) Allocate(_ context.Context, _ fs.FileHandle, offset, length uint64, mode uint32) syscall.Errno {
	op := zeroBlocks
	if mode&unix.FALLOC_FL_PUNCH_HOLE != 0 {
		op = punchBlocks
	}
	return f.ask(op, int64(offset), int64(length), nil, nil)
}

func (f *deviceFile) Release(context.Context, fs.FileHandle) syscall.Errno {
	f.lock.Lock()
	defer f.lock.Unlock()
	if f.conn != nil {
		f.conn.Close()
	}
	return 0
}

func (f *deviceFile) ask(op operation, offset, length int64, send, receive []byte) syscall.Errno {
	f.lock.Lock()
	defer f.lock.Unlock()
	if op == flushBlocks && !f.isDirty {
		return 0
	}
	if op != readBlocks {
		f.isDirty = op != flushBlocks
	}
	var err error
	if f.conn == nil {
		if f.conn, err = net.DialTimeout("tcp", blocksAddress, 30*time.Second); err != nil {
			return syscall.EIO
		}
	}
	r := request{Operation: op, Offset: offset, Length: length}
	copy(r.Device[:], f.device)
	head, _ := binary.Append(nil, binary.BigEndian, r)
	(&net.Buffers{head, send}).WriteTo(f.conn)
	var errno [1]byte
	if _, err = io.ReadFull(f.conn, errno[:]); err == nil && errno[0] == 0 {
		_, err = io.ReadFull(f.conn, receive)
	}
	if err != nil {
		return syscall.EIO
	}
	return syscall.Errno(errno[0])
}
