# Usage: FILE OPTION...
# Runs rsync with this script's input and output as its connection, so that tailmox can limit the rate. The first line of
# the output is the command for the other end (docs/dev/facts/hosts.md#rsync).
set -eu
file=$1
shift
exec 3<&0 4>&1 </dev/null >&2
# rsync starts this in the place of ssh, with the host as the first argument, and expects it to end with the other side.
# It skips whatever the startup files of root's shell print there.
# shellcheck disable=SC2016
relay='shift
echo "$*" >&4
exec 5<&0
cat <&5 >&4 2>/dev/null &
while read -r line <&3 && [ "$line" != start-of-rsync ]; do :; done
exec cat <&3'
exec rsync "$@" --blocking-io --rsh="sh -c '$relay' relay" -- "$file" peer:archive
