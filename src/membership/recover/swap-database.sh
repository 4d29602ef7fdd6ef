# shellcheck shell=sh
# Arguments: the new database, the path of the pmxcfs database. Replaces the second with the first.
# pve-cluster is started again whether or not that succeeds.
trap 'systemctl start pve-cluster' EXIT
systemctl stop pve-cluster
case $(systemctl show --property=ActiveState pve-cluster) in *=inactive|*=failed) ;; *) exit 1;; esac
[ -s "$1" ] && rm -f "$2-wal" "$2-shm" && mv -f -T "$1" "$2" && sync "$2" "$(dirname "$2")"
