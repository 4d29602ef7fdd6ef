/** `--unreplicated` for changes that wait on a pool without any space. */

import type { Cluster } from "../../cluster/cluster.ts";
import { UserError } from "../../errors.ts";
import { size } from "../../format.ts";
import { startService, stopService } from "../../host/service.ts";
import type { Plan, Step } from "../../host/step.ts";
import { ownerOf } from "../../pve/nodes.ts";
import { readFailovers, updateFailovers } from "../../state/records/failover-file.ts";
import {
  type FailoverRecord,
  formatSavedData,
  nameOf,
  waitsForSpace,
} from "../../state/records/failovers.ts";
import { driver } from "../../storage/disks.ts";
import { assertNamed, type Naming } from "../../versions/own-snapshots.ts";
import { SERVICE } from "../service-unit.ts";

/** Returns the record with all of its changes in `savedDisks`, also those that wait. */
export async function withWaitingData(cluster: Cluster, failover: FailoverRecord): Promise<FailoverRecord> {
  const { home, failed, waiting } = await readWaiting(cluster, failover);
  const savedDisks = (await driver.listSaved([home, failed], failover)).map((one) => ({
    ...one,
    ...waiting.find(({ disk }) => disk.node === one.node && disk.dataset === one.dataset)?.disk,
  }));
  return { ...failover, savedDisks };
}

/** The plan discards only the changes that wait. Those of other disks, which did fit, stay saved. */
export async function planDiscard(cluster: Cluster, failover: FailoverRecord, naming: Naming): Promise<Plan> {
  const planned = await readWaiting(cluster, failover);
  if (planned.waiting.length === 0) throw hasMovedOn(failover);
  const list = planned.waiting.map(({ volume, disk }) => `${volume} (${size(disk.bytes)})`);
  const checkSnapshots = (waiting: typeof planned.waiting) =>
    assertNamed(
      waiting.flatMap(({ snapshots }) => snapshots),
      naming,
      `free up space on ${failover.fromNode} instead`,
    );
  const snapshots = checkSnapshots(planned.waiting);
  const step: Step = {
    name: "delete",
    title: `on ${failover.fromNode}, discard the changes to ${list.join(", ")}, and keep the replica`,
    usually: "usually 10 s",
    do: async (here) => {
      const serviceNode = await cluster.node(failover.serviceNode);
      await stopService(serviceNode, SERVICE);
      try {
        const { home, failed, waiting } = await readWaiting(cluster, failover);
        const current = (await readFailovers(here)).find((one) => nameOf(one) === nameOf(failover));
        if (!current || !waitsForSpace(current) || waiting.length !== list.length) throw hasMovedOn(failover);
        checkSnapshots(waiting);
        for (const volume of waiting) await volume.discard();
        // The record skips to "saved", because the service would mistake what ZFS itself writes in a rollback for more changes.
        const savedDisks = await driver.listSaved([home, failed], failover);
        await updateFailovers(cluster.here, [failover], { stage: "saved", savedDisks, obstacle: undefined });
        return savedDisks.length > 0
          ? "deleted; tailmox failover lists the guest's other saved data"
          : "deleted";
      } finally {
        await startService(serviceNode, SERVICE);
      }
    },
  };
  const losses = [
    `!! This permanently destroys unreplicated data: ${formatSavedData(failover)}. The guest itself is not affected.`,
    ...snapshots,
  ];
  return { title: `Plan: delete ${nameOf(failover)}`, steps: [step], losses };
}

async function readWaiting(cluster: Cluster, failover: FailoverRecord) {
  const home = await cluster.node(ownerOf(await cluster.config(), failover.guest));
  const failed = await cluster.node(failover.fromNode);
  return { home, failed, waiting: await driver.zfsGuard.readWaiting(failed, home, failover) };
}

function hasMovedOn({ guest, fromNode }: FailoverRecord): UserError {
  return new UserError("E_NOT_KEPT", `the changes of guest ${guest} no longer wait for space`, {
    likely: `${fromNode} has space again, or an earlier run of this command was interrupted`,
    fix: "run tailmox doctor, which shows what is left to do",
  });
}
