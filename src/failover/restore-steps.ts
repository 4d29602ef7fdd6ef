/** The steps that a failover and its test add for the guests that start from a backup. */

import { takeFromHa } from "../activity/pauses.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { reasonOf, UserError } from "../errors.ts";
import { formatGuests } from "../format.ts";
import type { Host, Reader } from "../host/host.ts";
import { joinResults, type Step, type StepResult } from "../host/step.ts";
import { readFailovers } from "../state/records/failover-file.ts";
import { dueStart } from "../state/records/failovers.ts";
import type { RestoreRecord } from "../state/records/restores.ts";
import { makeRoomForBackup } from "../versions/backup-room.ts";
import { discardRestore, isRecordOf, readRestores, restoreDisks } from "./from-backup/restore.ts";
import { finishLive, isLive, prepareLive } from "./from-backup/restore-live.ts";
import { formatExpectedTime, type Restore } from "./from-backup/restore-plan.ts";
import { stopEarlierInstance } from "./instances.ts";
import type { Outage } from "./plan/outage.ts";
import type { Planned } from "./plan/place.ts";
import { giveUpStarts } from "./start.ts";
import { failoverSteps } from "./steps.ts";

/**
 * These follow the other steps of the failover, which have recorded it for these guests too. Each step is optional, with
 * the guest's VMID as its group, so that a failed restore does not stop the others.
 */
export function restoreSteps(
  cluster: Cluster,
  remaining: readonly Host[],
  placed: readonly Planned[],
): Step[] {
  return placed.flatMap((one) => (one.restore ? restoreGuest(cluster, remaining, one, one.restore) : []));
}

/** The steps that wait for the end of each live restore, including those that an earlier run has begun. */
export async function liveRestoreSteps(
  cluster: Cluster,
  { nodes, down }: Outage,
  placed: readonly Planned[],
): Promise<Step[]> {
  const { homes } = await cluster.config();
  // A live restore that an earlier failover began at the same site has ended with its node.
  const resumed = (await readRestores(cluster)).filter(
    (one) =>
      nodes.includes(one.from) &&
      !down.includes(one.node) &&
      isLive(one) &&
      homes.get(one.guest) === one.node,
  );
  const live = [
    ...resumed.map(({ guest }) => guest),
    ...placed.flatMap(({ guest, restore }) => (restore?.isLive ? guest.id : [])),
  ];
  return [...new Set(live)].map((id) => waitForLive(cluster, id));
}

function restoreGuest(
  cluster: Cluster,
  remaining: readonly Host[],
  planned: Planned,
  restore: Restore,
): Step {
  const { guest, node, storageId, isLive } = restore;
  return {
    name: `restore ${guest.id}`,
    title: isLive
      ? `start ${guest.title} on ${node} from its backup, while that is restored onto ${storageId}`
      : `restore ${guest.title} onto ${storageId} of ${node}, then reassign and start it`,
    usually: isLive ? "usually under 1 min" : formatExpectedTime(restore),
    optional: guest.id,
    do: async (here, onProgress) => {
      if (await cluster.isOnline(guest.home)) {
        throw new UserError("E_NODE_ALIVE", `${guest.home} is back, so ${guest.title} was not restored`, {
          likely: "its disks there are newer than the backup",
          fix: `check that it runs on ${guest.home}`,
        });
      }
      await makeRoomForBackup(cluster, node, restore.backup.target);
      // HA would move the guest from node to node meanwhile, and fail to start it on each.
      await takeFromHa(cluster, [guest]);
      if (isLive) await prepareLive(cluster, restore);
      else {
        await restoreDisks(cluster, restore, false, onProgress).catch(async (error: unknown) => {
          // A restore can take hours, so the service does not repeat one that has failed.
          if (error instanceof UserError && error.code === "E_RESTORE")
            await giveUpStarts(cluster, guest.home, new Map([[guest.id, reasonOf(error)]]));
          throw error;
        });
      }
      const { homes: owners } = await cluster.config();
      // An instance that has outlived an earlier failover from that node would be taken for the restored guest.
      if (owners.get(guest.id) !== node) await stopOldInstance(cluster, restore);
      const placed = [{ ...planned, restore: undefined }];
      const candidates = { placed, left: [], unchosen: [], byHa: [], earlier: [], owners };
      const outage = { nodes: [guest.home], down: [guest.home] };
      const results: StepResult[] = [];
      for (const step of await failoverSteps(cluster, remaining, outage, candidates))
        if (!(await step.check?.(here))) results.push(await step.do(here, onProgress));
      return joinResults(`running on ${node}`, ...results.filter((result) => typeof result !== "string"));
    },
  };
}

async function stopOldInstance(cluster: Cluster, { guest, node }: Restore): Promise<void> {
  const outcome = await stopEarlierInstance(cluster, await cluster.node(node), guest.id);
  if (outcome === "off" || outcome === "stopped") return;
  throw new UserError(
    "E_GUEST_FAILED",
    `${node} still has an earlier instance of ${guest.title}`,
    outcome === "spared"
      ? {
          likely: "it is that node's router, so tailmox does not stop it",
          fix: `tailmox failback ${node} ${guest.id}`,
        }
      : { likely: "its start is still in progress", fix: "wait a minute, then run the same command again" },
  );
}

function waitForLive(cluster: Cluster, id: string): Step {
  return {
    name: `live restore ${id}`,
    title: `wait until the live restore of ${formatGuests([id])} is complete`,
    usually: "the VM runs meanwhile",
    optional: id,
    do: async (_, onProgress) => {
      const { homes } = await cluster.config();
      // A record for another node is left from an earlier failover.
      const record = (await readRestores(cluster))
        .filter(isLive)
        .find(({ guest, node }) => guest === id && node === homes.get(id));
      if (record?.live.emptiedS !== undefined) await finishLive(cluster, record, onProgress);
      return "complete";
    },
  };
}

/**
 * Deletes what earlier runs have restored for the guests of `nodes`, and what nothing is going to use. A test passes no
 * `placed`, and also deletes the clones of earlier tests.
 */
export async function leftoverSteps(
  cluster: Cluster,
  remaining: readonly Reader[],
  nodes: readonly string[],
  placed?: readonly Planned[],
): Promise<Step[]> {
  const records = (await readRestores(cluster)).filter((one) =>
    remaining.some(({ name }) => name === one.node),
  );
  if (records.length === 0) return [];
  const [{ homes }, failovers, areBack] = await Promise.all([
    cluster.config(),
    readFailovers(cluster.here),
    Promise.all(nodes.map((node) => cluster.isOnline(node))),
  ]);
  const isLeftover = (record: RestoreRecord) => {
    if (record.isTest) return placed === undefined;
    if (!nodes.includes(record.from)) return false;
    const hasArrived = homes.get(record.guest) === record.node;
    const mustStart = failovers.some((one) => one.guest === record.guest && dueStart(one));
    const planned = placed?.find(({ guest }) => guest.id === record.guest);
    if (planned) return !planned.restore || !isRecordOf(planned.restore, record);
    const isBack = areBack[nodes.indexOf(record.from)];
    return isBack && !(hasArrived && (mustStart || record.live?.emptiedS !== undefined));
  };
  return records.filter(isLeftover).map((record) => ({
    name: "old restore",
    title: `delete what an earlier run restored for ${formatGuests([record.guest])} on ${record.node}`,
    usually: "usually 10 s",
    optional: `old restore ${record.vmid}`,
    do: async () => {
      await discardRestore(cluster, record);
      return "deleted";
    },
  }));
}
