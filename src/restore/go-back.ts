/** The plan that takes a guest back to a restore point, by the steps of src/failover/make-live.ts. */

import { returnAfterSwitch } from "../activity/pauses.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { findShortage } from "../cluster/storages/space.ts";
import { reasonOf } from "../errors.ts";
import { finishSwitch, prepareStart, switchDisks } from "../failover/make-live.ts";
import { size, timeSpan } from "../format.ts";
import type { Step } from "../host/step.ts";
import { ensureStep, joinResults } from "../host/step.ts";
import { startupOf } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { readSetup } from "../pve/guests/guest.ts";
import { jobsOf } from "../pve/replication/jobs.ts";
import { readFailovers } from "../state/records/failover-file.ts";
import { nameOf } from "../state/records/failovers.ts";
import type { RestoreSwitch } from "../state/records/switches.ts";
import { driver } from "../storage/disks.ts";
import { planDeletion } from "../versions/deletion.ts";
import { assertNamed, type Naming } from "../versions/own-snapshots.ts";
import { keepsSnapshots } from "../versions/switch.ts";
import type { Version, Versions } from "../versions/version.ts";

export function goBackSteps(
  cluster: Cluster,
  guest: GuestSetup,
  change: RestoreSwitch,
  named: Naming["withSnapshots"],
): Step[] {
  const { node, stage, point, mustStart, jobs } = change;
  const exchange: Step = {
    name: "restore",
    title: `${mustStart ? `shut ${guest.title} down, then give it` : `give ${guest.title}`} the disks and the configuration of ${point}`,
    ...(mustStart && {
      why: `if it is still running after ${timeSpan(1000 * startupOf(guest).downS)}, it is powered off`,
    }),
    usually: "usually under 1 min",
    do: async (_, onProgress) => {
      await checkDiscarded(cluster, change, named);
      await switchDisks(cluster, change, onProgress);
      return `the present state is ${change.discard ? "deleted" : "saved"}`;
    },
  };
  const start: Step = {
    name: mustStart ? "start" : "prepare",
    title: mustStart ? `start it on ${node}` : "prepare its start; it stays off",
    usually: "usually 10 s",
    do: async () => {
      const warnings = await prepareStart(cluster, change);
      const [host, restored] = [await cluster.node(node), await readSetup(await cluster.config(), guest.id)];
      // The owner must be able to choose another point if this one does not start.
      const failure =
        mustStart && !(await cluster.guests.isRunning(host, restored))
          ? await cluster.guests.start(host, restored).then(() => undefined, reasonOf)
          : undefined;
      await returnAfterSwitch(cluster, change);
      const result = mustStart ? "running" : "ready";
      return joinResults(failure === undefined ? result : { warning: failure }, ...warnings);
    },
  };
  const replicate: Step = {
    name: jobs.length > 0 ? "replication" : "finish",
    title: jobs.length > 0 ? "bring its replicas up to date" : "end the record of this restore",
    ...(jobs.length > 0 && { why: "only what differs is sent" }),
    usually: "usually under 1 min",
    do: async (_, onProgress) => {
      const results = await finishSwitch(cluster, change, onProgress);
      return results.length > 0 ? joinResults(...results) : "done";
    },
  };
  const tidy: Step = {
    name: "clean up",
    title: "delete what is left of the present state",
    usually: "usually 3 s",
    do: async (here, onProgress) => {
      const saved = (await readFailovers(here, guest.id)).find((one) => nameOf(one) === nameOf(change));
      for (const step of saved ? (await planDeletion(cluster, saved)).steps : [])
        await ensureStep(step, here, onProgress);
      return "done";
    },
  };
  return [...(stage === "switched" ? [] : [exchange]), start, replicate, ...(change.discard ? [tidy] : [])];
}

/** Returns the plan's line about the owner's snapshots that go with a discarded state. Throws E_RISK unless they are named. */
export async function checkDiscarded(
  cluster: Cluster,
  change: RestoreSwitch,
  withSnapshots: Naming["withSnapshots"],
): Promise<string[]> {
  if (change.discard !== "pending") return [];
  // Once the guest is locked, it can get no more snapshots, and the restore has to be finished.
  const { settings } = await readSetup(await cluster.config(), change.guest);
  if (settings.get("lock") === "rollback") return [];
  const command = `tailmox restore ${change.of} ${change.point}`;
  return assertNamed(
    await driver.discardedWith(cluster, change),
    { withSnapshots, command: `${command} --accept-risk discard-present` },
    `free up space on ${change.node}, and let the restore save the present state: ${command}`,
  );
}

/** What becomes of the state that the guest leaves. */
export function formatPresentState(change: RestoreSwitch, deletesPoints: boolean): string {
  const { node, discard } = change;
  if (discard)
    return `!! The present state and the later scheduled points on ${node} are deleted permanently, so this cannot be reversed. The guest is off until all of the point is on ${node}.`;
  if (deletesPoints) return `The present state is saved, on ${node} only.`;
  return keepsSnapshots(change)
    ? `Nothing is deleted. The present state is saved, on ${node} only, and the guest keeps its snapshots and points.`
    : `Nothing is deleted. The present state and the later points are saved, on ${node} only.`;
}

/** What may keep the replicas from following. */
export function formatReplicas(
  { config, nodes }: Versions,
  { saved, bytes = 0, on }: Version,
  change: RestoreSwitch,
): string[] {
  const needs = change.disks.slice(0, 1).map(({ volume }) => ({ dataset: volume, bytes }));
  return jobsOf(config, change.guest).flatMap(({ target }) => {
    const there = nodes.get(target);
    if (!there) return `!! ${target} does not answer, so its replica follows only when it is back.`;
    const shortage = saved && bytes > 0 && !on.includes(target) && findShortage(there, needs);
    return shortage ? `!! ${target} may lack ${size(shortage.missing)} for the replica of this point.` : [];
  });
}
