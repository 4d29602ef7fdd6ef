import { type Cluster, withEachChange } from "../../cluster/cluster.ts";
import { UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import { tryWrite } from "../../pve/files/probes.ts";
import { hasLostChanges } from "./online.ts";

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
export function untilMembershipChanges(cluster: Cluster): Cluster {
  const { here } = cluster;
  const epoch = provenEpochs.get(here);
  return withEachChange(cluster, async (change) => {
    if (epoch !== undefined && (await readEpoch(here)) === epoch) return change();
    throw new UserError("E_PVE_WRITE", "the cluster's membership has changed", {
      likely: "a node has connected or disconnected",
      fix: "wait; the service starts again from the present state",
    });
  });
}

/**
 * Returns a text that changes with the membership, the quorum and each start of pmxcfs
 * (docs/dev/facts/proxmox.md#cluster-file-system), or undefined if it cannot be read.
 */
async function readEpoch(here: Reader): Promise<string | undefined> {
  const paths = ["/etc/pve/.members", "/etc/pve/.version"];
  const [members, counters = ""] = await Promise.all(paths.map((path) => here.text(path))).catch(() => []);
  return members ? `${/"starttime": *\d+/.exec(counters)} ${members}` : undefined;
}
