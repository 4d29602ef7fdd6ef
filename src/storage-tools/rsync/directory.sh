# shellcheck shell=bash
# Usage, in a mount namespace of its own: VERB DIRECTORY ARGUMENT...
#
# Guests choose the names and the symbolic links in DIRECTORY, and change them while root works there. Each verb therefore
# sees it only through a bind mount on which the kernel follows no link, and which has none of the file systems that are
# mounted below it (docs/dev/facts/hosts.md#directories-of-guests).
set -euo pipefail
verb=$1 directory=$2
shift 2
tree=/tmp/tree

# Arguments: a directory, and the descriptor of what opening it has given.
assert_same() {
  [ "$(readlink "/proc/self/fd/$2")" = "$1" ] || { echo "$1 leads through a symbolic link" >&2; exit 66; }
}

# Arguments: a descriptor, its place, and ro or rw.
confine() {
  mkdir "$2"
  mount --no-canonicalize --bind "/proc/self/fd/$1" "$2"
  mount -o "remount,bind,nosymfollow,nodev,$3" "$2"
  findmnt -no VFS-OPTIONS "$2" | grep -q nosymfollow || { echo "the kernel cannot mount with nosymfollow" >&2; exit 1; }
}

# The first record has the mount point of the file system, and the second the mount points below the directory.
print_listing() {
  printf '%s\0%s\0' "$mounted_on" "$below"
  LC_ALL=C find . -printf '%y %s %T@ %C@ %i %P\0' 2>/tmp/errors && return
  # What vanishes meanwhile is no error. -ignore_readdir_race would allow that only for files.
  [ $? = 1 ] && [ -s /tmp/errors ] && ! grep -v 'No such file or directory$' /tmp/errors >&2
}

# Runs one end of rsync. Files that vanish give both ends the status 24, or 23 at some stages, so only the messages tell
# that from a failure. The caller's next listing shows what has gone.
despite_vanished() {
  local status=0 harmless='^(file|directory) has vanished|^rsync: \[sender\].*No such file or directory \(2\)$|^WARNING: '
  LC_ALL=C "$@" 2>/tmp/errors || status=$?
  [ $status != 0 ] || return 0
  if grep -Ev "$harmless|^rsync (warning|error): .*\(code 2[34]\)" /tmp/errors >&2; then exit 1; fi
  [ $status = 23 ] || [ $status = 24 ]
}

[ -d "$directory" ] || { echo "$directory is not a directory" >&2; exit 66; }
exec 6<"$directory/."
assert_same "$directory" 6
if [ "$verb" = receive ] && [ "$#" -gt 0 ]; then
  exec 7<"$1/."
  assert_same "$1" 7
fi
# The file is opened before /tmp is covered.
if [ "$verb" = record ]; then exec 7>"$1"; fi
mounted_on=$(findmnt -no TARGET -T "$directory" | tail -n 1)
below=$(findmnt -lno TARGET | DIRECTORY="$directory/" awk 'index($0, ENVIRON["DIRECTORY"]) == 1')
mount -t tmpfs tailmox /tmp
case $verb in
list | record | send) confine 6 $tree ro ;;
*) confine 6 $tree rw ;;
esac
cd $tree

case $verb in
list) print_listing | gzip -1 ;;
record)
  # Takes the file for the listing.
  print_listing | gzip -1 >&7
  ;;
send)
  # Takes send-archive.sh and rsync's options.
  script=$1
  shift
  despite_vanished sh -c "$script" tailmox ./ "$@"
  ;;
receive)
  # May take a directory with files that need not be sent.
  [ "$#" = 0 ] || confine 7 /tmp/basis ro
  # A sender that could not start reports that itself.
  read -r server || exit 0
  printf '\nstart-of-rsync\n'
  set -f
  # The sender's destination is the word "archive".
  server=${server#rsync }
  # shellcheck disable=SC2086 # The words are rsync's own options.
  despite_vanished rsync ${server% archive} ./
  sync -f .
  ;;
link)
  # Reads pairs of an old and a new name. The time 0 makes rsync compare the content before it trusts such a file.
  perl -0 -MFile::Path=make_path -ne '
    chomp(my $old = $_); chomp(my $new = <STDIN>);
    make_path($1, { error => \my $errors }) if $new =~ m{(.*)/}s;
    utime 0, 0, $old and link $old, $new;'
  ;;
delete)
  # Reads the names of files, and takes the directory that they are in, which is deleted as far as it becomes empty.
  cd "./$1"
  xargs -0 -r rm -f --
  cd $tree
  find "./$1" -type d -empty -delete
  rmdir --ignore-fail-on-non-empty "./${1%/*}"
  ;;
*) exit 2 ;;
esac
