import type { Reader } from "../../host/host.ts";

export const ZFS_JOBS_FILE = "/etc/pve/replication.cfg";
/** The replication jobs that tailmox runs itself (src/pve/replication/thin-jobs.ts). */
export const THIN_JOBS_FILE = "/etc/pve/tailmox-replication.cfg";

/** `path` is relative to /etc/pve. */
export function isJobFile(path: string): boolean {
  return [ZFS_JOBS_FILE, THIN_JOBS_FILE].includes(`/etc/pve/${path}`);
}

/** The joined job files among files of /etc/pve, which are given by their relative paths. */
export function jobFilesIn(files: Iterable<readonly [path: string, text: string]>): string {
  return [...files].flatMap(([path, text]) => (isJobFile(path) ? text : [])).join("\n\n");
}

/** The texts of both files as one. */
export function joinJobs(zfs = "", thin = ""): string {
  return thin === "" ? zfs : `${zfs}\n\n${thin}`;
}

export async function readJobFiles(reader: Reader): Promise<string> {
  return joinJobs(...(await Promise.all([reader.text(ZFS_JOBS_FILE), reader.text(THIN_JOBS_FILE)])));
}
