/** Finds the guests that a move to another node takes out of all their backup jobs. tailmox never edits those jobs. */

import type { ClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { allServersOf, tryServer } from "../cluster/storages/servers.ts";
import { formatGuests } from "../format.ts";
import type { Reader } from "../host/host.ts";
import { quote } from "../host/ssh.ts";
import type { BackupJob } from "../pve/guests/backup-jobs.ts";
import { holdsBackups } from "../pve/guests/backups.ts";
import { isAvailableOn, isShared } from "../pve/guests/storage.ts";

export interface BackupGap {
  readonly guests: readonly string[];
  /** Such as "backup job nightly runs only on pve1". */
  readonly why: string;
  readonly fix: string;
}

/** Whether the configuration has this job back the guest up while it is on this node. */
export function covers(cluster: ClusterFacts, job: BackupJob, guest: string, node: string): boolean {
  return job.selects(guest) && whyNotOn(cluster, job, node) === undefined;
}

function whyNotOn(cluster: ClusterFacts, { title, options }: BackupJob, node: string): string | undefined {
  const [only = node, id] = [options.get("node"), options.get("storage")];
  if (only !== node) return `${title} runs only on ${only}`;
  return isOffered(cluster, id, node) ? undefined : `${title} writes to ${id}, which ${node} does not have`;
}

/** A job without a storage uses the node's default, and "local" exists even if storage.cfg does not define it. */
function isOffered({ storages }: ClusterFacts, id: string | undefined, node: string): boolean {
  const storage = storages.find((one) => one.id === id);
  return storage ? isAvailableOn(storage, node) && holdsBackups(storage) : id === undefined || id === "local";
}

/**
 * `origins` has the former node of each guest that is on `node` now, by VMID. `host` is that node, from which the
 * backup servers are tried: one on the LAN of the former node is usually out of reach.
 */
export async function findBackupGaps(
  host: Reader,
  node: string,
  cluster: ClusterFacts,
  jobs: readonly BackupJob[],
  origins: ReadonlyMap<string, string>,
): Promise<BackupGap[]> {
  const moved = [...origins].flatMap(([guest, from]) => {
    const job = jobs.find((one) => covers(cluster, one, guest, from));
    return job && from !== node ? { guest, job } : [];
  });
  if (moved.length === 0) return [];
  const offered = cluster.storages.filter(({ id }) => isOffered(cluster, id, node));
  const tries = offered.map(async (storage) => {
    const answers = await Promise.all(
      allServersOf(cluster, storage).map((server) => tryServer(host, server)),
    );
    return answers.length > 0 && answers.every((isOpen) => isOpen === false) ? storage.id : [];
  });
  const silent = (await Promise.all(tries)).flat();
  const works = (id: string | undefined) => isOffered(cluster, id, node) && !silent.includes(id ?? "");
  const [spare] = offered
    .filter(({ id }) => works(id))
    .sort((a, b) => Number(isShared(b)) - Number(isShared(a)));
  const uncovered = moved.filter(
    ({ guest }) =>
      !jobs.some((job) => covers(cluster, job, guest, node) && works(job.options.get("storage"))),
  );
  return [...Map.groupBy(uncovered, ({ job }) => job)].map(([job, own]) => {
    const guests = own.map(({ guest }) => guest).sort((a, b) => Number(a) - Number(b));
    const storage = job.options.get("storage");
    const why =
      whyNotOn(cluster, job, node) ??
      `${job.title} writes to ${storage}, whose server does not answer ${node}`;
    // Without its node, a job for all guests or for a pool would also back up guests that it has never covered.
    if (works(storage) && job.id !== undefined && job.options.has("vmid"))
      return { guests, why, fix: `pvesh set /cluster/backup/${quote(job.id)} --delete node` };
    const target = works(storage) ? storage : (spare?.id ?? "STORAGE");
    const first = works(storage) || spare ? "" : `add a backup storage to ${node}, and `;
    return {
      guests,
      why,
      fix: `${first}add a job for ${formatGuests(guests)}: ${createCommand(job, guests, node, target)}`,
    };
  });
}

/** The retention matters most: a job with another one would prune the guest's existing backups. */
const COPIED = "schedule mode compress bwlimit prune-backups maxfiles remove protected dumpdir".split(" ");

function createCommand(
  { options }: BackupJob,
  guests: readonly string[],
  node: string,
  storage?: string,
): string {
  const copied = [...options].flatMap(([key, value]) => (COPIED.includes(key) ? [`--${key}`, value] : []));
  const args = [
    "--vmid",
    guests.join(),
    "--node",
    node,
    ...(storage ? ["--storage", storage] : []),
    ...copied,
  ];
  return `pvesh create /cluster/backup ${args.map(quote).join(" ")}`;
}
