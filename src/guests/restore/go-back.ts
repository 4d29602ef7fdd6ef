/** The plan that takes a guest back to a restore point, by the steps of ../make-live.ts. */

import { reasonOf } from "../../errors.ts";
import { size, timeSpan } from "../../format.ts";
import type { Step } from "../../host/step.ts";
import { joinResults } from "../../host/step.ts";
import { returnAfterSwitch } from "../../model/activity/pauses.ts";
import type { Cluster } from "../../model/cluster.ts";
import type { RestoreSwitch } from "../../model/records/switches.ts";
import { findShortage } from "../../model/storages/space.ts";
import type { Version, Versions } from "../../model/versions/version.ts";
import { startupOf } from "../../pve/guests/config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { readSetup } from "../../pve/guests/guest.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import { finishSwitch, prepareStart, switchDisks } from "../make-live.ts";

export function goBackSteps(cluster: Cluster, guest: GuestSetup, change: RestoreSwitch): Step[] {
  const { node, stage, point, mustStart, jobs } = change;
  const exchange: Step = {
    name: "restore",
    title: `${mustStart ? `shut ${guest.title} down, then give it` : `give ${guest.title}`} the disks and the configuration of ${point}`,
    ...(mustStart && {
      why: `if it is still running after ${timeSpan(1000 * startupOf(guest).downS)}, it is powered off`,
    }),
    usually: "usually under 1 min",
    do: async (_, onProgress) => {
      await switchDisks(cluster, change, onProgress);
      return "the present state is saved";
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
  return [...(stage === "switched" ? [] : [exchange]), start, replicate];
}

/** What may keep the replicas from following. */
export function formatReplicas(
  { config, nodes }: Versions,
  { saved, bytes = 0 }: Version,
  change: RestoreSwitch,
): string[] {
  const needs = change.disks.slice(0, 1).map(({ volume }) => ({ dataset: volume, bytes }));
  return jobsOf(config, change.guest).flatMap(({ target }) => {
    const there = nodes.get(target);
    if (!there) return `!! ${target} does not answer, so its replica follows only when it is back.`;
    const shortage = saved && bytes > 0 && findShortage(there, needs);
    return shortage ? `!! ${target} may lack ${size(shortage.missing)} for the replica of this point.` : [];
  });
}
