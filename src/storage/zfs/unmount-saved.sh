# shellcheck shell=sh
# Arguments: the mount directory that mount-disk.sh was given. Unmounts and removes it, and those of its partitions.
for folder in "$1" "$1"-part*; do
  if mountpoint -q "$folder"; then umount "$folder" || exit; fi
  [ ! -d "$folder" ] || rmdir "$folder" || exit
done
