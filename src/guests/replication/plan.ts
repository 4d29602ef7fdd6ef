import { basename, dirname } from "node:path/posix";
import { UserError } from "../../errors.ts";
import { longTime, size } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import { type Host, PROGRAM } from "../../host/host.ts";
import { copyProgram, programFor } from "../../host/program.ts";
import type { Plan, Step } from "../../host/step.ts";
import { setting } from "../../pve/files/section-file.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { addressOf, reach } from "../../pve/nodes.ts";
import { longestPauseMs } from "../../pve/replication/state.ts";
import { readNodeUplink, readUplinks } from "../../pve/state/bandwidth.ts";
import { formatDuration, type InitialSync, sendingMs } from "../../pve/state/initial-syncs.ts";
import { between, formatRate } from "../../pve/uplinks.ts";
import { hasCurrentProgram, protectionSteps } from "../../pve/zfs/protection.ts";
import { change } from "../../pve/zfs/zfs.ts";
import { VERSION } from "../../version.ts";
import { type CopyFacts, isSame, readReplicaFacts } from "./facts.ts";
import { jobSettings } from "./hand-over.ts";
import { enqueue, readQueue } from "./queue.ts";
import {
  assertCapacity,
  assertOnlyCopies,
  assertStaysEncrypted,
  missingTemplates,
  needsOf,
  snapshotNeeds,
} from "./refusals.ts";
import { missingBytes } from "./snapshots.ts";

export interface Request extends Pick<InitialSync, "target" | "only" | "limitMbit" | "schedule"> {
  readonly guests: readonly string[] | "all";
}

export interface Planned {
  readonly facts: CopyFacts;
  readonly copy: InitialSync;
}

export interface Found {
  /** Templates before their clones. */
  readonly planned: readonly Planned[];
  /** Guests whose copy Proxmox keeps already. */
  readonly whole: readonly CopyFacts[];
  /** With "all": those that cannot be copied. */
  readonly skipped: readonly { readonly guest: string; readonly why: string }[];
}

/** Share of a line's rate that a copy gets (docs/evidence/README.md). */
const SHARE = 0.83;

/** Changes nothing. Throws the E_COPY_ errors, E_BANDWIDTH_UNKNOWN, and what `reach` throws. */
export async function findCopies(cluster: ClusterConfig, request: Request): Promise<Found> {
  const { guests, target } = request;
  addressOf(cluster, target);
  await reach(cluster, target);
  const planned: Planned[] = [];
  const whole: CopyFacts[] = [];
  const skipped: Found["skipped"][number][] = [];
  const add = async (guest: string): Promise<void> => {
    if ([...planned.map(({ facts }) => facts), ...whole].some((one) => one.guest.id === guest)) return;
    const facts = await readReplicaFacts(cluster, { guest, target });
    const queued = (await readQueue(facts.source)).find((one) => isSame(one, { guest, target }));
    if (facts.disks.length === 0 && !queued) {
      whole.push(facts);
      return;
    }
    const copy = await firstCopyOf(facts, request, queued);
    assertOnlyCopies(facts, copy);
    await assertStaysEncrypted(facts);
    assertCapacity(facts.source.name, facts.onSource, snapshotNeeds(facts.disks));
    for (const template of missingTemplates(facts)) await add(template);
    planned.push({ facts, copy });
  };
  for (const guest of guests === "all" ? cluster.homes.keys() : guests) {
    if (guests === "all" && cluster.homes.get(guest) === target) continue;
    await add(guest).catch((error: unknown) => {
      if (guests !== "all" || !(error instanceof UserError) || error.code === "E_BANDWIDTH_UNKNOWN")
        throw error;
      skipped.push({ guest, why: error.message });
    });
  }
  const onTarget = new Map(planned.flatMap(({ facts }) => [...facts.onTarget]));
  assertCapacity(
    target,
    onTarget,
    planned.flatMap(({ facts }) => needsOf(facts)),
  );
  return { planned, whole, skipped };
}

/** Its settings are those of this request alone, also where it is queued already. */
async function firstCopyOf(
  facts: CopyFacts,
  request: Request,
  queued: InitialSync | undefined,
): Promise<InitialSync> {
  const { target, only, limitMbit, schedule } = request;
  const leftBytes = facts.disks.reduce((sum, disk) => sum + missingBytes(disk), 0);
  return {
    guest: facts.guest.id,
    target,
    only,
    limitMbit,
    schedule,
    askedMs: queued?.askedMs ?? clock.now(),
    stage: "queued",
    datasets: facts.disks.map(({ dataset }) => dataset),
    sent: queued?.sent ?? [],
    totalBytes: Math.max(queued?.totalBytes ?? 0, leftBytes),
    leftBytes,
    mbit: await expectedMbit(facts.source, request),
  };
}

async function expectedMbit(source: Host, { target, limitMbit }: Request): Promise<number> {
  const [lines, { shaping }] = await Promise.all([readUplinks(source), readNodeUplink(source, "")]);
  const line = between(source.name, target, lines);
  if (limitMbit !== undefined) return Math.min(limitMbit, SHARE * (line ?? Number.POSITIVE_INFINITY));
  if (line !== undefined && shaping === "ours") return SHARE * line;
  throw new UserError(
    "E_BANDWIDTH_UNKNOWN",
    `the initial sync could saturate the uplink of ${source.name} and slow down the cluster`,
    {
      likely: `corosync traffic is not yet prioritized between ${source.name} and ${target}`,
      fix: "run tailmox bandwidth measure, then tailmox bandwidth apply. Or set a limit well below the link's speed, such as --rate 5mbit",
    },
  );
}

/** Over the line. */
export async function planCopies({ planned, whole }: Found, request: Request): Promise<Plan> {
  const nodes = [...planned.map(({ facts }) => facts), ...whole].flatMap(({ source, target }) => [
    source,
    target,
  ]);
  const steps = await protectionSteps(nodes, sourcesOf(planned));
  for (const source of sourcesOf(planned)) {
    const own = planned.filter(({ facts }) => facts.source.name === source.name);
    steps.push(queueStep(source, own, request));
  }
  const settings = jobSettings(request);
  for (const { source, job } of settings.length > 0 ? whole : []) {
    if (job) steps.push(settingsStep(source, job.id, settings));
  }
  const isOnlySettings = planned.length === 0 && whole.length > 0;
  const losses = isOnlySettings ? rateRemarks(request.limitMbit) : remarks(planned, request);
  return { title: "Plan", steps, losses };
}

export function sourcesOf(planned: readonly Planned[]): Host[] {
  return [...new Map(planned.map(({ facts: { source } }) => [source.name, source])).values()];
}

/** The service is tailmox itself, on the guest's host. */
export async function programSteps(source: Host): Promise<Step[]> {
  if (await hasCurrentProgram(source)) return [];
  const program = await programFor(source);
  const step: Step = {
    name: "tailmox",
    title: `install this version of tailmox on ${source.name} as ${PROGRAM}`,
    usually: "usually under 1 min",
    check: async () => false,
    do: async () => {
      await copyProgram(source, program, VERSION);
      return `installed ${VERSION} on ${source.name}`;
    },
  };
  return [step];
}

function queueStep(source: Host, own: readonly Planned[], { target, only }: Request): Step {
  const copies = own.map(({ copy }) => copy);
  const bytes = copies.reduce((sum, { leftBytes }) => sum + leftBytes, 0);
  const mbit = Math.min(...copies.map((copy) => copy.mbit));
  const time = formatDuration(sendingMs(bytes, mbit), only);
  return {
    name: "initial sync",
    title: `send ${size(bytes)} from ${source.name} to ${target} at ${formatRate(mbit)}: ${time}`,
    usually: "usually 2 s",
    check: async () => false,
    do: async () => {
      await enqueue(source, copies);
      return `queued on ${source.name}`;
    },
  };
}

function settingsStep(source: Host, job: string, settings: readonly string[]): Step {
  return {
    name: `job ${job}`,
    title: `pvesr update ${job} ${settings.join(" ")}`,
    usually: "usually 3 s",
    check: async () => false,
    do: async () => {
      await change(source, ["pvesr", "update", job, ...settings]);
      return "updated";
    },
  };
}

/** What was seen, a line for each guest and pool. */
export function foundLines({ planned, whole, skipped }: Found): string[] {
  const diskWords = ({ disks }: CopyFacts) =>
    disks.map((disk) => `${disk.storage}:${basename(disk.dataset)} ${size(missingBytes(disk))}`).join(", ");
  const room = planned.flatMap(({ facts: { disks, onTarget, target } }) =>
    disks.map(({ storage, dataset }) => {
      const free = size(onTarget.get(dirname(dataset))?.available ?? 0);
      return [storage, `storage ${storage} on ${target.name} has ${free} free`] as const;
    }),
  );
  return [
    ...planned.map(({ facts }) => `${facts.guest.title}: ${diskWords(facts) || "all data has been sent"}`),
    ...whole.map(
      ({ guest, job, lastSync }) =>
        `${guest.title}: already replicated by job ${job?.id}, last sync ${longTime(clock.now() - lastSync * 1000)} ago`,
    ),
    ...new Map(room).values(),
    ...skipped.map(({ guest, why }) => `!! guest ${guest} is skipped: ${why}`),
  ];
}

/** Source: docs/facts/proxmox.md#migration-and-replication. */
function rateRemarks(limitMbit: number | undefined): string[] {
  if (limitMbit === undefined || limitMbit >= 8) return [];
  return [
    `!! Scheduled replication runs will use up to 8 Mbit/s, not ${formatRate(limitMbit)}: Proxmox has no lower limit. ` +
      "On a slower link, run tailmox bandwidth apply, so that they do not delay corosync.",
  ];
}

/** What holds however the first copy travels. */
export function remarks(planned: readonly Planned[], { schedule, limitMbit }: Request): string[] {
  if (planned.length === 0) return [];
  const schedules = new Set(
    planned.map(({ facts: { job } }) => schedule ?? (job && setting(job, "schedule")) ?? "*/15"),
  );
  const ages = [...schedules].map((one) => {
    const ms = longestPauseMs(one);
    return ms === undefined
      ? `on the schedule "${one}"`
      : `at least every ${longTime(ms)} (schedule "${one}")`;
  });
  const perGb = longTime(sendingMs(1e9, Math.min(...planned.map(({ copy }) => copy.mbit))));
  return [
    `After the initial sync, Proxmox updates the replicas ${ages.join(" or ")}. Each GB of changes takes ${perGb} to send.` +
      (schedule === undefined
        ? ' To change the schedule, add --schedule, such as "*/5" (every 5 min) or "2:30" (daily).'
        : ""),
    ...rateRemarks(limitMbit),
    "The guests keep running. Until the initial sync is complete, do not migrate, restore or delete them, " +
      "and do not delete their snapshots.",
    ...planned.flatMap(({ facts: { job } }) =>
      job ? [`Replication job ${job.id} is disabled until the initial sync is complete.`] : [],
    ),
    ...planned.flatMap(({ facts: { guest } }) =>
      guest.leftOut.map((disk) => `!! A disk of ${guest.title} is not replicated: ${disk}.`),
    ),
  ];
}
