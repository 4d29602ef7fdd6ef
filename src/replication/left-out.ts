/**
 * Tells the owner what a replica lacks, once. A plan lists it, and the guest's record remembers that. A disk that is left
 * out later, or whose guest is replicated without a plan, causes one alert.
 */

import { type ClusterFacts, readClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { changeRecords, readRecords, recordOf, unlessDamaged } from "../cluster/replicas/remembered.ts";
import { formatGuests } from "../format.ts";
import { clock } from "../host/clock.ts";
import type { Reader } from "../host/host.ts";
import type { Step } from "../host/step.ts";
import { sourcesOf } from "../placement/directories.ts";
import { needsMirror, unmirroredDisks } from "../placement/needs-mirror.ts";
import { isReplicated } from "../pve/guests/config.ts";
import type { ClusterConfig } from "../pve/nodes.ts";
import { measureBindMounts } from "../replica-plan/measure.ts";
import { leftOutDisks, PASSED_OVER, replicatedDisks } from "../replica-plan/plan.ts";
import type { ReplicaPlan } from "../replica-plan/types.ts";
import { formatLeftOut, mirrorAdvice } from "../replica-plan/wording.ts";
import type { Problem } from "../state/problem.ts";
import { REPLICA_CHANGED, type ReplicaRecord } from "../state/records/replicas.ts";
import { REPLICATE_DIRECTORIES } from "../state/settings/keys.ts";
import type { ReplicaFacts } from "../storage/replicas.ts";

/** The warnings of a plan. */
export async function leftOutLines(
  facts: ClusterFacts,
  replicas: readonly Pick<ReplicaFacts, "guest" | "source">[],
): Promise<string[]> {
  const lines = [...Map.groupBy(replicas, ({ source }) => source.name).values()].map(async (own) => {
    const plans = own
      .map(({ guest }) => guest.plan)
      .filter((plan) => unmirroredDisks(facts, plan).length > 0);
    const source: Reader | undefined = own[0]?.source;
    const measured = source && (await measureBindMounts(source, plans));
    return plans.flatMap((plan) => [
      `!! The replica of ${plan.guest.title} will lack ${formatLeftOut(plan, unmirroredDisks(facts, plan), measured)}.`,
      ...mirrorFixes(facts, plan).map((fix) => `   Fix: ${fix}`),
    ]);
  });
  const all = (await Promise.all(lines)).flat();
  return all.length > 0 ? [...all, WITHOUT_DATA] : [];
}

/** The command for one directory is enough, because it switches on the mirrors of all. */
function mirrorFixes(facts: ClusterFacts, { guest, target }: ReplicaPlan): string[] {
  if (facts.settings.peek(REPLICATE_DIRECTORIES)) return [];
  return sourcesOf(facts, guest.home, guest.settings)
    .filter((one) => needsMirror(facts, guest, one, target))
    .slice(0, 1)
    .map(({ path }) => mirrorAdvice(path));
}

const WITHOUT_DATA =
  "Without a mirror, that data needs a backup at another site. A failover asks before it starts a guest without it, and the failback gives it back. Such a guest counts as protected only after: tailmox replicate --leave-out VMID";

/** The step that keeps the disks of `leftOutLines` from being reported again. */
export async function toldSteps({ here }: ClusterConfig, plans: readonly ReplicaPlan[]): Promise<Step[]> {
  const partial = plans.filter((plan) => leftOutDisks(plan).length > 0);
  const records = partial.length > 0 ? await readRecords(here).catch(unlessDamaged) : undefined;
  const told = (stored: ReplicaRecord | undefined, plan: ReplicaPlan): ReplicaRecord => {
    const record = recordOf(stored, plan.guest);
    const ids = new Set([...(record.lacks ?? []).map(({ id }) => id), ...idsOf([plan])]);
    return { ...record, lacks: [...ids].map((id) => ({ id })) };
  };
  const untold = partial.filter((plan) => {
    const stored = records?.get(plan.guest.id);
    return records && !Bun.deepEquals(stored?.lacks, told(stored, plan).lacks);
  });
  if (untold.length === 0) return [];
  const step: Step = {
    name: "left-out disks",
    code: "record-left-out",
    title: `record what is left out of ${formatGuests(untold.map(({ guest }) => guest.id))}, so that only a change causes an alert`,
    usually: "usually under 1 s",
    async do() {
      await changeRecords(here, (stored) => untold.map((plan) => told(stored.get(plan.guest.id), plan)));
      return "recorded";
    },
  };
  return [step];
}

function idsOf(plans: readonly ReplicaPlan[]): string[] {
  return [...new Set(plans.flatMap(leftOutDisks).map(({ volume }) => volume.volid))];
}

/** The finding outlasts the longest alert delay, and a short outage of the monitor. */
const REPORTED_MS = 12 * 3_600_000;
/** The monitor takes a finding that returns sooner for the same one, and would not send it. */
const PAUSE_MS = 3 * 3_600_000;

/**
 * Adds the disks that the plans of the guest's jobs have begun to leave out. A disk that the guest no longer names stays
 * known, because a failover takes it out of the configuration for a while.
 */
export function withLeftOut(record: ReplicaRecord, plans: readonly ReplicaPlan[]): ReplicaRecord {
  if (plans.length === 0) return record;
  const present = idsOf(plans);
  const sent = plans.flatMap(replicatedDisks).map(({ volume }) => volume.volid);
  const known: Lacks = (record.lacks ?? knownAtFirst(plans)).filter(
    ({ id }) => present.includes(id) || !sent.includes(id),
  );
  const isReporting = known.some(({ foundMs }) => isWithin(foundMs, REPORTED_MS + PAUSE_MS));
  const added = isReporting ? [] : present.filter((id) => !known.some((one) => one.id === id));
  const lacks = [...known, ...added.map((id) => ({ id, foundMs: clock.now() }))];
  return { ...record, lacks };
}

type Lacks = NonNullable<ReplicaRecord["lacks"]>;

/** A job that is seen for the first time may be the owner's own, or years old. What any job passes over is no change then. */
function knownAtFirst(plans: readonly ReplicaPlan[]): Lacks {
  const disks = plans
    .flatMap(leftOutDisks)
    .filter(({ volume, reason }) => !isReplicated(volume) || PASSED_OVER.includes(reason));
  return [...new Set(disks.map(({ volume }) => volume.volid))].map((id) => ({ id }));
}

function isWithin(sinceMs: number | undefined, spanMs: number): boolean {
  return sinceMs !== undefined && Math.abs(clock.now() - sinceMs) < spanMs;
}

/** A directory that is meant to get a mirror is reported only if that fails (src/directories/part.ts). */
export async function leftOutProblems(
  here: Reader,
  { lacks = [] }: ReplicaRecord,
  plans: readonly ReplicaPlan[],
): Promise<Problem[]> {
  const recent = lacks.filter(({ foundMs }) => isWithin(foundMs, REPORTED_MS)).map(({ id }) => id);
  if (recent.length === 0) return [];
  const facts = await readClusterFacts(here);
  return plans
    .flatMap((plan): Problem[] => {
      const { guest, target } = plan;
      const disks = unmirroredDisks(facts, plan).filter(({ volume }) => recent.includes(volume.volid));
      if (disks.length === 0) return [];
      return [
        {
          id: REPLICA_CHANGED,
          level: "danger",
          members: [guest.home],
          guest: guest.id,
          what: `the replica of ${guest.title} on ${target} lacks ${formatLeftOut(plan, disks)}`,
          why: `Its other disks are replicated. What is left out needs a mirror or a backup at another site. This is reported only once.`,
          fix: `${mirrorFixes(facts, plan)[0] ?? "to see how to protect it: tailmox replicate"}. To do without it: tailmox replicate --leave-out ${guest.id}`,
        },
      ];
    })
    .slice(0, 1);
}
