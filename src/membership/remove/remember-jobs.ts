import {
  changeRecords,
  observeJobs,
  REPLICATION_PART,
  readFailedOver,
  readRecords,
  unlessDamaged,
} from "../../cluster/replicas/remembered.ts";
import type { Host } from "../../host/host.ts";
import type { Step } from "../../host/step.ts";
import { applyOn, partSteps } from "../../parts/steps.ts";
import { readSetups } from "../../pve/guests/guest.ts";
import { readClusterConfig } from "../../pve/nodes.ts";
import { guestOfJob, jobsOf } from "../../pve/replication/jobs.ts";
import { REPLICAS_STATE } from "../../state/records/replicas.ts";
import { readSettings } from "../../state/settings/settings.ts";
import { propertiesOn } from "../../storage/properties.ts";
import { thinPart } from "../../storage/thin/part.ts";
import type { Parting } from "../shared-steps.ts";
import type { RemainingNode } from "./forget-node.ts";
import { replicationJob } from "./references.ts";

/**
 * Plans to record which replication jobs end with a node, so that they can return when it is replaced. It also records
 * the jobs that the owner has just deleted, which would later seem to have ended with the node.
 */
export async function rememberJobs(reader: Host, parting: Parting): Promise<Step[]> {
  if ((await readAffected(reader, parting)).ids.length === 0) return [];
  // The node's failovers are closed, and its site is forgotten, once it is off the node list.
  const [failedOver, settings] = await Promise.all([readFailedOver(reader), readSettings(reader)]);
  const remember = async (host: Host) => {
    const { config, ending, ids } = await readAffected(host, parting);
    const guests = await readSetups(config, ids);
    const seen = {
      members: [...config.members.keys(), parting.node],
      settings,
      failedOver,
      queue: [],
      ending,
    };
    await changeRecords(host, (stored) =>
      guests.map((guest) => ({
        ...observeJobs(stored.get(guest.id), guest, jobsOf(config, guest.id), seen),
        hasLeft: parting.gone.has(guest.id) || undefined,
      })),
    );
    return "recorded";
  };
  const warning = `not recorded, because ${REPLICAS_STATE.path} cannot be used (see tailmox doctor)`;
  return [
    {
      name: "replicas",
      title: `remember the schedules and rates of the replication jobs that end with ${parting.node}`,
      why: `they are restored on a node that replaces ${parting.node}`,
      usually: "usually under 1 s",
      do: async (host) => (await remember(host).catch(unlessDamaged)) ?? { warning },
    },
  ];
}

/**
 * The target of an automatic initial sync installs tailmox-thin.service only when its timer finds the sync's claim, which
 * `rememberJobs` ends. Without that service, nothing would delete the disk that the target has received only in part.
 */
export async function equipTargets(
  reader: Host,
  { node }: Parting,
  remaining: readonly RemainingNode[],
): Promise<Step[]> {
  const [{ homes }, records] = await Promise.all([
    readClusterConfig(reader),
    readRecords(reader).catch(unlessDamaged),
  ]);
  const targets = [...(records?.values() ?? [])]
    .flatMap(({ guest, claim }) => (claim && homes.get(guest) === node ? claim : []))
    .filter(({ volumes }) => !propertiesOn(volumes.map(({ dataset }) => dataset)).hasProxmoxJobs)
    .map(({ target }) => target);
  return partSteps(
    thinPart,
    remaining.flatMap((one) => (targets.includes(one.node.name) ? one.host : [])),
  );
}

/** The timers would do the same, but `status` should not be silent until then. */
export function reviewProtection(remaining: readonly RemainingNode[]): Step {
  return {
    name: "protection",
    title: "check which guests have lost their replicas",
    usually: "usually 2-10 s",
    optional: "protection",
    async do() {
      const reports = await Promise.all(remaining.map(({ host }) => applyOn(host, [REPLICATION_PART])));
      const losses = reports
        .flatMap((report) => (report.kind === "answered" ? report.parts : []))
        .flatMap(({ problems }) => problems.filter(({ id }) => id === "protection-lost"));
      if (losses.length === 0) return "to list the replicas: tailmox replicate";
      return { warning: `${losses.map(({ what }) => what).join("; ")} (see tailmox doctor)` };
    },
  };
}

async function readAffected(host: Host, parting: Parting) {
  const [config, records] = await Promise.all([
    readClusterConfig(host),
    readRecords(host).catch(unlessDamaged),
  ]);
  const ending = config.jobs.filter((job) => !replicationJob(job, parting)).map(({ id }) => id);
  const recorded = [...(records?.values() ?? [])].flatMap(({ guest, jobs }) =>
    parting.gone.has(guest) || jobs.some(({ nodes }) => nodes.includes(parting.node)) ? guest : [],
  );
  const ids = [...new Set([...ending.map(guestOfJob), ...recorded])];
  return { config, ending, ids: ids.filter((id) => config.homes.has(id)) };
}
