# shellcheck shell=sh
# Arguments: device, mount directory, time in seconds since 1970. Mounts the file systems of a writable clone read-only.
# Prints "at DIRECTORY" for each file system, and "file PATH" for each file that has changed since that time,
# unless the time is empty.
# Only a partition with a known file system gets a device, because udev would activate a volume group on any other.
# ext4 does not wait for its multi-mount protection when it is mounted read-only.
set -e
device=$1 since=$3
list() { ls "$1" >/dev/null; echo "at $1"; [ -z "$since" ] || find "$1" -xdev -type f -newerct "@$since" -printf 'file %p\n' | head -n 10000; }

# Arguments: the directory, and for a partition its offset and size in bytes.
show() {
  type=$(blkid -p -o value -s TYPE ${2:+-O "$2" -S "$3"} "$device") || return 0
  options=ro,nosuid,nodev,noexec
  case $type in
  # The guest's superblock may ask for a panic at any error (docs/dev/facts/hosts.md#mounting-a-guests-file-system).
  ext[234]) options=$options,errors=remount-ro ;;
  # Two points of one XFS have the same UUID.
  xfs) options=$options,nouuid ;;
  btrfs | vfat | exfat) ;;
  ntfs) type=ntfs3 ;;
  *) return 0 ;;
  esac
  mkdir -p "$1"
  if ! mountpoint -q "$1"; then
    source=$device
    # The loop device that mount would make is read-only, and no journal can be replayed on that.
    [ -z "$2" ] || source=$(losetup -f --show -o "$2" --sizelimit "$3" "$device")
    mount -t "$type" -o "$options" "$source" "$1" || rmdir "$1"
    # A loop device that is in use goes away with its last user.
    [ -z "$2" ] || losetup -d "$source"
  fi
  [ ! -d "$1" ] || list "$1"
}

ls "$device" >/dev/null
# shellcheck disable=SC2174 # Only the last directory has to be private.
mkdir -p -m 700 "${2%/*}"
show "$2"
# partx only reads the table here, and fails if there is none. A guest's sectors need not be those of the host's
# disk. Only a GPT can show that they have 4 KiB, and partx always prints units of 512 bytes.
table() { partx -g -r -S "$1" -o NR,START,SECTORS - "$device" 2>/dev/null | grep .; }
{ table 512 || table 4096; } | while read -r number start sectors; do
  show "$2-part$number" $((start * 512)) $((sectors * 512))
done
