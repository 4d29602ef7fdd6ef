# shellcheck shell=sh
# Arguments: dataset, mount directory, time in seconds since 1970. Mounts a saved dataset read-only.
# Prints "at DIRECTORY" for each file system, and "file PATH" for each file that has changed since that time,
# unless the time is empty.
# A zvol is writable only while its file systems replay their journals. Its snapshot keeps the original state.
set -e
list() { ls "$1" >/dev/null; echo "at $1"; [ -z "$since" ] || find "$1" -xdev -type f -newerct "@$since" -printf 'file %p\n' | head -n 10000; }
since=$3
mounted=$(zfs get -Ho value mounted "$1")
if [ "$mounted" != - ]; then
  zfs set readonly=on setuid=off devices=off "$1"
  if [ "$mounted" != yes ] && ! said=$(zfs mount "$1" 2>&1); then
    case $said in *'No space left'* | *'quota exceeded'*) ;; *) echo "$said" >&2; exit 1 ;; esac
    # A full pool has no space for the mount point (docs/dev/facts/zfs.md#full-pools).
    zfs set mountpoint="/run$2" "$1"
    [ "$(zfs get -Ho value mounted "$1")" = yes ] || zfs mount "$1"
  fi
  list "$(zfs get -Ho value mountpoint "$1")"
  exit
fi
trap 'zfs set readonly=on "$1"' EXIT
zfs set readonly=off "$1"
# The devices of a new clone appear a moment later.
for _ in 1 2 3 4 5 6 7 8 9 10; do [ -e "/dev/zvol/$1" ] || sleep 1; done
udevadm settle --timeout 10 2>/dev/null || true
# shellcheck disable=SC2174 # Only the last directory has to be private.
mkdir -p -m 700 "${2%/*}"
for device in "/dev/zvol/$1" "/dev/zvol/$1"-part*; do
  folder=$2${device#"/dev/zvol/$1"}
  type=$(blkid -p -o value -s TYPE "$device") || continue
  options=ro,nosuid,nodev,noexec
  case $type in
  # The guest's superblock may ask for a panic at any error (docs/dev/facts/hosts.md#mounting-a-guests-file-system).
  ext[234]) options=$options,errors=remount-ro ;;
  # Two points of one XFS have the same UUID.
  xfs) options=$options,nouuid ;;
  btrfs | vfat | exfat) ;;
  ntfs) type=ntfs3 ;;
  *) continue ;;
  esac
  mkdir -p "$folder"
  if mountpoint -q "$folder" || mount -t "$type" -o "$options" "$device" "$folder"; then list "$folder"; else rmdir "$folder"; fi
done
