/** The database behind /etc/pve. pmxcfs keeps it open and writes to it: nothing else may open it, not even to read. */
export const DATABASE = "/var/lib/pve-cluster/config.db";

/** What the programs below are told first: the database, and where pmxcfs leaves its process id. */
const WHERE = ["tailmox", DATABASE, "/run/pve-cluster.pid"] as const;

/** Their exit status where pmxcfs writes into a log that was deleted. A restart of pve-cluster ends that. */
export const LOST_LOG = 3;

const FIND = `database=$1 pid_file=$2
lost() { find "/proc/$(cat "$pid_file" 2>/dev/null)/fd" -lname "$database-wal (deleted)" 2>/dev/null; }`;

/**
 * pmxcfs opens the database and then forks, so it holds none of the locks by which SQLite's programs know of each
 * other. One that writes deletes the log at its end, and pmxcfs goes on writing into the deleted file; one that only
 * reads truncates the index under pmxcfs, which that can kill (docs/facts/proxmox.md#the-database). So plain copies of
 * database and log are made, again until neither has moved meanwhile, and SQLite sees the copies alone.
 */
const TAKE = `${FIND}
umask 077
log() { head -c 32 "$database-wal" 2>/dev/null | cksum; }
take() {
  if [ -n "$(lost)" ]; then
    echo "pmxcfs is writing to a deleted write-ahead log, so a backup would be out of date" >&2
    return ${LOST_LOG}
  fi
  for try in 1 2 3 4 5 6 7 8 9 10; do
    before=$(log)
    rm -f "$1-wal" "$1-shm"
    if cat "$database" >"$1" && { [ ! -s "$database-wal" ] || cat "$database-wal" >"$1-wal"; } &&
      cmp -s "$database" "$1" && [ "$before" = "$(log)" ]; then
      # This also folds the log into the copy, and removes it; on a full disk it stays, with what is new.
      said=$(sqlite3 "$1" "pragma integrity_check" 2>&1)
      [ "$said" = ok ] && [ ! -e "$1-wal" ] && return
      [ "$said" = ok ] && said="its write-ahead log could not be merged, because the disk is full"
      echo "the backup of the database is unusable: $said" >&2
      return 1
    fi
    sleep 0.2
  done
  echo "$database could not be copied consistently" >&2
  return 1
}`;

/** Copies the database, whether pmxcfs runs or not, and checks the copy. Words after it: the path of the copy. */
export const COPY_DATABASE = ["sh", "-c", `${TAKE}\ntake "$3"`, ...WHERE] as const;

/** Answers a question in SQL, as JSON, from a copy in memory that is gone afterwards. Changes nothing. */
export const ASK_DATABASE = [
  "sh",
  "-c",
  `${TAKE}
folder=$(mktemp -d /dev/shm/tailmox.XXXXXX) || exit
trap 'rm -rf "$folder"' EXIT
trap 'exit 1' HUP INT TERM
take "$folder/config.db" && sqlite3 -json "$folder/config.db" "$3"`,
  ...WHERE,
] as const;

/** Prints a line where pmxcfs writes into a log that was deleted: the next power cut takes what is in it. */
export const FIND_LOST_LOG = ["sh", "-c", `${FIND}\nlost`, ...WHERE] as const;
