# Prints the size and the name of each of vzdump's files in a directory. A directory that does not exist has none.
set -eu
[ -e "$1" ] || exit 0
[ -d "$1" ] || { echo "$1 is not a directory, so its file system may not be mounted" >&2; exit 1; }
find -H "$1" -mindepth 1 -maxdepth 1 -type f -name 'vzdump-*' -printf '%s %f\n'
