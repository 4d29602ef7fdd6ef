# shellcheck shell=sh
# Arguments: the path with which the archives begin, a time in seconds since 1970 or nothing, the percentage up to which
# the archives' file system may be filled, the disk's device or nothing, and the directories on which the disk is mounted.
# Writes the files that have changed since that time into one archive for each directory, and compares it with them.
# Prints "COUNT BYTES PATH" for each. It fails unless it has read every part of the disk that can have files.
set -eu
prefix=$1 since=$2 percent=$3 device=$4
shift 4
target=${prefix%/*}
fail() { echo "$1" >&2; exit 1; }
umask 077
# A program that reaches the limit of its file's size would dump its core.
# shellcheck disable=SC3045 # Debian's sh has -c.
ulimit -c 0

[ $# -gt 0 ] || fail "the disk has no file system that can be mounted"
# A table that cannot be read leaves the kernel without partitions, so it must not pass for an absent one.
partitions=
case $1 in *-part[0-9]*) [ -z "$device" ] || partitions=$(partx -g -r -o NR,START,SECTORS,TYPE - "$device") ;; esac
while read -r number start sectors type; do
  [ -n "$number" ] || continue
  for folder; do case $folder in *-part"$number") continue 2 ;; esac; done
  # An extended partition, GRUB's code and Microsoft's reserved partition have no files.
  case $type in 0x5 | 0xf | 0x85 | 21686148-6449-6e6f-744e-656564454649 | e3c9e316-0b5c-4db8-817d-f92df00215ae) continue ;; esac
  content=$(blkid -p -o value -s TYPE -O $((start * 512)) -S $((sectors * 512)) "$device") || content=unknown
  [ "$content" = swap ] || fail "partition $number (${content:-unknown}) cannot be mounted"
done <<END
$partitions
END

[ -d "${target%/*}/" ] || fail "${target%/*} is not a directory"
kind=$(findmnt -n -f -o FSTYPE -T "${target%/*}/")
store=$(findmnt -n -f -v -o SOURCE -T "${target%/*}/")
case $kind in tmpfs | ramfs | devtmpfs | fuse) fail "${target%/*} is not on a disk" ;; esac
# df knows nothing about the pool below a thin volume.
! lsblk -n -s -o NAME "$store" 2>/dev/null | grep -q -e '-tpool$' || fail "${target%/*} is in a thin pool"
[ -e "$target" ] || mkdir "$target"
# shellcheck disable=SC3067 # Debian's sh has -O.
if [ -L "$target" ] || [ ! -O "$target" ]; then fail "$target belongs to somebody else"; fi

room() {
  if [ "$kind" = zfs ]; then space=$(zfs list -Hp -o used,available "${store%%/*}")
  else space=$(df -B1 --output=used,avail "$target" | sed 1d); fi
  # shellcheck disable=SC2086 # These are two numbers.
  set -- $space
  echo $(($2 - ($1 + $2) * (100 - percent) / 100))
}

list=$prefix.list partial=$prefix.partial
trap 'rm -f "$list" "$partial"' EXIT
trap 'exit 1' HUP INT TERM
for folder; do
  # A directory that is no mount point would give an empty archive, and a subvolume of Btrfs hides the others.
  [ "$(findmnt -n -f -o FSROOT -M "$folder")" = / ] || fail "$folder does not show a whole file system"
  case $folder in *-part[0-9]*) archive=$prefix-part${folder##*-part}.tar.zst ;; *) archive=$prefix.tar.zst ;; esac
  cd "$folder"
  left=$(room)
  full="the files do not fit into $target without filling its file system beyond $percent %"
  [ "$left" -gt 1048576 ] || fail "$full"
  # The list and the archive each get a limit, in blocks of 512 bytes.
  (ulimit -f $((left / 512)); find . ! -type s ${since:+-newerct "@$since"} -print0 >"$list") ||
    fail "the files in $folder cannot be listed"
  left=$((left - $(wc -c <"$list")))
  if ! (ulimit -f $((left / 512)); tar --create --zstd --file "$partial" --sparse --numeric-owner --xattrs --acls \
    --no-recursion --null --verbatim-files-from --files-from "$list"); then
    [ "$(wc -c <"$partial")" -lt $((left - 512)) ] || fail "$full"
    fail "the files in $folder cannot be archived"
  fi
  sync "$partial"
  # The comparison has to read the disk, and not the cache.
  dd if="$partial" iflag=nocache count=0 status=none
  tar --compare --zstd --numeric-owner --file "$partial" >&2 || fail "the archive differs from the files in $folder"
  count=$(tr -dc '\0' <"$list" | wc -c)
  [ "$(tar --list --zstd --quoting-style=escape --file "$partial" | wc -l)" = "$count" ] || fail "the archive lacks files of $folder"
  mv -T "$partial" "$archive"
  sync "$target" "${target%/*}/"
  echo "$count $(wc -c <"$archive") $archive"
done
