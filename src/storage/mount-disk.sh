# shellcheck shell=sh
# Arguments: a ZFS dataset or the device of a writable clone, mount directory, time in seconds since 1970.
# Mounts the disk's file systems read-only. Prints "at DIRECTORY" for each, "file PATH" for each file that has changed
# since that time unless the time is empty, and "not CAUSE TYPE DIRECTORY" for each that it leaves out.
# Without a directory, it mounts nothing, and only prints the cause if the device as a whole must not be mounted.
#
# Even a read-only mount replays a journal, into every device that the file system finds, such as a disk of the running
# guest. So only a superblock that proves to need no other device is mounted, with its type and without a helper
# (docs/dev/facts/hosts.md#mounting-a-guests-file-system).
set -e
disk=$1 folder=$2 since=$3
list() { ls "$1" >/dev/null; echo "at $1"; [ -z "$since" ] || find "$1" -xdev -type f -newerct "@$since" -printf 'file %p\n' | head -n 10000; }

# These read the file system on $device, or in $size bytes of that from $start on.
probe() { blkid -p -o value -s "$1" ${start:+-O "$start" -S "$size"} "$device"; }
bytes() { od -An -v -t x1 -j $((${start:-0} + $1)) -N "$2" "$device" | tr -d ' \n'; }

# Sets $type, which is empty without a file system, and either $options or $cause.
judge() {
  options=ro,nosuid,nodev,noexec cause='' status=0
  type=$(probe TYPE) || status=$?
  case $status:$type in
  [02]: | 0:swap) type= ;;
  0:ext[234])
    # The guest's superblock may ask for a panic at any error.
    options=$options,errors=remount-ro
    # The feature has_journal, the journal's inode and the journal's device.
    case $(bytes 1116 1):$(bytes 1248 4):$(bytes 1252 4) in
    ?[4-7c-f]:00000000:*) cause=journal ;;
    ??:????????:00000000) ;;
    *) cause=journal ;;
    esac
    ;;
  0:xfs)
    # Two points of one XFS have the same UUID.
    options=$options,nouuid
    # The size of the realtime device, and the start of the internal log.
    case $(bytes 16 8):$(bytes 48 8) in 0000000000000000:*[1-9a-f]*) ;; *) cause=log ;; esac
    ;;
  0:btrfs)
    # The number of devices, and the flags for a seed device and for an unfinished change of the UUID.
    case $(bytes 65672 8):$(bytes 65596 4) in
    0100000000000000:00000000) is_alone || cause=devices ;;
    0100000000000000:*) cause=seed ;;
    *) cause=devices ;;
    esac
    ;;
  0:vfat | 0:exfat) ;;
  0:ntfs) type=ntfs3 ;;
  0:*) cause='type' ;;
  *) type=unknown cause='type' ;;
  esac
}

# The guest may have added a disk to its Btrfs later. The kernel finds that by the UUID, whatever this superblock says.
is_alone() {
  uuid=$(probe UUID) && own=$(probe UUID_SUB) || return
  members=$(blkid -c /dev/null -o value -s UUID_SUB -t "UUID=$uuid") || [ $? = 2 ] || return
  for member in $members; do [ "$member" = "$own" ] || return; done
}

# Arguments: the directory, the device, and for a partition without a device of its own its offset and size in bytes.
show() {
  device=$2 start=$3 size=$4
  judge
  [ -n "$type" ] || return 0
  if [ -z "$cause" ] && ! mountpoint -q "$1"; then
    mkdir -p "$1"
    # The loop device that mount would make is read-only, and no journal can be replayed on that.
    [ -z "$start" ] || device=$(losetup -f --show -o "$start" --sizelimit "$size" "$device")
    # ext4 does not wait for its multi-mount protection when it is mounted read-only.
    mount -i -t "$type" -o "$options" "$device" "$1" || { rmdir "$1"; cause=error; }
    # A loop device that is in use goes away with its last user.
    [ -z "$start" ] || losetup -d "$device"
  fi
  if [ -z "$cause" ]; then list "$1"; else echo "not $cause $type $1"; fi
}

# partx only reads the table here, and fails if there is none. A guest's sectors need not be those of the host's
# disk. Only a GPT can show that they have 4 KiB, and partx always prints units of 512 bytes.
table() { partx -g -r -S "$1" -o NR,START,SECTORS - "$disk" 2>/dev/null | grep .; }

# shellcheck disable=SC2174 # Only the last directory has to be private.
prepare() { mkdir -p -m 700 "${folder%/*}"; }

# Only a partition that is mounted gets a device, because udev would activate a volume group on any other.
mount_clone() {
  ls "$disk" >/dev/null
  prepare
  show "$folder" "$disk"
  { table 512 || table 4096; } | while read -r number first sectors; do
    show "$folder-part$number" "$disk" $((first * 512)) $((sectors * 512))
  done
}

# A zvol is writable only while its file systems replay their journals. Its snapshot keeps the original state.
mount_zvol() {
  trap 'zfs set readonly=on "$disk"' EXIT
  zfs set readonly=off "$disk"
  # The devices of a new clone appear a moment later.
  for _ in 1 2 3 4 5 6 7 8 9 10; do [ -e "/dev/zvol/$disk" ] || sleep 1; done
  udevadm settle --timeout 10 2>/dev/null || true
  prepare
  for path in "/dev/zvol/$disk" "/dev/zvol/$disk"-part*; do
    [ ! -e "$path" ] || show "$folder${path#"/dev/zvol/$disk"}" "$path"
  done
}

mount_dataset() {
  zfs set readonly=on setuid=off devices=off "$disk"
  if [ "$mounted" != yes ] && ! said=$(zfs mount "$disk" 2>&1); then
    case $said in *'No space left'* | *'quota exceeded'*) ;; *) echo "$said" >&2; exit 1 ;; esac
    # A full pool has no space for the mount point (docs/dev/facts/zfs.md#full-pools).
    zfs set mountpoint="/run$folder" "$disk"
    [ "$(zfs get -Ho value mounted "$disk")" = yes ] || zfs mount "$disk"
  fi
  list "$(zfs get -Ho value mountpoint "$disk")"
}

if [ -z "$folder" ]; then
  # blkid gives the same status for an empty device as for one that it cannot read.
  head -c 131072 "$disk" >/dev/null
  device=$disk start=''
  judge
  [ -z "$cause" ] || echo "not $cause $type $disk"
elif [ "$disk" != "${disk#/}" ]; then
  mount_clone
else
  mounted=$(zfs get -Ho value mounted "$disk")
  if [ "$mounted" = - ]; then mount_zvol; else mount_dataset; fi
fi
