# shellcheck shell=sh
# Arguments: the database, the pid file of pmxcfs, then "copy PATH", "ask SQL" or "find-lost-log".
database=$1 pid_file=$2
lost() { find "/proc/$(cat "$pid_file" 2>/dev/null)/fd" -lname "$database-wal (deleted)" 2>/dev/null; }
umask 077
log() { head -c 32 "$database-wal" 2>/dev/null | cksum; }
take() {
  if [ -n "$(lost)" ]; then
    echo "pmxcfs is writing to a deleted write-ahead log, so a backup would be out of date" >&2
    return 3
  fi
  for _ in 1 2 3 4 5 6 7 8 9 10; do
    before=$(log)
    rm -f "$1-wal" "$1-shm"
    if cat "$database" >"$1" && { [ ! -s "$database-wal" ] || cat "$database-wal" >"$1-wal"; } &&
      cmp -s "$database" "$1" && [ "$before" = "$(log)" ]; then
      # This also merges the log into the copy and deletes it. On a full disk the log remains, with the newest data.
      result=$(sqlite3 "$1" "pragma integrity_check" 2>&1)
      [ "$result" = ok ] && [ ! -e "$1-wal" ] && return
      [ "$result" = ok ] && result="its write-ahead log could not be merged, because the disk is full"
      echo "the backup of the database is unusable: $result" >&2
      return 1
    fi
    sleep 0.2
  done
  echo "$database could not be copied consistently" >&2
  return 1
}
case $3 in
  copy) take "$4" ;;
  ask)
    folder=$(mktemp -d /dev/shm/tailmox.XXXXXX) || exit
    trap 'rm -rf "$folder"' EXIT
    trap 'exit 1' HUP INT TERM
    take "$folder/config.db" && sqlite3 -json "$folder/config.db" "$4"
    ;;
  find-lost-log) lost ;;
  *) exit 2 ;;
esac
