import type { Reader } from "../../host/host.ts";

export const ZFS_JOBS_FILE = "/etc/pve/replication.cfg";
/** The replication jobs that tailmox runs itself (src/pve/replication/thin-jobs.ts). */
export const THIN_JOBS_FILE = "/etc/pve/tailmox-replication.cfg";

/** The texts of both files as one. */
export function joinJobs(zfs = "", thin = ""): string {
  return thin === "" ? zfs : `${zfs}\n\n${thin}`;
}

export async function readJobFiles(reader: Reader): Promise<string> {
  return joinJobs(...(await Promise.all([reader.text(ZFS_JOBS_FILE), reader.text(THIN_JOBS_FILE)])));
}
