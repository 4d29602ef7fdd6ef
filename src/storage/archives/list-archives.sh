# Prints the size and the name of each of vzdump's files in a directory. A directory that does not exist has none.
set -eu
[ -e "$1" ] || exit 0
find -H "$1" -mindepth 1 -maxdepth 1 -type f -name 'vzdump-*' -printf '%s %f\n'
