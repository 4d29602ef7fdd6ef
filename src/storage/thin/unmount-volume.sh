# shellcheck shell=sh
# Arguments: the device and the mount directory that mount-disk.sh was given. Reverses what that has done.
for folder in "$2" "$2"-part*; do
  if mountpoint -q "$folder"; then umount "$folder" || exit; fi
  [ ! -d "$folder" ] || rmdir "$folder" || exit
done
# An interrupted mount may have left a loop device. One that has just been unmounted disappears by itself.
for loop in $(losetup -n -O NAME -j "$1"); do losetup -d "$loop" || true; done
