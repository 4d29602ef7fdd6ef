/**
 * Proxmox gives a new disk the name of one that was just removed. If no run has deleted the old disk's replica in between,
 * the job then fails for ever. So does one that cannot delete such a replica, because saved data depends on it, and one
 * whose snapshot has given way in a full pool.
 *
 * This part notices those failures on the guest's node. It protects the replica and starts the comparison on the target, as a
 * boot of that node would, and the comparison sets the replica aside (restored.ts).
 */

import type { Cluster } from "../../../cluster/cluster.ts";
import { isMasked } from "../../../host/mask.ts";
import { commandFailed, runOrThrow, waitFor } from "../../../host/run.ts";
import { isActive } from "../../../host/unit.ts";
import type { Part, PartStep } from "../../../parts/part.ts";
import { readSetup } from "../../../pve/guests/guest.ts";
import { otherPoolsOf } from "../../../pve/guests/storage.ts";
import type { PveNode } from "../../../pve/nodes.ts";
import { findJob, isSameReplica, type ReplicationJob } from "../../../pve/replication/jobs.ts";
import {
  failedCopies,
  mayLackBase,
  parseReplicationState,
  REPLICATION_STATE,
} from "../../../pve/replication/state.ts";
import { readFailovers } from "../../../state/records/failover-file.ts";
import { COMPARE_UNIT, PROTECT_UNIT } from "../../../state/records/hold-units.ts";
import { driver } from "../../../storage/disks.ts";
import { propertiesOf } from "../../../storage/properties.ts";
import { stuckReplicas } from "../../../storage/unreplicated.ts";
import type { Scope, Volume } from "../../../storage/volume.ts";
import { noticeRestore } from "./restored.ts";

export const replacedDisksPart: Part = {
  id: "replaced-disks",
  title: "the replicas of replaced disks",
  async plan({ cluster, node }) {
    const text = (await cluster.here.text(REPLICATION_STATE)) ?? "";
    const baseless = parseReplicationState(text).filter(mayLackBase);
    const failed = failedCopies(text).filter((one) => !baseless.some((state) => isSameReplica(state, one)));
    const steps: PartStep[] = [];
    for (const copy of [...baseless, ...failed]) {
      const { guest, error } = copy;
      const isBaseless = baseless.some((one) => one === copy);
      // The job's error names only the command that failed, and not the hold.
      const isSuspect = isBaseless || error.includes("No common base snapshot");
      if (!isSuspect && !(await hasSavedClone(cluster, guest))) continue;
      const config = await cluster.config();
      if (config.homes.get(guest) !== node || !findJob(config, copy)?.isEnabled) continue;
      if (!(await cluster.isOnline(copy.target))) continue;
      const target = await cluster.node(copy.target);
      if (!(await canCompare(target))) continue;
      const scope = { guest, otherPools: otherPoolsOf(config, []) };
      const replicas = [...(await driver.volumesOf(target, scope)).values()];
      // A migration by hand takes no hold along, so the job deletes the origin of saved data here. The run that fails at
      // the replica's hold makes that a barrier, which only the comparison releases.
      const isProtected = replicas.some((one) => one.isProtected);
      if (isProtected && (await isActive(target, COMPARE_UNIT))) continue;
      const isStuck = stuckReplicas(config, await readSetup(config, guest), replicas).length > 0;
      const isUnrelated =
        isBaseless && sharesNothing(await driver.volumesOf(await cluster.node(node), scope), replicas);
      if (
        isProtected ||
        isStuck ||
        isUnrelated ||
        (await driver.hasReplacedDisk(cluster, target, guest, replicas))
      )
        steps.push(compareOn(cluster, target, scope, isStuck));
    }
    // The failed job is a finding already.
    return { steps, isBookkeeping: true };
  },
};

const SET_ASIDE_MS = 3 * 60_000;

/** For a command that is about to run a job, and cannot wait for the timer. If this does not help, the run says so. */
export async function clearStuckReplicas(
  cluster: Cluster,
  replica: Pick<ReplicationJob, "guest" | "target">,
): Promise<void> {
  const { guest } = replica;
  if (!(await hasSavedClone(cluster, guest))) return;
  const config = await cluster.config();
  const job = findJob(config, replica);
  if (!job?.isEnabled || !propertiesOf(job.kind).hasProxmoxJobs) return;
  const [setup, target] = await Promise.all([readSetup(config, guest), cluster.node(job.target)]);
  if (setup.home === target.name) return;
  // The command is going to take these holds, which are what keeps the job from deleting a replica.
  await driver.zfsGuard.keepBases(target, await readFailovers(cluster.here, guest));
  const scope = { guest, otherPools: otherPoolsOf(config, []) };
  const read = async () => [...(await driver.volumesOf(target, scope)).values()];
  if (stuckReplicas(config, setup, await read()).length === 0 || !(await canCompare(target))) return;
  await compareOn(cluster, target, scope, true).do();
  await waitFor(SET_ASIDE_MS, 3_000, async () => {
    const replicas = await read();
    return stuckReplicas(config, setup, replicas).length === 0 && !replicas.some((one) => one.isProtected);
  });
}

async function canCompare(target: PveNode): Promise<boolean> {
  return (await isActive(target, PROTECT_UNIT)) && !(await isMasked(target, COMPARE_UNIT));
}

function sharesNothing(disks: ReadonlyMap<string, Volume>, replicas: readonly Volume[]): boolean {
  return replicas.some(({ name, snapshots }) =>
    disks.get(name)?.snapshots.every(({ guid }) => snapshots.every((one) => one.guid !== guid)),
  );
}

async function hasSavedClone({ here }: Cluster, guest: string): Promise<boolean> {
  // `doctor` reports a damaged file.
  const records = await readFailovers(here, guest).catch(() => []);
  return records.some(({ savedDisks }) => savedDisks.some(({ origin }) => origin));
}

function compareOn(cluster: Cluster, target: PveNode, scope: Scope, isStuck: boolean) {
  const title = `compare guest ${scope.guest} with its replica on ${target.name}`;
  return {
    title,
    async do() {
      await driver.zfsGuard.protect(target, [scope], "once");
      // The comparison looks only at replicas that have something to lose.
      if (isStuck) await noticeRestore(cluster, target, scope.guest, scope.otherPools ?? []);
      await target.change({ what: title, undo: "nothing" }, (writer) =>
        runOrThrow(writer, ["systemctl", "start", "--no-block", COMPARE_UNIT], commandFailed(target)),
      );
      return `started ${COMPARE_UNIT} on ${target.name}`;
    },
  };
}
