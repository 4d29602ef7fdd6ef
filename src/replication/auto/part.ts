/**
 * Protection that maintains itself. Every few minutes, each node does this for its own guests:
 *
 * 1. survey.ts compares their jobs with the remembered ones, and finds the guests that need a replica: those whose
 *    target has been replaced, and with `replicate --auto` all that have none at another site.
 * 2. place.ts chooses the targets, with the checks of `tailmox replicate` and stricter ones.
 * 3. The node claims the space in /etc/pve, and adds the syncs to its own queue. src/services/copy.ts does the rest.
 * 4. problems.ts reports what is left.
 *
 * Nothing here changes a job or a volume, or anything on another node. A guest's configuration changes only if Proxmox's
 * job needs "Skip replication" on one of its disks.
 */

import type { Cluster } from "../../cluster/cluster.ts";
import { readClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import {
  changeRecords,
  hasContent,
  REPLICATION_PART,
  type ReplicaRecords,
  readRecords,
} from "../../cluster/replicas/remembered.ts";
import { formatGuests } from "../../format.ts";
import { isMasked } from "../../host/mask.ts";
import { linesOf } from "../../host/plan.ts";
import { startService } from "../../host/service.ts";
import { isActiveOrMasked } from "../../host/unit.ts";
import type { Part, PartStep } from "../../parts/part.ts";
import { skipSteps } from "../../replica-plan/skip.ts";
import type { ReplicaRecord } from "../../state/records/replicas.ts";
import {
  AUTO_REPLICATE,
  REPLICATE_RATE,
  REPLICATE_SCHEDULE,
  REPLICATE_THIN,
  REPLICATE_WINDOW,
} from "../../state/settings/keys.ts";
import { THIN_SERVICE } from "../../storage/thin/part.ts";
import { leftOutProblems, withLeftOut } from "../left-out.ts";
import { type PlannedSync, targetNeeds } from "../plan.ts";
import { areSyncsWaiting, enqueue, readQueue, SERVICE } from "../queue.ts";
import { type Placement, placeReplicas } from "./place.ts";
import { previewAuto } from "./preview.ts";
import { problemsOf } from "./problems.ts";
import { type ClusterView, type Survey, surveyNode } from "./survey.ts";

export const replicationPart: Part = {
  id: REPLICATION_PART,
  title: "replication",
  settings: [AUTO_REPLICATE, REPLICATE_THIN, REPLICATE_SCHEDULE, REPLICATE_RATE, REPLICATE_WINDOW],
  preview: async ({ cluster, settings }, before) =>
    linesOf((await previewAuto(cluster, settings, before)).losses),
  async plan({ cluster, node, settings }) {
    // A job is created before it is recorded, so in this order a new job is never taken for a deleted one.
    const records = await readRecords(cluster.here);
    const config = await cluster.config();
    const isInUse = records.size + config.jobs.length > 0 || settings.get(AUTO_REPLICATE);
    if (!isInUse || config.members.size === 0) return { steps: [] };
    const view = { config, settings, records };
    const found = await surveyNode(view, cluster.here, node);
    const placement = await placeReplicas(cluster, withUpdates(view, found), found);
    const survey = withRefusals(found, placement);
    const updates = updatesOf(view, survey);
    // Editing the queue stops its service. New syncs would have to wait for the running one in the queue too.
    const canQueue =
      placement.planned.length > 0 &&
      !(await isMasked(cluster.here, SERVICE.unit)) &&
      (await areSyncsWaiting(cluster));
    const skips = skipSteps([
      ...survey.guests.flatMap(({ plans, busy }) => (settings.get(AUTO_REPLICATE) && !busy ? plans : [])),
      ...(canQueue ? placement.planned.map(({ facts }) => facts.guest.plan) : []),
    ]);
    const copies = placement.refused.size > 0 ? (await readClusterFacts(cluster.here)).backupCopies : [];
    const leftOut = await Promise.all(
      survey.guests.map(({ record, plans }) => leftOutProblems(cluster.here, record, plans)),
    );
    return {
      steps: [
        ...skips,
        ...(updates.length > 0 ? [recordStep(records, updates)] : []),
        ...(canQueue
          ? [queueStep(cluster, withUpdates(view, survey).records, survey, placement.planned)]
          : []),
        ...(survey.queue.some(({ isAutomatic }) => isAutomatic) ? [RESUME] : []),
      ],
      isBookkeeping: !canQueue && skips.length === 0,
      problems: [...problemsOf(view, survey, placement, copies), ...leftOut.flat()],
    };
  },
};

/** A run may have been killed between writing the queue and starting its service. */
const RESUME: PartStep = {
  title: `start ${SERVICE.unit}`,
  check: async (host) => (await isActiveOrMasked(host, SERVICE.unit)) || (await readQueue(host)).length === 0,
  do: (host) => startService(host, SERVICE),
};

/** A node that is offline has refused nothing, so the record then stays as it is. */
function withRefusals(survey: Survey, { refused }: Placement): Survey {
  const guests = survey.guests.map((one) => {
    const errors = refused.get(one.guest.id);
    if (errors?.every(({ code }) => code === "E_MEMBER_UNREACHED")) return one;
    return { ...one, record: { ...one.record, isRefused: errors ? true : undefined } };
  });
  return { ...survey, guests };
}

function withUpdates(view: ClusterView, survey: Survey): ClusterView {
  const updates = updatesOf(view, survey).map((one) => [one.guest, one] as const);
  return { ...view, records: new Map([...view.records, ...updates]) };
}

/** The records that differ from the stored ones. Those of deleted guests become empty. */
function updatesOf({ config, records }: ClusterView, { guests }: Survey): ReplicaRecord[] {
  const deleted = [...records.values()].filter(({ guest, hasLeft }) => !config.homes.has(guest) && !hasLeft);
  return [
    ...guests.flatMap(({ record }) => (isStored(record, records) ? [] : record)),
    ...deleted.map(({ guest }) => ({ guest, marks: [], jobs: [], lost: [] })),
  ];
}

function isStored(record: ReplicaRecord, stored: ReplicaRecords): boolean {
  return Bun.deepEquals(hasContent(record) ? record : undefined, stored.get(record.guest));
}

function recordStep(seen: ReplicaRecords, updates: readonly ReplicaRecord[]): PartStep {
  return {
    title: `remember the replication jobs of ${formatGuests(updates.map(({ guest }) => guest))}`,
    async do(host) {
      await changeRecords(host, (stored) =>
        updates.filter(({ guest }) => Bun.deepEquals(stored.get(guest), seen.get(guest))),
      );
    },
  };
}

function queueStep(
  cluster: Cluster,
  seen: ReplicaRecords,
  { guests }: Survey,
  planned: readonly PlannedSync[],
): PartStep {
  const syncs = planned.map(({ sync }) => sync);
  const byTarget = Map.groupBy(syncs, ({ target }) => target);
  const list = [...byTarget].map(
    ([target, own]) => `${formatGuests(own.map(({ guest }) => guest))} to ${target}`,
  );
  const claims = planned.flatMap(({ facts, sync }) => {
    const volumes = targetNeeds(facts).map(({ dataset, bytes }) => ({
      dataset,
      bytes: bytes + (facts.onTarget.get(dataset)?.used ?? 0),
    }));
    const record = guests.find(({ guest }) => guest.id === sync.guest)?.record;
    // No plan has shown the owner what this replica lacks, unless the record says so.
    const { lacks } = record ? withLeftOut({ ...record, lacks: record.lacks ?? [] }, [facts.guest.plan]) : {};
    return record ? { record, lacks, claim: { target: sync.target, volumes } } : [];
  });
  const isRival = ({ guest, claim }: ReplicaRecord) =>
    claim && byTarget.has(claim.target) && !Bun.deepEquals(claim, seen.get(guest)?.claim);
  return {
    title: `start replicating ${list.join(" and ")}`,
    async do(host) {
      let isClaimed = false;
      await changeRecords(host, (stored) => {
        isClaimed =
          ![...stored.values()].some(isRival) && claims.every(({ record }) => isStored(record, stored));
        return isClaimed ? claims.map(({ record, ...added }) => ({ ...record, ...added })) : [];
      });
      if (!isClaimed || !(await areSyncsWaiting(cluster)))
        return "another initial sync came first, so the targets are chosen again";
      if (syncs.some(({ isThin }) => isThin)) await startService(host, THIN_SERVICE);
      await enqueue(host, syncs);
      return `queued the initial sync of ${list.join(" and ")}`;
    },
  };
}
