/** Sends versions and saved data between any two nodes. A copy gets its final name only when it is complete. */

import { basename } from "node:path/posix";
import type { SpaceNeed } from "../../cluster/storages/space.ts";
import { UserError } from "../../errors.ts";
import { longTime } from "../../format.ts";
import { routinely } from "../../host/unattended.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { type Purpose, receiverLevel } from "../../space/decide.ts";
import { percentOf } from "../../space/limits.ts";
import type { TransferKind } from "../../state/records/tickets.ts";
import { removeLvs, renameLv, tagLv } from "../../storage-tools/lvm/lvm.ts";
import { transferLv } from "../../storage-tools/lvm/transfer.ts";
import type { WatchedWork } from "../../storage-tools/pipe.ts";
import { paced, watchTransfer } from "../../storage-tools/pipe.ts";
import { vmidIn } from "../../storage-tools/volume-names.ts";
import { type Grant, withAdmission } from "../admission/admission.ts";
import { basesFor, disksIn } from "./basis.ts";
import { claimsFor, makeRoomBeside } from "./claims.ts";
import { DAMAGED_TAG, identityOf, partialName, versionTags } from "./layout.ts";
import {
  bytesToSend,
  type Ends,
  type Measured,
  measureCopy,
  measureWhole,
  originOf,
  refine,
} from "./measure.ts";
import {
  lvOf,
  readStore,
  readVersionConfig,
  type Store,
  type StoredDisk,
  type StoredLv,
  type StoredVersion,
  writeVersionConfig,
} from "./store.ts";
import { hasRoom, makeRoom, poolFor } from "./thin-space.ts";

export interface SendOptions {
  /** The rate limit of the guest's job. */
  readonly limitMbit?: number | undefined;
  /** The transfer's priority on the sender's uplink. The default is "command". */
  readonly kind?: TransferKind;
  /** If this is given, a transfer that gets no slot or no space calls it, and ends as if it had been stopped. */
  readonly onQueued?: ((bytes: number, waitsFor: "slot" | "space") => void) | undefined;
  /** When the guest's next sync is due. The sending of restore points ends by then. */
  readonly nextSyncMs?: number | undefined;
  /** `leftBytes` is an upper limit, because `sentBytes` counts the compressed stream. */
  onProgress?(sentBytes: number, leftBytes: number): void;
  /** This is asked regularly, and before a copy gets its final name. A transfer that is stopped resumes with the next call. */
  mustStop?(): Promise<boolean>;
  /** Like `mustStop`, but a copy that has arrived still gets its name. */
  isOverdue?(): boolean;
  /** It decides how full the target's pool may get, and what gives way there. The default is "sync". */
  readonly purpose?: Purpose;
  /** Replaces `purpose` where that depends on how much has changed. */
  purposeFor?(changedBytes: number): Promise<Purpose>;
  /** Only this guest's volumes are listed, which is enough if the target has a version of each disk. */
  readonly onlyGuest?: string | undefined;
  /** This is told what the copies will take, before any room is made for them. */
  onMeasured?(needs: readonly SpaceNeed[]): void;
}

/** Returns false if it was stopped. Throws E_MEMBER_UNREACHED, E_COPY_*, and what `mustStop` throws. */
export async function sendVersion(
  from: PveNode,
  to: PveNode,
  version: StoredVersion,
  options: SendOptions = {},
): Promise<boolean> {
  const { onlyGuest } = options;
  const [here, there] = await Promise.all([readStore(from, onlyGuest), readStore(to, onlyGuest)]);
  const arrived = disksIn(there).flatMap(({ guid, isPartial }) => (isPartial ? [] : guid));
  const copies = version.disks
    .filter(({ guid }) => !arrived.includes(guid))
    .map((disk) => copyOf(version, disk));
  const ends = { from, to, here, there };
  try {
    return await sendCopies(ends, copies, options, () => copyConfig(from, to, version));
  } catch (error) {
    // The watch over either pool may delete the restore point that a copy was to build on. Another base serves then.
    const hasFailed = error instanceof UserError && error.code === "E_COPY_FAILED";
    if (!hasFailed || !(await hasLostBase(ends, copies).catch(() => false))) throw error;
    return sendVersion(from, to, version, options);
  }
}

/** Whether a base of these copies has disappeared since it was listed, while the volumes to copy are still there. */
async function hasLostBase({ from, to, here, there }: Ends, copies: readonly Copy[]): Promise<boolean> {
  const [source, target] = await Promise.all([
    readStore(from, here.onlyGuest),
    readStore(to, there.onlyGuest),
  ]);
  const has = ({ lvs }: Store, name: string) => lvs.some((lv) => lvOf(lv).name === name);
  const bases = copies.flatMap(({ lv }) => basesFor(lv, here, there)[0]?.base ?? []);
  const isLost = bases.some(({ onSource, onTarget }) => !has(source, onSource) || !has(target, onTarget));
  return isLost && copies.every(({ lv }) => source.volumes.has(lv.name));
}

/** Like `sendVersion`, for one disk, whose whole stream comes from a seed disk. */
export async function receiveSeed(
  from: PveNode,
  to: PveNode,
  version: StoredVersion,
  disk: StoredDisk,
  input: AsyncIterable<Uint8Array>,
): Promise<void> {
  const partial = (await readStore(to)).volumes.get(partialName(disk.lv.name));
  if (partial) await removeLvs(to, [partial]);
  const [here, there] = await Promise.all([readStore(from), readStore(to)]);
  await sendCopies(
    { from, to, here, there },
    [{ ...copyOf(version, disk), input }],
    { purpose: "replica" },
    () => copyConfig(from, to, version),
  );
}

/** Like `sendVersion`, for any read-only volume. The copy is no version. Nothing is sent if the target has that name. */
export async function sendVolume(
  from: PveNode,
  to: PveNode,
  name: string,
  nameOnTarget: string,
  options: SendOptions = {},
): Promise<boolean> {
  const [here, there] = await Promise.all([readStore(from), readStore(to)]);
  if (there.volumes.has(nameOnTarget)) return true;
  const lv = here.lvs.find((one) => one.name === name);
  if (!lv)
    throw new UserError("E_COPY_FAILED", `${basename(name)} no longer exists on ${from.name}`, {
      likely: "it has been deleted or renamed",
      fix: "run the same command again",
    });
  const disk = disksIn(here).find((one) => one.lv === lv);
  // The identity includes the name, because saved data that was made live and then saved again may have changed. It
  // then has the same UUID, but another name.
  const identity = disk ? identityOf(disk) : `tmx.copy.id=${lv.uuid}:${basename(name)}`;
  if (!lv.tags.includes(identity)) await tagLv(from, lvOf(lv), { add: [identity] });
  const tags = disk ? [] : lv.tags.filter((tag) => !tag.startsWith("tmx.copy."));
  return sendCopies({ from, to, here, there }, [{ lv, identity, tags, name: nameOnTarget }], options);
}

interface Copy {
  readonly lv: StoredLv;
  readonly identity: string;
  readonly name: string;
  readonly tags: readonly string[];
  readonly input?: AsyncIterable<Uint8Array>;
}

function copyOf(version: StoredVersion, disk: StoredDisk): Copy {
  const { lv, index, slot } = disk;
  return { lv, identity: identityOf(disk), name: lv.name, tags: versionTags(version, index, slot) };
}

async function copyConfig(from: PveNode, to: PveNode, version: StoredVersion): Promise<void> {
  const text = await readVersionConfig(from, version);
  if (text !== undefined) await writeVersionConfig(to, version, text);
}

/** Finds out what the copies take, and for which purpose. */
async function measure(ends: Ends, wanted: readonly Copy[], options: SendOptions) {
  const { from, to, there } = ends;
  let copies: (Copy & Measured)[] = [];
  for (const copy of wanted)
    copies.push(copy.input ? await measureWhole(from, copy) : await measureCopy(ends, copy));
  const needsOf = () => copies.map((one) => ({ dataset: one.name, bytes: bytesToSend(one) }));
  const guest = vmidIn(wanted[0]?.name ?? "");
  const given = options.purpose ?? "sync";
  // The first estimate is the whole disk if the base is lost, and must not make a sync wait as an unusual change. So
  // the data is measured exactly unless the estimate fits even under the stricter limit for such a change.
  const fits = await hasRoom(to, there, needsOf(), { purpose: options.purposeFor ? "unusual sync" : given });
  // Measuring exactly reads the data once more, which a restore point is not worth.
  if (!fits && given !== "old point" && given !== "new point") {
    const rough = copies;
    copies = [];
    for (const copy of rough) copies.push(await refine(ends, copy));
  }
  const changedBytes = copies.reduce((sum, one) => sum + one.changedBytes, 0);
  const purpose = (await options.purposeFor?.(changedBytes)) ?? given;
  options.onMeasured?.(needsOf());
  const spared = copies.flatMap((one) => {
    const name = originOf(one);
    return name === undefined ? [] : { vg: there.placeOf(one.name).vg, name };
  });
  return { copies, needs: needsOf(), claim: { purpose, guest, spared } };
}

type Plan = Awaited<ReturnType<typeof measure>>;

/** Gets the copies a slot, a share of the rate and room, so that nothing is sent that cannot stay. */
async function sendCopies(
  ends: Ends,
  wanted: readonly Copy[],
  options: SendOptions,
  beforeLast?: () => Promise<void>,
): Promise<boolean> {
  const { from, to, there } = ends;
  const { limitMbit, kind = "command", onQueued } = options;
  const why = `a copy from ${from.name} needs room`;
  const plan = await routinely(why, () => measure(ends, wanted, options));
  const { copies, needs, claim } = plan;
  if (copies.length === 0) return true;
  const leftBytes = needs.reduce((sum, { bytes }) => sum + bytes, 0);
  const claims = claimsFor(
    there,
    copies.map((one) => ({ dataset: one.name, bytes: one.changedBytes })),
  );
  const sender = copies.some(({ input }) => input) ? undefined : from;
  const request = { from: sender, to, guest: claim.guest ?? "", kind, leftBytes, ownMbit: limitMbit, claims };
  /** Deletes restore points on the target if the copies need their room. Returns what the transfer has to wait for. */
  const prepareTarget = async ({ hasSlot, claimed }: Grant) => {
    if (!hasSlot && onQueued) return "slot";
    // Copies that are too small to claim space do not heed the claims of other transfers either.
    if (claims.length === 0) {
      if (!(await hasRoom(to, there, needs, claim))) await makeRoom(to, needs, claim);
      return undefined;
    }
    const hasMadeRoom = await makeRoomBeside(to, needs, claim, claimed);
    if (hasMadeRoom) return undefined;
    if (onQueued) return "space";
    // A command does not wait, and takes the room that other transfers have claimed. That cannot fill the pool, because
    // each receiver stops at its own fill limit, and the limit of a sync is not higher than that of a command.
    await makeRoom(to, needs, claim);
    return undefined;
  };
  return withAdmission(request, async (grant) => {
    const waitsFor = await routinely(why, () => prepareTarget(grant));
    if (!waitsFor) return sendAdmitted(ends, plan, grant, options, beforeLast);
    onQueued?.(leftBytes, waitsFor);
    return false;
  });
}

async function sendAdmitted(
  ends: Ends,
  { copies, needs, claim: { purpose } }: Plan,
  { pace }: Grant,
  { onProgress, mustStop, isOverdue }: SendOptions,
  beforeLast?: () => Promise<void>,
): Promise<boolean> {
  const { from, to, there } = ends;
  let sentBytes = 0;
  for (const [index, copy] of copies.entries()) {
    let leftBytes = needs.slice(index).reduce((sum, { bytes }) => sum + bytes, 0);
    const onBytes = (bytes: number) => {
      sentBytes += bytes;
      leftBytes = Math.max(0, leftBytes - bytes);
      onProgress?.(sentBytes, leftBytes);
    };
    const isDone = await routinely(`a copy from ${from.name} counts only once it is complete`, async () => {
      const isSent = await untilStopped(
        async () => isOverdue?.() || ((await mustStop?.()) ?? false),
        STALL_MS + copy.lv.sizeBytes / CLEARED_BYTES_PER_MS,
        (signal, onLife) =>
          transfer(ends, copy, purpose, signal, (stream) => pace(paced(stream, undefined, onLife), onBytes)),
      );
      if (!isSent || (await mustStop?.())) return false;
      if (copy === copies.at(-1)) await beforeLast?.();
      const { vg, lv } = there.placeOf(copy.name);
      await renameLv(to, { vg, name: there.lvNameOf(partialName(copy.name)) }, lv);
      return true;
    });
    if (!isDone) return false;
  }
  return true;
}

async function transfer(
  { from, to, there }: Ends,
  { lv, identity, name: final, abandoned, ...rest }: Copy & Measured,
  purpose: Purpose,
  signal: AbortSignal,
  through: (stream: AsyncIterable<Uint8Array>) => AsyncIterable<Uint8Array>,
): Promise<void> {
  const { vg, pool } = there.placeOf(final);
  const name = there.lvNameOf(partialName(final));
  const earlier = there.volumes.get(partialName(final));
  // A damaged partial copy is deleted, because a transfer that resumes does not check the data before its checkpoint.
  if (earlier?.tags.includes(DAMAGED_TAG)) await removeLvs(to, [earlier]);
  if (abandoned && !earlier) await renameLv(to, abandoned, name);
  const source = { ...lvOf(lv), identity };
  const limitPercent = percentOf(receiverLevel(purpose), poolFor(there, final)?.sizeBytes);
  try {
    await transferLv({
      ...rest,
      from,
      to,
      source,
      pool: { vg, name: pool },
      name,
      onlyGuest: there.onlyGuest,
      limitPercent,
      signal,
      through,
    });
  } catch (error) {
    // A partial copy that has not fitted is deleted. That may fail, for example because it was never created, and
    // service/watch.ts deletes any that is left before the pool fills.
    if (error instanceof UserError && error.code === "E_COPY_ROOM")
      await removeLvs(to, [{ vg, name }]).catch(() => undefined);
    throw error;
  }
}

const CHECK_MS = 10_000;
/** A sender that finds no changes still sends a sign of life several times a minute. */
const STALL_MS = 30 * 60_000;
/**
 * A receiver accepts no data while it reads back a range that it has cleared, which may be most of the volume. The time
 * after which a transfer counts as stalled allows for reading the volume at this speed.
 */
const CLEARED_BYTES_PER_MS = 200e3;

/** Returns false if `mustStop` has ended the work. */
export function untilStopped(
  mustStop: SendOptions["mustStop"],
  stallMs: number,
  work: WatchedWork,
): Promise<boolean> {
  return watchTransfer({ checkMs: CHECK_MS, mustStop, stallMs, stalled: () => stalled(stallMs) }, work);
}

function stalled(ms: number): UserError {
  return new UserError("E_COPY_FAILED", `a transfer has made no progress for ${longTime(ms)}`, {
    likely: "a thin pool or its disk is not responding",
    fix: "on both nodes: lvs; journalctl -k -n 30",
  });
}
