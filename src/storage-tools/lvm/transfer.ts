/**
 * Copies a sealed volume, which is one that is read-only and inactive, to another pool. The unfinished copy records in
 * its tags what it is a copy of (OF), what it builds on (ON), and up to which byte it is safely on the disk (AT).
 * Calling `transferLv` again therefore resumes from any interruption.
 */

import { UserError } from "../../errors.ts";
import type { Argv, Host, Writer } from "../../host/host.ts";
import type { RunResult } from "../../host/run.ts";
import { feed, outputOf } from "../pipe.ts";
import { findLv, type Lv, type LvName, listThin, lvPath, type ThinListing } from "./list.ts";
import { createLv, growLv, removeLvs, sealLv, setLvActive, snapshotLvs, tagLv } from "./lvm.ts";
import { THIN_BLOCKS, thinFailure } from "./programs.ts";

interface Transfer {
  readonly from: Host;
  readonly to: Host;
  /** A sealed volume. `identity` is the tag that identifies its contents on every node. */
  readonly source: LvName & { readonly identity: string };
  readonly pool: LvName;
  /** The VMID after which all volumes of this transfer are named, if that is known. */
  readonly onlyGuest?: string | undefined;
  /** The provisional name of the copy. An earlier copy with this name is resumed, reused or replaced. */
  readonly name: string;
  /** The copy has these tags from the start. */
  readonly tags?: readonly string[];
  /** The names of two sealed volumes with equal contents. Both must have the tag `identity`. */
  readonly base?:
    | { readonly onSource: string; readonly onTarget: string; readonly identity: string }
    | undefined;
  /** Without a base, only what differs from this volume of the target is sent. Both are read in full for that. */
  readonly similar?: string | undefined;
  /** The transfer fails with E_COPY_ROOM rather than fill the pool's data or metadata beyond this. */
  readonly limitPercent: number;
  /** The compressed stream passes through this, which is the place for `paced`. */
  readonly through?: (stream: AsyncIterable<Uint8Array>) => AsyncIterable<Uint8Array>;
  /** A stored result of `wholeStream`, which is used instead of the source. There must be no base and no earlier copy. */
  readonly input?: AsyncIterable<Uint8Array>;
  readonly signal?: AbortSignal | undefined;
}

const PROGRESS = "tmx.copy.";
const [OF, ON, AT] = [`${PROGRESS}of=`, `${PROGRESS}on=`, `${PROGRESS}at=`];
/**
 * The tag ON has the identity of a base, or one of these. With EMPTY all data is sent, and with UNKNOWN the two nodes
 * compare checksums to find what differs.
 */
const [EMPTY, UNKNOWN] = ["empty", "unknown"];

/** Leaves a complete and sealed copy, which the caller renames. After a failure the unfinished copy stays. */
export async function transferLv(transfer: Transfer): Promise<void> {
  const { from, to, source, pool, name, onlyGuest } = transfer;
  const [here, there] = await Promise.all([listThin(from, onlyGuest), listThin(to, onlyGuest)]);
  const lv = identified(from, here, source, source.identity);
  const copy = { vg: pool.vg, name };
  const earlier = findLv(there.lvs, copy);
  if (earlier?.isReadOnly && tagValue(earlier, OF) === source.identity) return;
  const start = chooseStart(transfer, lv, here, there);
  const { on, offset } = await prepareCopy(transfer, lv, start, there);
  await stream(transfer, on, offset);
  await sealLv(to, { ...copy, isReadOnly: false });
}

function identified(host: Host, { lvs }: ThinListing, name: LvName, identity: string): Lv {
  const lv = findLv(lvs, name);
  if (lv?.isReadOnly && lv.tags.includes(identity)) return lv;
  throw new UserError("E_COPY_FAILED", `${lvPath(name)} on ${host.name} is not the expected snapshot`, {
    likely: lv ? "it has been replaced or made writable" : "it has been removed",
    fix: "tailmox doctor",
  });
}

function tagValue({ tags }: Lv, prefix: string): string | undefined {
  return tags.find((tag) => tag.startsWith(prefix))?.slice(prefix.length);
}

interface Start {
  readonly on: string;
  readonly origin?: Lv;
}

function chooseStart(
  { from, to, pool, base, similar }: Transfer,
  lv: Lv,
  here: ThinListing,
  there: ThinListing,
): Start {
  const old = base && identified(from, here, { vg: lv.vg, name: base.onSource }, base.identity);
  const origin = base
    ? identified(to, there, { vg: pool.vg, name: base.onTarget }, base.identity)
    : findLv(there.lvs, { vg: pool.vg, name: similar ?? "" });
  // A larger volume cannot be the origin, because shrinking it would keep the data beyond its new end
  // (docs/dev/facts/lvm-thin.md#silently-wrong-copies).
  if (origin?.pool !== pool.name || origin.sizeBytes > lv.sizeBytes) return { on: EMPTY };
  const hasDelta = base && old?.pool === lv.pool && old.sizeBytes === origin.sizeBytes;
  return { on: hasDelta ? base.identity : UNKNOWN, origin };
}

/**
 * Creates the writable copy, or reuses an unfinished one. Returns what it builds on, and the byte at which to continue.
 */
async function prepareCopy(transfer: Transfer, { sizeBytes }: Lv, start: Start, there: ThinListing) {
  const { to, source, pool, name } = transfer;
  const copy = { vg: pool.vg, name };
  const earlier = findLv(there.lvs, copy);
  // A source that is itself a copy still has the tags of its own transfer.
  const given = (transfer.tags ?? []).filter((tag) => !tag.startsWith(PROGRESS));
  const tagsFor = (on: string) => [...given, OF + source.identity, ON + on];
  if (earlier && tagValue(earlier, OF) === undefined)
    throw new UserError("E_COPY_FAILED", `${lvPath(copy)} already exists on ${to.name}`, {
      likely: "it is not an unfinished copy, so tailmox does not overwrite it",
      fix: `on ${to.name}, give it another name with lvrename`,
    });
  if (earlier && !earlier.isReadOnly && earlier.pool === pool.name && earlier.sizeBytes === sizeBytes) {
    const isSame = tagValue(earlier, OF) === source.identity;
    const offset = isSame ? Number(tagValue(earlier, AT) ?? 0) : 0;
    // Only a pool that zeroes new chunks can simply resume. In any other, a power failure can leave other volumes' old
    // data in the chunks after the checkpoint, so the rest is compared by checksums.
    if (isSame && tagValue(earlier, ON) === start.on && findLv(there.pools, pool)?.isZeroing)
      return { on: start.on, offset };
    if (isSame || start.on === EMPTY || start.on === UNKNOWN) {
      // Deactivating the copy fails while an earlier receiver still writes to it, so two receivers never share it.
      await setLvActive(to, copy, false);
      await tagLv(to, copy, { remove: earlier.tags, add: [...tagsFor(UNKNOWN), AT + offset] });
      return { on: UNKNOWN, offset };
    }
  }
  if (earlier) await removeLvs(to, [earlier]);
  const { on, origin } = start;
  const fresh = { name, tags: tagsFor(on), as: "scratch" } as const;
  if (origin) await snapshotLvs(to, [{ ...fresh, origin }]);
  else await createLv(to, pool, { ...fresh, sizeBytes });
  if (origin && origin.sizeBytes < sizeBytes) await growLv(to, copy, sizeBytes);
  return { on, offset: 0 };
}

function stream(transfer: Transfer, on: string, offset: number): Promise<void> {
  const { from, to, source, pool, name, base, limitPercent, signal, through = (bytes) => bytes } = transfer;
  const [copy, at] = [lvPath({ vg: pool.vg, name }), String(offset)];
  const old = on === base?.identity ? [lvPath({ vg: source.vg, name: base.onSource })] : [];
  const what = `copy ${lvPath(source)} of ${from.name} to ${copy}`;
  return to.change({ what, undo: `lvremove ${copy}` }, (writer) => {
    const sums = on === UNKNOWN ? outputOf(end(to, writer, ["sums", copy, at], signal)) : undefined;
    const sent = outputOf(
      end(from, writer, ["send", lvPath(source), source.identity, at, on, ...old], signal),
      sums,
    );
    return feed(
      end(to, writer, ["receive", copy, String(limitPercent)], signal),
      through(transfer.input ?? sent),
    );
  });
}

/** The stream of an initial sync, for a seed disk. */
export function wholeStream(
  host: Host,
  writer: Writer,
  source: Transfer["source"],
): AsyncIterable<Uint8Array> {
  return outputOf(end(host, writer, ["send", lvPath(source), source.identity, "0", EMPTY], undefined));
}

function end(host: Host, access: Writer, args: Argv, signal: AbortSignal | undefined) {
  const argv: Argv = [...THIN_BLOCKS, ...args];
  const what = `${args[0] === "receive" ? "writing" : "reading"} ${args[1]}`;
  const failure = (result: Pick<RunResult, "exitCode" | "stderr">) => thinFailure(host.name, what, result);
  return { host, access, argv, signal, failure };
}

/**
 * A checksum of a volume's size and contents, whatever its pool's chunks are. It reads all data, or that in a range whose
 * ends are multiples of 64 KiB, at idle priority. It fails if a sample of what the pool lists as empty has data.
 */
export function digestLv(
  host: Host,
  lv: LvName,
  signal?: AbortSignal,
  range?: readonly [from: number, to: number],
): Promise<string> {
  return ask(host, ["digest", lvPath(lv), ...(range ?? []).map(String)], signal);
}

/** How much of two volumes in one pool differs, in blocks of 4 KiB. It is 0 only if sizes and contents are equal. */
export async function differingBytes(host: Host, lv: LvName, other: LvName): Promise<number> {
  return Number(await ask(host, ["differ", lvPath(lv), lvPath(other)]));
}

/** The space of a volume's chunks, or of those in which it differs from `base`. It reads only the pool's metadata. */
export async function unsharedBytes(host: Host, lv: LvName, base?: LvName): Promise<number> {
  return Number(await ask(host, ["unshared", lvPath(lv), ...(base ? [lvPath(base)] : [])]));
}

/** What a copy of `lv` would add to a copy of `base`. It reads the chunks that they do not share. */
export async function neededBytes(host: Host, lv: LvName, base: LvName): Promise<number> {
  return Number(await ask(host, ["needed", lvPath(lv), lvPath(base)]));
}

/** The same for a volume of another node, by checksums. It reads both in full. */
export function unmatchedBytes(from: Host, lv: LvName, to: Host, similar: LvName): Promise<number> {
  const what = `compare ${lvPath(lv)} of ${from.name} with ${lvPath(similar)}`;
  return to.change({ what, undo: "not needed" }, async (writer) => {
    const signal = AbortSignal.timeout(READ_MS);
    const sums = outputOf(end(to, writer, ["sums", lvPath(similar), "0"], signal));
    const answer = await Array.fromAsync(
      outputOf(end(from, writer, ["unmatched", lvPath(lv)], signal), sums),
    );
    const text = Buffer.concat(answer).toString();
    if (!/^\d+\n$/.test(text)) throw thinFailure(from.name, what, { exitCode: 1, stderr: "" });
    return Number(text);
  });
}

/** Whether a disk has changed since a snapshot of the same size. The disk is neither activated nor opened. */
export async function wasWritten(host: Host, disk: LvName, snapshot: LvName): Promise<boolean> {
  return (await ask(host, ["written", lvPath(disk), lvPath(snapshot)])) !== "no";
}

/**
 * Even a question to scripts/volumes.pl is a change, because it activates volumes and reserves a snapshot of the
 * metadata.
 */
function ask(host: Host, args: Argv, signal?: AbortSignal): Promise<string> {
  const what = `read ${args.filter((arg) => arg.includes("/")).join(" and ")}`;
  return host.change({ what, undo: "not needed", isDetail: true }, async (writer) => {
    const { argv, failure } = end(host, writer, args, signal);
    const result = await writer.run(argv, { timeoutMs: READ_MS, ...(signal && { signal }) });
    if (result.exitCode !== 0 || !/^\w+\n$/.test(result.stdout)) throw failure(result);
    return result.stdout.slice(0, -1);
  });
}

/** This is enough for 4 TB at 100 MB/s. */
const READ_MS = 12 * 3_600_000;
