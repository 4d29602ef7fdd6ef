/** Lists and copies the directories that guests use. directory.sh keeps every program inside the directory. */

import { UserError } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import type { Argv, Host, StreamingProcess, Writer } from "../../host/host.ts";
import { declareReading } from "../../host/read-only.ts";
import { runOrThrow } from "../../host/run.ts";
import { unreached } from "../../host/ssh.ts";
import { converse, feed, outputOf, watchTransfer } from "../pipe.ts";
import script from "./directory.sh" with { type: "text" };
import { type Entry, type Listing, parseListing, shown } from "./listing.ts";
import sendScript from "./send-archive.sh" with { type: "text" };

/** A directory on a node. */
export interface Place {
  readonly host: Host;
  readonly path: string;
}

/** With "slave", a volume that the node unmounts during a long copy does not stay in use. */
const CONFINED = ["unshare", "--mount", "--propagation=slave", "bash", "-c", script, "tailmox"] as const;
const LIST = declareReading([...CONFINED, "list"] as const);

/** For walking millions of files on a hard disk. */
const WALK_MS = 6 * 3_600_000;

/** Throws E_DIRECTORY if the path is no directory, and otherwise E_COPY_FAILED or E_MEMBER_UNREACHED. */
export function listTree(place: Place): Promise<Listing> {
  return readListing(place, [...LIST, place.path]);
}

/** Stores the listing of a tree in a file outside it, for `readRecorded`. */
export async function recordTree(place: Place, file: string): Promise<void> {
  await place.host.change({ what: `write ${file}`, undo: "nothing" }, async (writer) => {
    const fail = (_: string, __: string, result: Ending) => failure(place, result);
    await runOrThrow(writer, [...CONFINED, "record", place.path, `${file}.new`], fail, {
      timeoutMs: WALK_MS,
    });
    await runOrThrow(writer, ["sync", "-f", `${file}.new`], fail, { timeoutMs: WALK_MS });
    await runOrThrow(writer, ["mv", "-T", `${file}.new`, file], fail);
    await runOrThrow(writer, ["sync", "-f", file], fail, { timeoutMs: WALK_MS });
  });
}

export function readRecorded(file: Place): Promise<Listing> {
  return readListing(file, ["cat", "--", file.path]);
}

async function readListing(place: Place, argv: Argv): Promise<Listing> {
  const chunks: Uint8Array[] = [];
  const stalled = () => failure(place, { exitCode: 1, stderr: "its file system does not answer" });
  await watchTransfer(
    { checkMs: 30_000, mustStop: undefined, stallMs: STALL_MS, stalled },
    async (signal, onLife) => {
      const end = { host: place.host, access: "read-only", argv, signal } as const;
      for await (const chunk of outputOf({ ...end, failure: (result) => failure(place, result) })) {
        chunks.push(chunk);
        onLife();
      }
    },
  );
  // The startup files of root's shell may print something first.
  const output = Buffer.concat(chunks);
  const start = output.indexOf(GZIP_MAGIC);
  const listing = start < 0 ? undefined : parseListing(output.subarray(start));
  if (listing) return listing;
  throw failure(place, { exitCode: 1, stderr: "the list of its files is incomplete" });
}

const GZIP_MAGIC = Buffer.of(0x1f, 0x8b, 0x08);
const STALL_MS = 20 * 60_000;

export interface TreeCopy {
  readonly from: Place;
  readonly to: Place;
  /** Only the entries of these directories are copied and deleted, without what is in their subdirectories. */
  readonly directories?: readonly string[];
  /** These entries of the receiver are not deleted. */
  readonly kept?: readonly string[];
  /** Only these files are copied, if their content differs. */
  readonly verified?: readonly string[];
  /** A directory on the receiver with files that need not be sent. */
  readonly basis?: string | undefined;
  /** The name of a new directory in SET_ASIDE, which gets whatever is replaced or deleted. */
  readonly setAside?: string;
  /** Gets all that the sender sends. */
  pace(stream: AsyncIterable<Uint8Array>, onBytes: (bytes: number) => void): AsyncIterable<Uint8Array>;
  /** It is asked twice a minute. */
  mustStop?(): Promise<boolean>;
}

export const SET_ASIDE = ".tailmox-set-aside";
const PARTIAL = ".tailmox-partial";

/** docs/dev/facts/hosts.md#directories-of-guests has the reasons. */
const OPTIONS = [
  ...["-lptgoDHAXS", "--numeric-ids", "--modify-window=-1", "--ignore-errors", "--timeout=1200"],
  ...["--compress", "--compress-choice=zstd", "--compress-level=1"],
  ...[`--partial-dir=${PARTIAL}`, `--filter=R ${PARTIAL}/`],
];

/** Returns false if `mustStop` has ended it. What has arrived is on the disk. Throws as `listTree` does. */
export async function copyTree(copy: TreeCopy): Promise<boolean> {
  const { from, to, directories, verified, basis, setAside, kept = [] } = copy;
  const names = verified ?? directories?.map((path) => (path === "" ? "./" : `./${path}/`));
  if (names?.length === 0) return true;
  const list = `/run/tailmox/directory-${Bun.hash(`${from.path} ${to.host.name}`).toString(16)}`;
  const rules = `${list}-kept`;
  const options = [
    ...OPTIONS,
    ...(names ? [`--files-from=${list}`, "--from0", "--dirs", "--ignore-missing-args"] : ["--recursive"]),
    // rsync reads the rules at once, so --from0 has to come before them.
    ...(kept.length > 0 ? ["--from0", `--filter=merge ${rules}`] : []),
    verified ? "--checksum" : "--delete-delay",
    ...(basis === undefined ? [] : ["--copy-dest=/tmp/basis"]),
    ...(setAside === undefined ? [] : [`--backup-dir=${SET_ASIDE}/${setAside}`, `--exclude=/${SET_ASIDE}`]),
  ];
  const change = {
    what: `copy ${from.path} to ${to.path} on ${to.host.name}`,
    undo: "nothing",
    isDetail: true,
  };
  return from.host.change(change, async (writer) => {
    if (names) await writer.write(list, nulTerminated(names), 0o600);
    if (kept.length > 0) await writer.write(rules, nulTerminated(kept.map(protectionOf)), 0o600);
    const stalled = () => failure(to, { exitCode: 1, stderr: "the connection has stalled" });
    const watch = { checkMs: 30_000, mustStop: copy.mustStop, stallMs: STALL_MS, stalled };
    try {
      return await watchTransfer(watch, (signal, onLife) => {
        const ends = [
          { ...endOn(from, writer, "send", sendScript, ...options), signal },
          {
            ...endOn(to, writer, "receive", ...(basis === undefined ? [] : [basis])),
            signal,
          },
        ] as const;
        return converse(ends, (stream) => copy.pace(stream, onLife), onLife);
      });
    } finally {
      if (names) await writer.remove(list);
      if (kept.length > 0) await writer.remove(rules);
    }
  });
}

/** rsync takes a backslash as an escape only in a pattern that has a wildcard. */
function protectionOf(path: string): string {
  return `P /${/[*?[]/.test(path) ? path.replace(/[*?[\\]/g, "\\$&") : path}`;
}

/** Looks for each entry after a copy. Times are not compared, because a file system may round them. Throws E_COPY_FAILED. */
export async function assertArrived(place: Place, wanted: Iterable<readonly [string, Entry]>): Promise<void> {
  const { entries } = await listTree(place);
  for (const [path, { type, bytes }] of wanted) {
    const there = entries.get(path);
    if (there?.type !== type || (type === "f" && there.bytes !== bytes))
      throw failure(place, { exitCode: 1, stderr: `${JSON.stringify(shown(path))} has not arrived` });
  }
}

/** Gives files a second name. A pair that fails is left out, and the next copy sends that file. */
export function linkFiles(place: Place, pairs: readonly (readonly [string, string])[]): Promise<void> {
  return withNames(place, `link moved files in ${place.path}`, pairs.flat(), "link");
}

/** Deletes files of a directory in SET_ASIDE, and that directory too if it becomes empty. */
export function deleteSetAside(place: Place, name: string, paths: readonly string[]): Promise<void> {
  return withNames(place, `tidy ${place.path}/${SET_ASIDE}/${name}`, paths, "delete", `${SET_ASIDE}/${name}`);
}

function withNames(place: Place, what: string, names: readonly string[], verb: string, ...args: string[]) {
  return place.host.change({ what, undo: "nothing", isDetail: true }, async (writer) => {
    const input = (async function* () {
      yield nulTerminated(names);
    })();
    await feed(endOn(place, writer, verb, ...args), input);
  });
}

function nulTerminated(names: readonly string[]): Uint8Array {
  return Buffer.from(names.map((name) => `${name}\0`).join(""), "latin1");
}

function endOn(place: Place, access: Writer, verb: string, ...args: string[]) {
  const argv: Argv = [...CONFINED, verb, place.path, ...args];
  return { host: place.host, access, argv, failure: (result: Ending) => failure(place, result) };
}

type Ending = Awaited<StreamingProcess["ended"]>;

/** The status with which directory.sh refuses a path. */
const UNUSABLE = 66;

function failure({ host: { name }, path }: Place, { exitCode, stderr }: Ending): UserError {
  const likely = lastLines(stderr, 3) || "it gave no reason";
  if (exitCode === 255) return unreached(name, likely);
  if (exitCode === UNUSABLE)
    return new UserError("E_DIRECTORY", `${path} on ${name} cannot be used`, {
      likely,
      fix: `on ${name}, check that its disk is mounted`,
    });
  return new UserError("E_COPY_FAILED", `the files in ${path} on ${name} could not be copied`, {
    likely,
    fix: `on ${name}: tailmox doctor`,
  });
}
