/**
 * Takes a guest back to a restore point. A record in /etc/pve (`DataSwitch`) goes through these stages, and a second run
 * continues from the one that it finds:
 *
 *   planned    The guest still runs. Saved data is brought to its node (gather.ts). Another request may replace this one.
 *   switching  Its jobs are paused, and it is shut down. Its disks and its configuration are exchanged (make-live.ts).
 *   switched   It is started again, and its replicas are brought up to date.
 */

import { obstacleOf, reasonOf, UserError } from "../errors.ts";
import { timeSpan } from "../format.ts";
import { joinResults, type Step, type StepResult } from "../host/step.ts";
import { beginSwitch, endExchange, endSwitch, returnAfterSwitch } from "../model/activity/pauses.ts";
import type { Cluster } from "../model/cluster.ts";
import { driver } from "../model/disks/disks.ts";
import { makeLive, pauseGuest, poolsOf, reserveSpace, updateReplica } from "../model/disks/zfs/exchange.ts";
import { gatherSaved } from "../model/disks/zfs/gather.ts";
import { findSnapshot, readTree } from "../model/disks/zfs/lineage.ts";
import { swapTwins } from "../model/disks/zfs/twins.ts";
import { readFailovers } from "../model/records/failover-file.ts";
import { nameOf } from "../model/records/failovers.ts";
import { deleteSavedConfig } from "../model/records/saved-configs.ts";
import type { DataSwitch } from "../model/records/switches.ts";
import { recordDecisions } from "../model/splits/decisions.ts";
import { keepCopy } from "../model/splits/periods.ts";
import { absentCloudInitDrives, CLOUD_INIT_BYTES, readReplicas } from "../model/versions/outdated.ts";
import { startupOf } from "../pve/guests/config.ts";
import { type GuestSetup, readSetup } from "../pve/guests/guest.ts";
import { settleCards } from "./network/rewire.ts";

export function goBackSteps(cluster: Cluster, guest: GuestSetup, change: DataSwitch): Step[] {
  const { node, stage, restore, jobs } = change;
  const exchange: Step = {
    name: "restore",
    title: `${restore?.mustStart ? `shut ${guest.title} down, then give it` : `give ${guest.title}`} the disks and the configuration of ${restore?.point}`,
    ...(restore?.mustStart && {
      why: `if it is still running after ${timeSpan(1000 * startupOf(guest).downS)}, it is powered off`,
    }),
    usually: "usually under 1 min",
    do: async (_, onProgress) => {
      await switchDisks(cluster, change, onProgress);
      return "the present state is saved";
    },
  };
  const start: Step = {
    name: restore?.mustStart ? "start" : "prepare",
    title: restore?.mustStart ? `start it on ${node}` : "prepare its start; it stays off",
    usually: "usually 10 s",
    do: async () => {
      const warnings = await prepareStart(cluster, change);
      const [host, restored] = [await cluster.node(node), await readSetup(await cluster.config(), guest.id)];
      // The owner must be able to choose another point if this one does not start.
      const failure =
        restore?.mustStart && !(await cluster.guests.isRunning(host, restored))
          ? await cluster.guests.start(host, restored).then(() => undefined, reasonOf)
          : undefined;
      await returnAfterSwitch(cluster, guest.id);
      const result = restore?.mustStart ? "running" : "ready";
      return joinResults(failure === undefined ? result : { warning: failure }, ...warnings);
    },
  };
  const replicate: Step = {
    name: jobs.length > 0 ? "replication" : "finish",
    title: jobs.length > 0 ? "bring its replicas up to date" : "end the record of this restore",
    ...(jobs.length > 0 && { why: "only what differs is sent" }),
    usually: "usually under 1 min",
    do: async (_, onProgress) => {
      const results: StepResult[] = [];
      for (const job of (await cluster.replication.jobs(guest.id)).filter(({ isEnabled }) => isEnabled)) {
        onProgress(`replicating to ${job.target}`);
        const replicated = (await cluster.isOnline(job.target))
          ? updateReplica(cluster, change, job)
          : Promise.reject(new Error("it is offline"));
        results.push(
          await replicated.then(
            () => `replicated to ${job.target}`,
            (error: unknown) => ({
              warning: `the replica on ${job.target} is not up to date, and Proxmox will try again (${reasonOf(error)})`,
            }),
          ),
        );
      }
      // The timer tries again, and reports what keeps failing.
      await obstacleOf(() => swapTwins(cluster, guest.id));
      await endSwitch(cluster, guest.id);
      return results.length > 0 ? joinResults(...results) : "done";
    },
  };
  return [...(stage === "switched" ? [] : [exchange]), start, replicate];
}

/** Takes the record to the stage "switched". The guest is off afterwards. */
export async function switchDisks(
  cluster: Cluster,
  change: DataSwitch,
  onProgress: (message: string) => void,
): Promise<void> {
  const node = await cluster.node(change.node);
  const read = async () => readSetup(await cluster.config(), change.guest);
  if (change.stage === "planned") {
    await beginSwitch(cluster, change);
    const limits = (await cluster.replication.jobs(change.guest)).flatMap((job) => job.limitMbit ?? []);
    await gatherSaved(cluster, change, limits.length > 0 ? Math.min(...limits) : undefined, onProgress);
  }
  await pauseGuest(cluster, change);
  await assertStillPossible(cluster, await read(), change);
  const guest = await read();
  if (await cluster.guests.isRunning(node, guest)) {
    onProgress("shutting it down");
    await cluster.guests.shutdown(node, guest, { timeoutS: startupOf(guest).downS, force: true });
  }
  onProgress("exchanging its disks");
  await recordDecisions(cluster, [change]);
  await makeLive(cluster, { ...change, stage: "switching" });
}

/** A replication run or a pruning may have deleted the point while the plan was waiting for confirmation. */
async function assertStillPossible(cluster: Cluster, guest: GuestSetup, change: DataSwitch): Promise<void> {
  const tree = await readTree(await cluster.node(change.node), poolsOf(change), [change.guest]);
  const isGone = ({ from }: DataSwitch["disks"][number]) => from !== undefined && !findSnapshot(tree, from);
  const hasBegun = guest.settings.get("lock") === "rollback";
  if (hasBegun || (guest.home === change.node && !change.disks.some(isGone))) return;
  await endExchange(cluster, guest.id, "cancelled");
  throw new UserError("E_NO_POINT", `${change.restore?.point} is no longer on the node of ${guest.title}`, {
    likely:
      "it was deleted, a replication run has replaced it, or the guest has moved. The guest keeps its data",
    fix: `choose again: tailmox restore ${change.guest} --list`,
  });
}

/** What follows the exchange before the guest may start. It can be repeated. */
export async function prepareStart(cluster: Cluster, change: DataSwitch): Promise<StepResult[]> {
  const [config, node, failovers] = await Promise.all([
    cluster.config(),
    cluster.node(change.node),
    readFailovers(cluster.here),
  ]);
  const guest = await readSetup(config, change.guest);
  if (change.source !== "" && !failovers.some((one) => nameOf(one) === change.source))
    await deleteSavedConfig(cluster.here, change.source);
  await settleCards(cluster, node, guest);
  for (const dataset of absentCloudInitDrives(guest, await readReplicas(node, config.storages, [guest])))
    await node.zfs.createVolume(dataset, CLOUD_INIT_BYTES);
  // The pin against a run from a failed node has left with the former state.
  for (const record of failovers.filter((one) => one.guest === guest.id && one.stage === "away"))
    await driver.protect(node, [record], "once");
  const copy = await keepCopy(node).then(
    () => [],
    (error: unknown) => [{ warning: reasonOf(error) }],
  );
  return [...copy, ...(await reserveSpace(node, change))];
}
