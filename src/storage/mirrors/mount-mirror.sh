# shellcheck shell=sh
# Usage: VERB DEVICE MOUNT-POINT. Each verb can be repeated after any interruption.
#
#   format    Makes the file system of a new mirror, and mounts it. Only a volume without any version may get this.
#   mount     Mounts it until the next boot. "show" does so read-only, and "keep" also at every boot.
#   unmount   Reverses any of those.
set -eu
verb=$1 device=$2 path=$3
# Clearing the inode tables would take space in the pool (docs/dev/facts/lvm-thin.md#an-empty-ext4).
options=discard,noinit_itable

if [ "$verb" = unmount ]; then
  ! mountpoint -q "$path" || umount "$path"
  if grep -qF " $path ext4 " /etc/fstab; then
    # sed replaces the file at once, and follows a link to it.
    sed -i --follow-symlinks "\\| $path ext4 |d" /etc/fstab
    sync /etc/fstab
  fi
  [ ! -d "$path" ] || rmdir "$path"
  exit
fi

if ! mountpoint -q "$path"; then
  # The device of a new ZFS volume appears a moment later.
  for _ in $(seq 300); do [ -e "$device" ] || sleep 0.1; done
  if [ "$verb" = format ]; then
    head -c 1048576 "$device" >/dev/null
    # Only the status 2 says that the volume is empty.
    blkid -p "$device" >/dev/null || { [ $? = 2 ] && mkfs.ext4 -q -m 0 -J size=64 -O ea_inode -E lazy_itable_init=1,nodiscard "$device"; }
  fi
  (umask 022 && mkdir -p "$path")
  case $verb in
  keep) mount -t ext4 -o "$options" "$device" "$path" ;;
  show) mount -t ext4 -o "$options,ro,nosuid,nodev,noexec" "$device" "$path" ;;
  *) mount -t ext4 -o "$options,nosuid,nodev,noexec" "$device" "$path" ;;
  esac
fi
# At home, a directory above the files may have kept the node's users out. Only LXC's mount entries need a way through.
case $verb in
format) chmod 700 "$path"; mkdir -p "$path/files" ;;
keep) chmod 711 "$path" ;;
esac

if [ "$verb" = keep ] && ! grep -qF " $path ext4 " /etc/fstab; then
  [ -z "$(tail -c 1 /etc/fstab)" ] || echo >>/etc/fstab
  # The node boots without it too, but its guests wait. LVM may check a large pool for minutes before it activates the volume.
  printf '%s %s ext4 %s,%s 0 0\n' "$device" "$path" "$options" \
    nofail,x-systemd.before=pve-guests.service,x-systemd.before=pve-ha-lrm.service,x-systemd.device-timeout=5min >>/etc/fstab
  sync /etc/fstab
fi
