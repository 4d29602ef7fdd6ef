import script from "./scripts/pve-database.sh" with { type: "text" };

/**
 * The database behind /etc/pve. Nothing but pmxcfs may open it, not even for reading.
 *
 * pmxcfs opens the database and then forks, so it holds none of the locks that SQLite clients use to detect each other.
 * A client that writes deletes the write-ahead log when it exits, and pmxcfs goes on writing to the deleted file. A
 * client that only reads truncates the index, which can crash pmxcfs (docs/dev/facts/proxmox.md#the-database). The script
 * therefore copies the database and its log as plain files, repeats that until neither has changed during the copy, and
 * lets SQLite open only the copies.
 */
export const DATABASE = "/var/lib/pve-cluster/config.db";

const SCRIPT = ["sh", "-c", script, "tailmox", DATABASE, "/run/pve-cluster.pid"] as const;

/** The script's exit status when pmxcfs is writing to a deleted log. Restarting pve-cluster repairs that. */
export const LOST_LOG = 3;

/** Copies the database, whether or not pmxcfs is running, and checks the copy. Argument: the path of the copy. */
export const COPY_DATABASE = [...SCRIPT, "copy"] as const;

/** Runs an SQL query on a temporary copy in memory, and prints the result as JSON. Argument: the query. */
export const ASK_DATABASE = [...SCRIPT, "ask"] as const;

/** Prints a line if pmxcfs is writing to a deleted log, whose content the next power failure would destroy. */
export const FIND_LOST_LOG = [...SCRIPT, "find-lost-log"] as const;
