# Usage: DEVICE PATH zeroing|not-zeroing
# Moves the archives below PATH onto a thin volume, and mounts that there for good. It can be repeated after any
# interruption. The archives are copied first, so Proxmox lists them until the very end.
set -eu
device=$1 path=$2 pool=$3

exec 9>>/var/run/vzdump.lock
flock -n 9 || { echo "a backup is running" >&2; exit 1; }

[ -e "$device" ] || lvchange --activate y "$device"
# Only the status 2 says that the volume is empty, but blkid also gives it for one that it cannot read.
head -c 1048576 "$device" >/dev/null
status=0
blkid -p "$device" >/dev/null || status=$?
case $status in
0) ;;
2)
  # The default journal and the clearing of the inode tables would take space in the pool. The inodes themselves are
  # needed, because vzdump copies a container's files here (docs/dev/facts/lvm-thin.md#an-empty-ext4).
  if [ "$pool" = zeroing ]; then is_clear=1; else is_clear=0; fi
  mkfs.ext4 -q -m 0 -i 65536 -J size=32 -E "assume_storage_prezeroed=$is_clear" "$device"
  ;;
*) exit 1 ;;
esac

if ! mountpoint -q "$path"; then
  mkdir -p "$path" "$path.new"
  # Only the archives move, and the rest is deleted below. The owner may have given the storage other content, or a mount.
  other=$(find "$path" -mindepth 1 \( -path "$path/dump" -o -path "$path/incoming" -o -path "$path/not-mounted" \) -prune \
    -o ! -type d -print -quit)
  if [ -z "$other" ] && mountpoint -q "$path/dump"; then other=$path/dump; fi
  [ -z "$other" ] || { echo "$other is not tailmox's. Move it out of $path first" >&2; exit 1; }
  mountpoint -q "$path.new" || mount -o discard "$device" "$path.new"
  [ ! -d "$path/dump" ] || rsync --archive --inplace "$path/dump/" "$path.new/dump/"
  umount "$path.new"
  # These lie under the volume. Without it, a file is where Proxmox needs a directory, so it takes the storage for
  # inactive, and nothing writes archives into the root file system, where the next mount would hide them.
  for name in dump not-mounted; do echo "$device is not mounted. See: tailmox help backups" >"$path.new/$name"; done
  rm -rf --one-file-system "$path.old"
  mv -T "$path" "$path.old"
  mv -T "$path.new" "$path"
  if ! grep -q "^${device}[[:space:]]" /etc/fstab; then
    # The node boots without it too. LVM may check a large pool for minutes before it activates the volume.
    printf '\n# Added by tailmox. See: tailmox help backups\n%s %s ext4 %s 0 0\n' "$device" "$path" \
      discard,nofail,x-systemd.device-timeout=30min >>/etc/fstab
    sync /etc/fstab
  fi
  mount "$path"
fi
rm -rf --one-file-system "$path.old"
