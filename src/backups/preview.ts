/** What the nightly backups will cost: time, space at both sites, traffic, and the guests' interruptions. It only reads. */

import { dirname } from "node:path/posix";
import type { Cluster } from "../cluster/cluster.ts";
import { obstacleOf, reasonOf } from "../errors.ts";
import { capitalized, formatGuests, listed, longTime, size } from "../format.ts";
import { clock } from "../host/clock.ts";
import { detail, type Loss, type Note } from "../host/plan.ts";
import type { Step } from "../host/step.ts";
import { savedDisks } from "../pve/guests/backup-target.ts";
import { disksOf } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { VZDUMP_CONF } from "../pve/guests/storage-names.ts";
import { longestPauseMs } from "../pve/replication/schedule.ts";
import { needOf } from "../pve/traits/config-keys.ts";
import { onlineNode } from "../quorum/splits/online.ts";
import { isDaily } from "../replica-plan/backup-age.ts";
import {
  ARCHIVES_PATH,
  type BackupCopy,
  COPIES_PATH,
  COPIES_STORAGE,
  NO_BACKUP_TAG,
  STOP_TAG,
} from "../state/records/backup-copies.ts";
import { readUplinks } from "../state/records/bandwidth.ts";
import { sendingMs } from "../state/records/initial-syncs.ts";
import type { Settings } from "../state/settings/settings.ts";
import { expectedRate, formatRate } from "../state/uplinks.ts";
import { ASSUMED_MBIT } from "../storage/admission/decide.ts";
import { ownRate } from "../storage/admission/link.ts";
import { leastOf, readDataBytes } from "../storage/archives/space.ts";
import { lacksArchiveVolume, planArchiveVolume } from "../storage/thin/archive-volume.ts";
import { listArchives, totalBytes } from "../storage-tools/rsync/archives.ts";
import { sendsDifference } from "../storage-tools/rsync/rsync.ts";
import { readRoom } from "./claim-space.ts";
import { exclusionProblems } from "./exclusions.ts";
import { findSkipped, mayBeSkipped, stopAdvice } from "./fuse.ts";
import {
  BACKUP_BYTES_PER_MS,
  blockingProblems,
  failingAfter,
  laterStart,
  type OtherJob,
  readOtherJobs,
} from "./other-jobs.ts";
import type { PlannedBackup } from "./promises.ts";

/** `bytes` is an upper limit for its archive, or 0 if the guest could not be measured. */
export type Sized = PlannedBackup & { readonly copy: BackupCopy; readonly bytes: number };

interface CopiesPreview {
  readonly losses: readonly Loss[];
  /** They give a node's archives more room. Only `setup` runs them, because nothing unattended creates a volume. */
  readonly volumeSteps: readonly Step[];
  /** The VMIDs whose backup could begin now, without a shutdown and without making a job of the owner fail. */
  readonly startable: readonly string[];
}

export async function previewCopies(
  cluster: Cluster,
  settings: Settings,
  planned: readonly PlannedBackup[],
): Promise<CopiesPreview> {
  const { sized, unknown } = await measure(cluster, planned);
  const nodes = [...new Set(sized.flatMap(({ copy }) => [copy.from, copy.to]))];
  const spaces = await Promise.all(nodes.map((name) => spaceOn(cluster, name, sized)));
  const routes = [...Map.groupBy(sized, ({ copy }) => `${copy.from} ${copy.to}`).values()];
  const skipped = await findSkipped(cluster, planned);
  const homes = await Promise.all(
    [...Map.groupBy(sized, ({ copy }) => copy.from)].map(([name, own]) => readHome(cluster, name, own)),
  );
  const start = homes.map(({ own, others }) => laterStart(own, others)).find((one) => one !== undefined);
  const scheduleOf = ({ copy }: Sized) => (!copy.stops && start) || copy.schedule;
  const blocking = homes.flatMap(({ name, own, others }) => {
    const backups = own.filter(isOurs).map((one) => ({ schedule: scheduleOf(one), bytes: one.bytes }));
    return blockingProblems(name, backups, others);
  });
  const losses = [
    ...jobLines(sized, scheduleOf),
    ...homes.flatMap(({ startedWithHost }) => startedWithHost.map(startLine)),
    ...blocking.map(({ what, why, fix }) => `!! ${what}. ${why} ${fix}`),
    ...(await Promise.all(routes.map((own) => trafficOf(cluster, settings, own)))).flat(),
    ...spaces.flatMap((one) => one.losses),
    ...unknown,
    ...omittedLines(sized),
    ...homes.flatMap(({ name, own, defaults }) =>
      exclusionProblems(name, own, defaults).map(({ what, fix }) => `!! ${capitalized(what)}. ${fix}`),
    ),
    ...fuseLines(sized, skipped),
    sized.length > 0
      ? detail(
          "A guest that is restored from such a copy loses what it has written since its backup, which can be a day or more. " +
            `Later guests without a replica are added automatically, unless they have the Proxmox tag ${NO_BACKUP_TAG}.`,
          "A failover from a backup can lose the changes of a day or more.",
        )
      : detail(
          `A later guest without a replica is backed up every night, and its archive is sent to another site, unless it has the Proxmox tag ${NO_BACKUP_TAG}.`,
        ),
  ];
  const startable = homes.flatMap(({ own, others }) => {
    const first = own.filter(
      (one) => isOurs(one) && !one.copy.stops && !one.copy.last && !skipped.includes(one.guest),
    );
    return failingAfter(clock.now(), sum(first), others) ? [] : first.map(({ guest }) => guest.id);
  });
  return { losses, volumeSteps: spaces.flatMap((one) => one.volumeSteps), startable };
}

/** `unknown` has a line for each guest that could not be measured. */
export async function measure(cluster: Cluster, planned: readonly PlannedBackup[]) {
  const { storages } = await cluster.config();
  const sized: Sized[] = [];
  const unknown: string[] = [];
  for (const { copy, ...one } of planned) {
    if (!copy) continue;
    let bytes = 0;
    const error = await obstacleOf(async () => {
      bytes = await readDataBytes(await cluster.node(copy.from), storages, one.guest);
    });
    if (error) unknown.push(`!! The figures lack ${one.guest.title}: ${reasonOf(error)}.`);
    sized.push({ ...one, copy, bytes });
  }
  return { sized, unknown };
}

/** A node whose guests get a copy. */
interface Home {
  readonly name: string;
  readonly own: readonly Sized[];
  /** The text of its vzdump.conf. */
  readonly defaults: string;
  readonly others: readonly OtherJob[];
  /** Its VMs that are off, and whose start for a backup affects the node. */
  readonly startedWithHost: readonly GuestSetup[];
}

/** If the node does not answer, the plan already says that its guests could not be measured. */
async function readHome(cluster: Cluster, name: string, own: readonly Sized[]): Promise<Home> {
  const node = await onlineNode(cluster, name);
  const defaults = (await node?.text(VZDUMP_CONF)) ?? "";
  const startedWithHost: GuestSetup[] = [];
  for (const { guest } of own.filter(isOurs))
    if (node && effectsOfStart(guest).length > 0 && !(await cluster.guests.isRunning(node, guest)))
      startedWithHost.push(guest);
  return { name, own, defaults, others: await readOtherJobs(cluster, name, defaults), startedWithHost };
}

/** vzdump starts a VM that is off in the paused state (docs/dev/facts/proxmox.md#making-a-backup). */
function effectsOfStart({ tool, settings }: GuestSetup): string[] {
  const needs = tool === "qm" ? [...settings.keys()].map(needOf) : [];
  return [
    ...(needs.includes("hookscript") ? ["runs its hookscript"] : []),
    ...(needs.includes("pci") ? ["claims its PCI devices, which fails while another VM uses them"] : []),
  ];
}

function startLine(guest: GuestSetup): string {
  return `!! Each backup starts ${guest.title}, which is off, in the paused state. That ${listed(effectsOfStart(guest))}. To leave it out, give it the Proxmox tag ${NO_BACKUP_TAG}.`;
}

function fuseLines(sized: readonly Sized[], skipped: readonly GuestSetup[]): string[] {
  const others = sized.filter((one) => mayBeSkipped(one) && !skipped.includes(one.guest));
  return [
    ...(others.length > 0
      ? [
          `FUSE is allowed in ${named(others)}. On a night when a container is using it, its backup is skipped with an alert, because a freeze could hang it.`,
        ]
      : []),
    ...(skipped.length > 0
      ? [
          `!! FUSE is in use in ${formatGuests(skipped.map(({ id }) => id))}. For as long as that lasts, the backup is skipped with an alert, because a freeze could hang the container. ${stopAdvice(skipped)}`,
        ]
      : []),
  ];
}

function isOurs({ plan }: PlannedBackup): boolean {
  return plan.step === "back-up";
}

function named(some: readonly PlannedBackup[]): string {
  return formatGuests(some.map(({ guest }) => guest.id));
}

const INTERRUPTIONS = {
  snapshot: (guests: string) => `The backup of ${guests} begins with a freeze of a few seconds at most.`,
  suspend: (guests: string) =>
    `Without snapshots, the backup of ${guests} copies all files first, and then freezes the container while it copies the changes.`,
  stop: (guests: string) =>
    `!! The backup shuts down ${guests} every night. A container stays off until its backup has ended.`,
};

function jobLines(sized: readonly Sized[], scheduleOf: (one: Sized) => string): Loss[] {
  const ours = sized.filter(isOurs);
  const vms = ours.filter(({ guest }) => guest.tool === "qm");
  const byJob = Map.groupBy(sized, ({ plan }) => (plan.step === "copy" ? plan.job : undefined));
  return [
    ...[...Map.groupBy(ours, scheduleOf)].map(([schedule, own]): Note => {
      const job = `A Proxmox job of tailmox backs up ${named(own)} at ${schedule}`;
      return {
        ...estimateOf("backup-job", schedule, own),
        lines: [
          `${job} to the storage ${COPIES_STORAGE}. That takes about ${longTime(sum(own) / BACKUP_BYTES_PER_MS)}.`,
        ],
        brief: [`${job}.`],
      };
    }),
    ...[...Map.groupBy(ours, ({ plan }) => (plan.step === "back-up" ? plan.rareJob : undefined))].flatMap(
      ([job, own]) =>
        job
          ? `Your ${job.title} stays as it is. It does not back up ${named(own)} every day, but at ${job.options.get("schedule")}.`
          : [],
    ),
    ...Object.entries(INTERRUPTIONS).flatMap(([mode, sentence]) => {
      const own = ours.filter(({ plan }) => plan.step === "back-up" && plan.mode === mode);
      return own.length > 0 ? sentence(named(own)) : [];
    }),
    ...(vms.length > 0
      ? [
          `The disk writes of ${named(vms)} can be much slower during the backup, because a block has to be saved before it is overwritten.`,
        ]
      : []),
    ...[...byJob].flatMap(([job, own]) => {
      if (!job) return [];
      const schedule = job.options.get("schedule") ?? "";
      const rare = `!! That job runs only at ${schedule}, so the copies are out of date for most of the time. Make it daily, or allow a shutdown with the tag ${STOP_TAG}.`;
      const copied = [
        `Your ${job.title} stays as it is, and its newest archives of ${named(own)} are copied.`,
        ...(isDaily(longestPauseMs(schedule, clock.now()) ?? Infinity) ? [] : [rare]),
      ];
      const compression = job.options.get("compress");
      return sendsDifference(compression)
        ? copied
        : [
            ...copied,
            `!! That job compresses with ${compression}, so most of each archive is sent every time. With gzip, far less is (tailmox help backups).`,
          ];
    }),
  ];
}

/** The guests' sizes change between the plan of `setup` and the stage that applies it. */
function estimateOf(code: Note["code"], about: string, own: readonly Sized[]) {
  return {
    code,
    subjects: own.map(({ guest }) => `${guest.id} ${about}`),
    bytes: own.map(({ bytes }) => bytes),
  };
}

function sum(some: readonly Sized[]): number {
  return some.reduce((total, { bytes }) => total + bytes, 0);
}

async function trafficOf(cluster: Cluster, settings: Settings, own: readonly Sized[]): Promise<Note[]> {
  if (!own[0]) return [];
  const { from, to } = own[0].copy;
  const link = expectedRate(from, to, await readUplinks(cluster.here)) ?? ASSUMED_MBIT;
  const mbit = Math.min(link, (await ownRate(cluster, settings, from, to)) ?? link);
  const first = `The first copies from ${from} to ${to} send up to ${size(sum(own))}, which takes ${longTime(sendingMs(sum(own), mbit))} at ${formatRate(mbit)}.`;
  const later =
    "For a quiet guest, later ones send a twentieth to a quarter of its archive. Replicas go first.";
  return [
    { ...estimateOf("backup-traffic", `${from} ${to}`, own), lines: [`${first} ${later}`], brief: [first] },
  ];
}

/** An archive is replaced only by a complete one, and the mode "suspend" also needs room for a copy of the files. */
export async function spaceOn(
  cluster: Cluster,
  name: string,
  sized: readonly Sized[],
): Promise<Omit<CopiesPreview, "startable"> & { readonly fits: boolean }> {
  const own = sized.filter(
    ({ copy }) => copy.to === name || (copy.from === name && copy.storage === COPIES_STORAGE),
  );
  if (own.length === 0) return { losses: [], volumeSteps: [], fits: true };
  const peakOf = ({ copy, plan, bytes }: Sized) =>
    copy.from === name && plan.step === "back-up" && plan.mode === "suspend" ? 2 * bytes : bytes;
  const needBytes = sum(own) + Math.max(...own.map(peakOf));
  const need = `The archives take up to ${size(needBytes)} on ${name}`;
  const node = await onlineNode(cluster, name);
  if (!node)
    return {
      losses: [`!! ${need}, which does not answer, so its room is not known.`],
      volumeSteps: [],
      fits: false,
    };
  const room = await readRoom(cluster, node);
  const isUnmounted = await lacksArchiveVolume(node);
  const present = (isUnmounted ? [] : await listArchives(node, ARCHIVES_PATH)).filter((one) =>
    own.some(({ guest }) => guest.id === one.guest),
  );
  const nowBytes = isUnmounted ? 0 : Math.max(0, leastOf(room) + totalBytes(present));
  const around = await readRoom(cluster, node, dirname(COPIES_PATH));
  const volume = await planArchiveVolume(node, room.source !== around.source);
  const isBetter =
    volume && (volume.isUnfinished || (needBytes > nowBytes && !room.pool && volume.roomBytes > nowBytes));
  const roomBytes = isBetter ? volume.roomBytes : nowBytes;
  const line = `${need}, which has room for ${size(roomBytes)}.`;
  const warning = `!! The archives may not all fit on ${name}, unless they compress well. A guest that does not fit is left out, with an alert.`;
  const note = { ...estimateOf("backup-room", name, own), lines: [line] };
  return {
    losses: needBytes > roomBytes ? [note, warning] : [{ ...note, brief: [] }],
    volumeSteps: isBetter ? [volume.step] : [],
    fits: needBytes <= roomBytes,
  };
}

function omittedLines(sized: readonly Sized[]): string[] {
  const omitted = ({ guest }: Sized) => {
    const saved = savedDisks(guest).map(({ slot }) => slot);
    return disksOf(guest).flatMap(({ slot, role }) =>
      (role === "drive" || role === "mount") && !saved.includes(slot) ? slot : [],
    );
  };
  const partial = sized.filter((one) => omitted(one).length > 0);
  return [...Map.groupBy(partial, (one) => listed(omitted(one)))].map(
    ([slots, own]) =>
      `!! The backup of ${own.length === 1 ? own[0]?.guest.title : named(own)} lacks ${slots}.`,
  );
}
