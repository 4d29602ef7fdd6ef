# Prints the size and the name of each of vzdump's files in a directory. A directory that does not exist has none.
set -eu
[ -e "$1" ] || exit 0
[ -d "$1" ] || { echo "$1 is not a directory, so its file system may not be mounted" >&2; exit 1; }
find -H "$1" -mindepth 1 -maxdepth 1 -type f -name 'vzdump-*' -printf '%s %f\n'
# Prints the logs of the backups that were meant to be kept, because they lack the retention of tailmox's job. A copy from
# another node has no log.
find -H "$1" -mindepth 1 -maxdepth 1 -type f -name 'vzdump-*.log' \
  -exec grep -LE 'INFO: prune older backups with retention: keep-last=1$' {} + || true
# Prints the path and the one line of each label.
find -H "$1" -mindepth 1 -maxdepth 1 -type f -name 'vzdump-*.tailmox' -exec grep -H '' {} + || true
