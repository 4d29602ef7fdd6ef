package main

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
)

var subvolume = regexp.MustCompile(`^\w[\w/-]*[/-](subvol|basevol)-\d+-(disk|rehearsal)-\d+$`)

// A file with this suffix says that the directory beside it is left from a subvolume that has been renamed.
const renamedMark = ".renamed"

// Proxmox finds no ZFS among the host's mounts, so it runs `zfs mount -a` every few seconds. That must not get to a new
// subvolume before the command that creates it, which would fail with "dataset is busy".
func zfsCommand(args []string) (int, error) {
	isNew := (args[0] == "create" || args[0] == "clone") && subvolume.MatchString(args[len(args)-1])
	if isNew || args[0] == "mount" {
		lock, err := os.Open("/usr/lib/lab-zfs")
		if err != nil {
			return 0, err
		}
		defer lock.Close()
		if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
			return 0, err
		}
	}
	status, err := command(append([]string{"zfs"}, args...))
	if status != 0 || err != nil {
		return status, err
	}
	return 0, mirrorSubvolume(args)
}

// Follows a successful zfs command. Proxmox unpacks a container into its subvolume's mount point, which exists only in
// the kernel. A directory on the host takes those files, although ZFS knows nothing of them.
func mirrorSubvolume(args []string) error {
	name := args[len(args)-1]
	if !subvolume.MatchString(name) {
		return nil
	}
	switch args[0] {
	case "create":
		// Proxmox's restore skips files that exist, so it must not find those of a subvolume that had this name.
		if os.Remove("/"+name+renamedMark) == nil {
			if err := os.RemoveAll("/" + name); err != nil {
				return err
			}
		}
		return os.MkdirAll("/"+name, 0o755)
	case "recv", "receive":
		os.Remove("/" + name + renamedMark)
		return os.MkdirAll("/"+name, 0o755)
	case "clone", "rename":
		origin, _, _ := strings.Cut(args[len(args)-2], "@")
		if _, err := os.Stat("/" + origin); err != nil {
			return os.MkdirAll("/"+name, 0o755)
		}
		// The old directory stays, because a received volume that takes over its name brings no programs to start.
		os.Remove("/" + name + renamedMark)
		if args[0] == "rename" {
			if err := os.WriteFile("/"+origin+renamedMark, nil, 0o644); err != nil {
				return err
			}
		}
		return exec.Command("cp", "-aT", "/"+origin, "/"+name).Run()
	case "destroy":
		os.Remove("/" + name + renamedMark)
		return os.RemoveAll("/" + name)
	}
	return nil
}
