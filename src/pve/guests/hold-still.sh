# shellcheck shell=sh
# Usage: FILE SECONDS. Creates the file, and ends when that is removed, or after that time.
: >"$1"
# shellcheck disable=SC2016
timeout "$2" sh -c 'while [ -e "$1" ]; do sleep 0.02; done' tailmox "$1" || true
rm -f "$1"
