package main

import (
	"os"
	"regexp"
)

var subvolume = regexp.MustCompile(`^\w[\w/-]*[/-](subvol|basevol)-\d+-disk-\d+$`)

// Follows a successful zfs command. Proxmox unpacks a container into its subvolume's mount point, which exists only in
// the kernel. A directory on the host takes those files, although ZFS knows nothing of them.
func mirrorSubvolume(args []string) error {
	if len(args) < 2 {
		return nil
	}
	name := args[len(args)-1]
	if !subvolume.MatchString(name) {
		return nil
	}
	switch args[0] {
	case "create", "clone", "recv", "receive":
		return os.MkdirAll("/"+name, 0o755)
	case "destroy":
		return os.RemoveAll("/" + name)
	case "rename":
		// The old directory may be missing, or the new one left from a recursive destroy.
		os.Rename("/"+args[len(args)-2], "/"+name)
		return os.MkdirAll("/"+name, 0o755)
	}
	return nil
}
