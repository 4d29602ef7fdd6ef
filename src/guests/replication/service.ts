import { messageOf, reasonOf, UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Host } from "../../host/host.ts";
import { reach, readClusterConfig } from "../../pve/nodes.ts";
import { type InitialSync, isWithin } from "../../pve/state/initial-syncs.ts";
import { endReceiver } from "../../pve/zfs/zfs.ts";
import { writtenSince } from "./compare.ts";
import { type CopyFacts, type Disk, readReplicaFacts } from "./facts.ts";
import { createJob, handOver, hasBases, nameBase, pauseJob } from "./hand-over.ts";
import { readQueue, removeQueue, union, writeQueue } from "./queue.ts";
import {
  assertCapacity,
  assertOnlyCopies,
  assertStaysEncrypted,
  missingTemplates,
  snapshotNeeds,
} from "./refusals.ts";
import { send } from "./send.ts";
import {
  dropPart,
  dropSnapshots,
  ownPrefix,
  ownSnapshots,
  rewind,
  streamsOf,
  takeSnapshot,
} from "./snapshots.ts";

type Save = () => Promise<void>;

/**
 * Works through this host's queue, one stream at a time, and removes its own unit at the end. It may be killed at any
 * moment: what comes next is always read from ZFS and /etc/pve.
 */
export async function serve(here: Host): Promise<void> {
  const copies = await readQueue(here);
  let saving = Promise.resolve();
  const save: Save = () => {
    const write = () => writeQueue(here, copies);
    saving = saving.then(write, write);
    return saving;
  };
  const stopHeartbeat = clock.every(5_000, () =>
    save().catch((error: unknown) => console.error(messageOf(error))),
  );
  try {
    while (copies.length > 0) {
      if (await advanceFirst(here, copies, save)) continue;
      // The longer something has lasted, the less often it is tried.
      const newestMs = Math.max(...copies.map(({ trouble }) => trouble?.sinceMs ?? 0));
      await clock.sleep(Math.min(60_000, 1_000 + (clock.now() - newestMs) / 5));
    }
  } finally {
    stopHeartbeat();
  }
  await save();
  await removeQueue(here);
}

/** Does the next thing for the first copy that can go on. Gives whether there was one. */
async function advanceFirst(here: Host, copies: InitialSync[], save: Save): Promise<boolean> {
  const unreached = new Set<string>();
  for (const copy of copies) {
    if (unreached.has(copy.target)) continue;
    try {
      const outcome = await advance(here, copy, save);
      if (outcome === "ended") copies.splice(copies.indexOf(copy), 1);
      // Also outside its hours: nobody looks then whether it still holds.
      copy.trouble = undefined;
      if (outcome !== "waits") return true;
    } catch (error) {
      if (error instanceof UserError && error.code === "E_MEMBER_UNREACHED") unreached.add(copy.target);
      noteTrouble(copy, error);
    } finally {
      if (copy.stage === "sending") copy.stage = "queued";
    }
  }
  return false;
}

function noteTrouble(copy: InitialSync, error: unknown): void {
  const known = error instanceof UserError ? error : undefined;
  const what = known?.code === "E_COPY_FAILED" ? reasonOf(error) : messageOf(error);
  if (what !== copy.trouble?.what) console.error(`guest ${copy.guest}: ${reasonOf(error)}`);
  const fix = known?.code === "E_MEMBER_UNREACHED" ? undefined : (known?.fix ?? "journalctl -u tailmox-copy");
  copy.trouble = { sinceMs: copy.trouble?.sinceMs ?? clock.now(), what, fix };
}

async function advance(here: Host, copy: InitialSync, save: Save): Promise<"ended" | "waits" | undefined> {
  const cluster = await readClusterConfig(here);
  if (!cluster.members.has(copy.target)) {
    await dropSnapshots(here, copy.datasets, [ownPrefix(copy.target)]);
    console.log(
      `guest ${copy.guest}: initial sync cancelled, because ${copy.target} is no longer in the cluster`,
    );
    return "ended";
  }
  if (cluster.homes.get(copy.guest) !== here.name) throw guestIsGone(here, copy);
  if (copy.stage === "by disk" || !isWithin(copy.only, new Date(clock.now()))) return "waits";
  const target = await reach(cluster, copy.target);
  for (const dataset of copy.datasets) await endReceiver(target, dataset);
  const facts = await readReplicaFacts(cluster, copy);
  const { job } = facts;
  assertOnlyCopies(facts, copy);
  if (job && copy.stage === "handing over" && hasBases(facts)) {
    await handOver(cluster, facts, job.id, copy);
    console.log(
      `guest ${copy.guest}: initial sync to ${copy.target} complete; job ${job.id} keeps the replica up to date`,
    );
    return "ended";
  }
  copy.stage = "sending";
  if (await sendMore(facts, copy, save)) return;
  if (job) {
    await nameBase(facts, job.id);
    Object.assign(copy, { stage: "handing over", leftBytes: 0 } satisfies Partial<InitialSync>);
  } else {
    await createJob(cluster, facts);
  }
}

/** Takes one step towards a whole copy. False where none is left. */
async function sendMore(facts: CopyFacts, copy: InitialSync, save: Save): Promise<boolean> {
  const { source, target, disks, onSource } = facts;
  const [template] = missingTemplates(facts);
  if (template !== undefined) throw noTemplate(template, copy);
  await assertStaysEncrypted(facts);
  await pauseJob(facts);
  for (const disk of disks) if (await rewind(facts, disk, copy)) return true;

  const [stream, ...later] = disks.flatMap((disk) => streamsOf(facts, disk));
  const due = disks.filter(
    (disk) => ownSnapshots(facts, disk).length === 0 || (!stream && isFarAhead(facts, disk)),
  );
  // Written down before it is done: what is not written down is never cleaned up.
  copy.datasets = union(
    copy.datasets,
    disks.map(({ dataset }) => dataset),
  );
  copy.sent = union(copy.sent, stream ? [stream.guid] : []);
  await save();
  if (due.length > 0) {
    assertCapacity(source.name, onSource, snapshotNeeds(due));
    for (const disk of due) await takeSnapshot(facts, disk);
    return true;
  }
  if (stream) {
    await send(
      facts,
      stream,
      copy,
      later.reduce((sum, { bytes }) => sum + bytes, 0),
    );
    return true;
  }
  for (const { there } of disks) await dropPart(target, there);
  return false;
}

/** Proxmox's run cannot resume, so it gets only a small rest; unless the guest writes faster than the line carries. */
function isFarAhead(facts: CopyFacts, disk: Disk): boolean {
  const own = ownSnapshots(facts, disk);
  return own.length < MOST_ROUNDS && writtenSince(disk.here, own.at(-1)) > SMALL_BYTES;
}

const MOST_ROUNDS = 6;
const SMALL_BYTES = 20e6;

function guestIsGone(here: Host, { guest, target }: InitialSync): UserError {
  return new UserError("E_COPY_GUEST", `guest ${guest} is no longer on ${here.name}`, {
    likely: "it was migrated or deleted",
    fix: `tailmox replicate --remove ${guest} ${target}, which deletes the replica on ${target} unless you add --keep`,
  });
}

function noTemplate(template: string, { target }: InitialSync): UserError {
  return new UserError("E_COPY_GUEST", `its template ${template} has no replica on ${target} yet`, {
    likely: "the template's initial sync was cancelled or has stalled",
    fix: `tailmox replicate ${template} ${target}`,
  });
}
