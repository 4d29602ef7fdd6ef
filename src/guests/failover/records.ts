import { UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Host, Reader } from "../../host/host.ts";
import { rememberLast } from "../../host/remember-last.ts";
import { type Cluster, openCluster } from "../../model/cluster.ts";
import {
  FAILOVERS_FILE,
  FAILOVERS_STATE,
  type Failover,
  type FailoverRecords,
  failoversIn,
  nameOf,
} from "../../model/records/failovers.ts";
import { hasLostChanges } from "../../model/splits/online.ts";
import { tryWrite } from "../../pve/files/probes.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";

/** Reads the records as one node sees them. Throws E_TAKEOVER if the file is damaged, and E_COMMAND_FAILED without /etc/pve. */
export async function readRecords(node: Reader): Promise<FailoverRecords> {
  return failoversIn(await readPveFile(node, FAILOVERS_FILE));
}

export async function readFailovers(node: Reader): Promise<Failover[]> {
  return [...frozenFailoversIn(await readPveFile(node, FAILOVERS_FILE))];
}

const frozenFailoversIn = rememberLast((text) =>
  failoversIn(text).takeovers.map((one) => Object.freeze(one)),
);

/** `edit` returns the parts that change, and may run several times. The file is deleted when it becomes empty. */
export async function editRecords(
  cluster: Cluster,
  what: string,
  edit: (records: FailoverRecords) => Partial<FailoverRecords>,
): Promise<void> {
  await cluster.state(FAILOVERS_STATE).update({ what, undo: UNDO }, (current = failoversIn(undefined)) => {
    const next = { ...current, ...edit(current) };
    return next.takeovers.length + next.rehearsals.length === 0 ? undefined : next;
  });
}

export const UNDO = "see tailmox help failover";

/** Applies the changes to these records, or deletes the records if `changes` is undefined. */
export async function updateFailovers(
  cluster: Cluster,
  failovers: readonly Failover[],
  changes: Partial<Failover> | undefined,
): Promise<void> {
  const names = failovers.map(nameOf);
  const what = `record the state of failover ${names.join(", ")}: ${changes ? JSON.stringify(changes) : "ended"}`;
  await editRecords(cluster, what, ({ takeovers }) => ({
    takeovers: takeovers.flatMap((one) => {
      if (!names.includes(nameOf(one))) return [one];
      return changes ? [{ ...one, ...changes }] : [];
    }),
  }));
}

/**
 * After a boot or a network partition, /etc/pve is outdated until pmxcfs has synchronised with the other nodes. Acting on
 * it could stop a guest that has since failed back. A write succeeds only after the synchronisation, whose result shows
 * in all files a second later. A service that only waits does not repeat the write, because writes decide which /etc/pve
 * survives a split.
 */
export async function isSynchronised({ here }: Cluster): Promise<boolean> {
  const epoch = await readEpoch(here);
  const isProven = epoch !== undefined && provenEpochs.get(here) === epoch;
  const isWritten =
    isProven || (await here.change({ what: "write the time of a directory", undo: "nothing" }, tryWrite));
  await clock.sleep(1_500);
  if (isProven && (await readEpoch(here)) !== epoch) return false;
  provenEpochs.set(here, isWritten ? epoch : undefined);
  return isWritten;
}

const provenEpochs = new WeakMap<Reader, string | undefined>();

/** Whether a service may act on /etc/pve: it is synchronised, and has got back what that discarded (reinstate.ts). */
export async function hasCurrentFiles(cluster: Cluster): Promise<boolean> {
  if (!(await isSynchronised(cluster))) return false;
  const epoch = provenEpochs.get(cluster.here);
  if (epoch !== undefined && completeEpochs.get(cluster.here) === epoch) return true;
  if (await hasLostChanges(cluster).catch(() => true)) return false;
  completeEpochs.set(cluster.here, epoch);
  return provenEpochs.get(cluster.here) === epoch;
}

const completeEpochs = new WeakMap<Reader, string | undefined>();

/**
 * Returns the cluster for work that rests on the check that has just passed. Once the membership has changed, pmxcfs may
 * have replaced the files that the work has read, so each further change on any node throws E_PVE_WRITE.
 */
export function untilMembershipChanges({ here }: Cluster): Cluster {
  const epoch = provenEpochs.get(here);
  const guard = (host: Host): Host => ({
    ...host,
    ssh: (login) => guard(host.ssh(login)),
    async change(change, apply) {
      if (epoch !== undefined && (await readEpoch(here)) === epoch) return host.change(change, apply);
      throw new UserError("E_PVE_WRITE", "the cluster's membership has changed", {
        likely: "a node has connected or disconnected",
        fix: "wait; the service starts again from the present state",
      });
    },
  });
  return openCluster(guard(here));
}

/**
 * Returns a text that changes with the membership, the quorum and each start of pmxcfs
 * (docs/facts/proxmox.md#cluster-file-system), or undefined if it cannot be read.
 */
async function readEpoch(here: Reader): Promise<string | undefined> {
  const paths = ["/etc/pve/.members", "/etc/pve/.version"];
  const [members, counters = ""] = await Promise.all(paths.map((path) => here.text(path))).catch(() => []);
  return members ? `${/"starttime": *\d+/.exec(counters)} ${members}` : undefined;
}

/** The nodes that have the guest or a replica of it. For a deleted guest, they are the two nodes that the record names. */
export function nodesWithVolumes(config: ClusterConfig, { guest, keeper, lost }: Failover): string[] {
  const home = config.homes.get(guest);
  const names =
    home === undefined ? [keeper, lost] : [home, ...jobsOf(config, guest).map(({ target }) => target)];
  return [...new Set(names)].filter((name) => config.members.has(name));
}
