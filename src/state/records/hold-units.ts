/** The units and files of the protection of unreplicated data (src/holds/). */

export const PROTECT_UNIT = "tailmox-protect.service";
export const COMPARE_UNIT = "tailmox-compare.service";
/** Here protect.sh records the datasets of the ZFS storages, and the guests that have replication jobs. */
export const REPLICATED_FILE = "/var/lib/tailmox/replicated";
/** Here protect.sh records ZFS's error messages when it cannot take a hold. */
export const HOLD_ERRORS_FILE = "/run/tailmox/hold-errors";
/** The same for the copies of /etc/pve. */
export const COPY_ERRORS_FILE = "/run/tailmox/copy-errors";
export const SCRIPT_PATH = "/var/lib/tailmox/protect.sh";
export const GIVE_WAY_SCRIPT = "/var/lib/tailmox/give-way.pl";

/** The guests' configurations that protect.sh keeps on each node. */
export const GUEST_COPIES = "/var/lib/tailmox/guests";
