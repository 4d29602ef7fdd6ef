/**
 * One pass over a directory. It may be killed at any moment, because only its last step makes a version.
 *
 * rsync reports success for a file that was written while it read that. So the directory is listed before and after each
 * transfer, and what has changed meanwhile is sent again. A version is complete only if the two listings of its last
 * transfer are equal, and then has the directory as it was at one instant.
 */

import type { Cluster } from "../cluster/cluster.ts";
import { counted, listed } from "../format.ts";
import { clock } from "../host/clock.ts";
import { routinely } from "../host/unattended.ts";
import { holdStill } from "../pve/guests/quiesce.ts";
import { UNUSUAL_SHARE } from "../space/churn.ts";
import { roomBefore } from "../space/limits.ts";
import { acceptsLoss, type MirrorObstacle } from "../state/records/mirrors.ts";
import { readSettings } from "../state/settings/settings.ts";
import { withAdmission } from "../storage/admission/admission.ts";
import { ownRate } from "../storage/admission/link.ts";
import { mountVolume, unmountVolume } from "../storage/mirrors/volumes.ts";
import { filesPathOf, type MirrorVersion, versionName, versionsOf } from "../storage-tools/mirror-names.ts";
import {
  assertArrived,
  copyTree,
  linkFiles,
  listTree,
  type TreeCopy,
} from "../storage-tools/rsync/directories.ts";
import {
  bytesOf,
  changedSince,
  directoriesWith,
  type Entries,
  filesIn,
  findMoves,
  type Listing,
  missingIn,
  shown,
} from "../storage-tools/rsync/listing.ts";
import { deleteClone, sortUnused, type UnusedClones, unmapClone } from "./clones.ts";
import { choosePool, claimRoom, noRoom, purposeOf, readSpaces } from "./space.ts";
import { filesOf, isUnmounted, readBase, readStore, type Store, writeBase } from "./store.ts";
import { updateMirror, type Wanted } from "./wanted.ts";

/** Why a pass has not given a complete version, apart from the errors that it throws. */
export type Setback = Pick<MirrorObstacle, "code" | "reason">;

/** Fewer files come and go in any directory, such as the inbox of a scanner. */
const MANY_FILES = 20;
const MANY_BYTES = 100e6;
const DAY_MS = 86_400_000;

/** `first` is the directory as it has just been listed. Throws E_COPY_ROOM, E_COPY_FAILED or E_MEMBER_UNREACHED. */
export async function makePass(
  cluster: Cluster,
  mirror: Wanted,
  first: { readonly listing: Listing; readonly atMs: number },
  given: Store,
  mustStop: () => Promise<boolean>,
): Promise<"done" | "paused" | Setback> {
  const { id, node, path, last } = mirror;
  const { listing, atMs } = first;
  const newest = versionsOf(id, given.volumes).at(-1);
  // The next failover must not find the clone of an earlier one under the name that it gives its own.
  const isCloned = given.volumes.some(
    (one) => one.id === id && one.use === "live" && one.version?.name === newest?.name,
  );
  if (last && last.version === newest?.name && last.digest === listing.digest && !isCloned) {
    await updateMirror(cluster, mirror, () => ({ last: { ...last, checkedMs: atMs } }));
    await tidyClones(cluster, mirror, given, await sortUnused(cluster, given, mirror));
    return "done";
  }
  const [nested] = listing.below;
  if (nested !== undefined && mirror.sources.some(({ isRecursive }) => isRecursive))
    return { code: "unsuitable", reason: `the guest also sees ${nested}, which is another file system` };

  const store = await withVolume(cluster, mirror, listing, given);
  const [target, volume] = [store.node, store.get({ id })];
  await mountVolume(target, volume, newest ? "mount" : "format");
  try {
    const [base, present] = await Promise.all([readBase(target, volume), listTree(filesOf(target, volume))]);
    const refusal = acceptsLoss(mirror)
      ? undefined
      : (whyUnmounted(base.origin?.mount, listing) ?? whyEmptied(base.entries, listing));
    if (refusal) return refusal;
    const unused = await sortUnused(cluster, store, mirror);
    const basis = unused.returned.at(-1);
    const sent = await send(cluster, mirror, store, {
      first,
      present: present.entries,
      mustStop,
      basis: basis && filesPathOf(basis),
    });
    if (!sent) return "paused";
    if (sent.busy.length === 0) await assertArrived(filesOf(target, volume), sent.listing.entries);
    const lost = lostShare(base.entries, sent.listing.entries);
    const hasShrunk = lost.share >= 0.5 && lost.count >= MANY_FILES && !acceptsLoss(mirror);
    // This comes first, because a pass that continues this one compares with the new base, and finds nothing lost.
    if (lost.share >= UNUSUAL_SHARE || hasShrunk)
      await updateMirror(cluster, mirror, () => ({
        unusualAfter: newest?.serial,
        ...(hasShrunk && { shrunkMs: sent.atMs }),
      }));
    await writeBase(target, volume, { node, path, mount: listing.mount });
    await unmountVolume(target, volume);
    const version = nextVersion(
      versionsOf(id, store.volumes),
      sent.atMs,
      sent.busy.length > 0,
      lost.share >= UNUSUAL_SHARE || (newest !== undefined && mirror.unusualAfter === newest.serial),
    );
    await volume.derive({ id, version });
    const { digest, mount } = sent.listing;
    await updateMirror(cluster, mirror, () => ({
      ...(!version.isTorn && { last: { version: version.name, digest, mount, checkedMs: sent.atMs } }),
      unusualAfter: undefined,
    }));
    if (version.isTorn) return { code: "busy", reason: `${namesOf(sent.busy)} changed during every attempt` };
    await tidyClones(cluster, mirror, store, unused);
    return "done";
  } finally {
    // The next pass uses a volume that has stayed mounted.
    await unmountVolume(target, volume).catch(() => undefined);
  }
}

/** Call this only while the newest version matches the directory. */
async function tidyClones(cluster: Cluster, mirror: Wanted, { node }: Store, unused: UnusedClones) {
  for (const clone of unused.returned)
    await routinely("its files are at home again, and in a newer version", () => deleteClone(node, clone));
  for (const clone of unused.saved) await unmapClone(node, clone);
  const saved = unused.saved.length > 0 ? unused.saved.map(filesPathOf) : undefined;
  if (!Bun.deepEquals(saved, mirror.saved)) await updateMirror(cluster, mirror, () => ({ saved }));
}

/** Gives a new mirror its place, if all of it fits. */
async function withVolume(
  cluster: Cluster,
  mirror: Wanted,
  { entries }: Listing,
  store: Store,
): Promise<Store> {
  const { id } = mirror;
  const present = store.find({ id });
  if (present) {
    await updateMirror(cluster, mirror, () => ({ pool: present.pool }));
    return store;
  }
  const [newest] = versionsOf(id, store.volumes).slice(-1);
  // A pool that is not imported may still have the mirror, and versions without their volume are still worth keeping.
  if (mirror.pool !== undefined && !store.pools.some(({ name }) => name === mirror.pool)) store.get({ id });
  if (newest) {
    await store.get({ id, version: newest }).derive({ id });
    return readStore(cluster, store.node);
  }
  const chosen = await choosePool(cluster, store);
  const pool = store.pools.find(({ name }) => name === chosen?.pool);
  if (!chosen || !pool) throw noRoom(store);
  const bytes = bytesOf(entries) + chosen.reservedBytes;
  await claimRoom(cluster, store, id, { pool: pool.name, purpose: "automatic replica", bytes });
  await pool.create(id, chosen.space.totalBytes);
  await updateMirror(cluster, mirror, () => ({ pool: pool.name }));
  return readStore(cluster, store.node);
}

/** `mount` is the mount point of the directory's file system at an earlier time. */
export function whyUnmounted(mount: string | undefined, now: Listing): Setback | undefined {
  if (mount === undefined || !isUnmounted(mount, now.mount)) return undefined;
  return { code: "unmounted", reason: `nothing is mounted on ${mount}` };
}

function whyEmptied(before: Entries, now: Listing): Setback | undefined {
  const files = filesIn(before);
  const isMuch = files.length >= MANY_FILES || bytesOf(files) >= MANY_BYTES;
  if (!isMuch || filesIn(now.entries).length > 0) return undefined;
  return { code: "emptied", reason: `it is empty, but had ${counted(files.length, "file")}` };
}

/** The files that have been deleted or rewritten. One that has only moved is not lost. */
function lostShare(before: Entries, now: Entries): { readonly count: number; readonly share: number } {
  const kept = new Set(filesIn(now).map(([, { bytes, modified }]) => `${bytes} ${modified}`));
  const files = filesIn(before);
  const count = files.filter(([, { bytes, modified }]) => !kept.has(`${bytes} ${modified}`)).length;
  return { count, share: count >= Math.min(MANY_FILES, files.length) ? count / (files.length || 1) : 0 };
}

function nextVersion(
  all: readonly MirrorVersion[],
  atMs: number,
  isTorn: boolean,
  hasLostMuch: boolean,
): MirrorVersion {
  // A directory that changes much all the time keeps one version a day for that reason, and not each one.
  const isUnusual = hasLostMuch && !all.some((one) => one.isUnusual && Math.abs(atMs - one.timeMs) < DAY_MS);
  const fields = { serial: (all.at(-1)?.serial ?? 0) + 1, timeMs: atMs, isTorn, isUnusual };
  return { ...fields, name: versionName(fields) };
}

function namesOf(paths: readonly string[]): string {
  return listed([
    ...paths.slice(0, 3).map((path) => JSON.stringify(shown(path) || ".")),
    ...(paths.length > 3 ? ["others"] : []),
  ]);
}

interface Sending {
  readonly first: { readonly listing: Listing; readonly atMs: number };
  /** What the target's volume has. */
  readonly present: Entries;
  readonly basis: string | undefined;
  mustStop(): Promise<boolean>;
}

/** The state that the target has got. `busy` has the files that changed during the last transfer. */
interface Sent {
  readonly listing: Listing;
  readonly atMs: number;
  readonly busy: readonly string[];
}

/** The transfers that follow the first one while the guests run, and the longest that the guests stand still for another. */
const REPEATS = 3;
const STILL_MS = { least: 10_000, most: 30_000 };

/** Returns undefined if `mustStop` has ended it. */
async function send(
  cluster: Cluster,
  mirror: Wanted,
  store: Store,
  sending: Sending,
): Promise<Sent | undefined> {
  const { first, present, basis } = sending;
  const { id, guests } = mirror;
  const { pool } = store.get({ id });
  const [from, to] = [{ host: cluster.here, path: mirror.path }, filesOf(store.node, { id })];
  const moves = findMoves(present, first.listing.entries);
  const moved = new Set(moves.map(([, path]) => path));
  const leftBytes = bytesOf(missingIn(present, first.listing.entries).filter(([path]) => !moved.has(path)));
  const space = (await readSpaces(store)).get(pool);
  if (!space) throw noRoom(store);
  const purpose = purposeOf(bytesOf(first.listing.entries), space, false);
  await claimRoom(cluster, store, id, { pool, purpose, bytes: leftBytes });
  const mustStop = async () => {
    const now = (await readSpaces(store)).get(pool);
    if (!now || roomBefore(now, "sync") < 0) throw noRoom(store);
    return sending.mustStop();
  };
  const ownMbit = await ownRate(cluster, await readSettings(cluster.here), mirror.node, mirror.target);
  const request = {
    from: from.host,
    to: to.host,
    guest: guests[0]?.id ?? "",
    volume: id,
    leftBytes,
    ownMbit,
  };
  return withAdmission({ ...request, kind: "backup" }, async ({ pace }) => {
    const copy = (extent: Partial<TreeCopy>) => copyTree({ from, to, pace, mustStop, ...extent });
    if (moves.length > 0) await linkFiles(to, moves);
    if (!(await copy({ verified: [...moved] })) || !(await copy({ basis }))) return undefined;
    return settle(cluster, mirror, first, (directories) => copy({ directories }));
  });
}

/** Sends again what has changed since `first`, which the target has, until nothing changes during a transfer. */
async function settle(
  cluster: Cluster,
  { path, guests }: Wanted,
  first: Sending["first"],
  copy: (directories: readonly string[]) => Promise<boolean>,
): Promise<Sent | undefined> {
  const look = async () => ({ atMs: clock.now(), listing: await listTree({ host: cluster.here, path }) });
  let [sent, now] = [first, await look()];
  const changes = () => changedSince(sent.listing.entries, now.listing.entries);
  const repeat = async () => {
    const isComplete = await copy(directoriesWith(changes()));
    [sent, now] = [now, await look()];
    return isComplete;
  };
  for (let count = 0; count < REPEATS && changes().length > 0; count++) {
    const beganMs = clock.monotonic();
    if (!(await repeat())) return undefined;
    // With the guests standing still, one more listing is needed.
    const expectedMs = 2 * (clock.monotonic() - beganMs);
    if (changes().length === 0 || expectedMs > STILL_MS.most) continue;
    const limitMs = Math.min(STILL_MS.most, STILL_MS.least + expectedMs);
    const isComplete = await holdStill(cluster.here, guests, limitMs, async () => {
      now = await look();
      return repeat();
    });
    if (!isComplete) return undefined;
    break;
  }
  const busy = changes();
  const files = filesIn(new Map(busy));
  return { ...sent, busy: (files.length > 0 ? files : busy).map(([name]) => name) };
}
