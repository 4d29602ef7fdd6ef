# shellcheck shell=sh
# Writes standard input to the file $1 on a seed disk, and drops it from the page cache so that the verification reads
# the disk itself. It does not use chmod, which FAT and exFAT refuse.
umask 077; mkdir -p "$(dirname "$1")" && cat >"$1.new" && sync "$1.new" && mv "$1.new" "$1" &&
sync "$(dirname "$1")" && dd if="$1" iflag=nocache count=0 status=none
