/** Copies an archive to another node with rsync. receive-archive.sh describes how a copy resumes. */

import { UserError } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import type { Argv, Host } from "../../host/host.ts";
import { declareReading } from "../../host/read-only.ts";
import { commandFailed, type RunResult, runOrThrow } from "../../host/run.ts";
import { unreached } from "../../host/ssh.ts";
import { converse, watchTransfer } from "../pipe.ts";
import type { Archive } from "./archives.ts";
import checkScript from "./check-archive.sh" with { type: "text" };
import receiveScript from "./receive-archive.sh" with { type: "text" };
import sendScript from "./send-archive.sh" with { type: "text" };

/**
 * The options of a backup job whose archives differ least. With more workers, a VM's blocks come in another order each
 * night. These and rsync's options below are measured in docs/dev/evidence/README.md#backup-copies.
 */
export const JOB_OPTIONS = { compress: "gzip", performance: "max-workers=1" };

/** Whether an unchanged part of a guest gives the same bytes in the next archive. The default is vzdump's. */
export function sendsDifference(compression = "0"): boolean {
  return compression === "gzip" || compression === "0";
}

/** vzdump's `compress` for the end of an archive's name. */
function compressionOf({ format }: Archive): string {
  const [, extension = "0"] = format.split(".");
  return extension === "gz" ? "gzip" : extension;
}

/** Whether rsync would find anything of `archive` in an earlier one. */
export function isBasisFor(earlier: Archive, archive: Archive): boolean {
  return earlier.format === archive.format && sendsDifference(compressionOf(archive));
}

function optionsFor(archive: Archive): string[] {
  // rsync's own choice is far larger. Only the sender's memory, which holds a checksum of each block, sets a limit.
  const blockBytes = Math.min(131_072, 8_192 * Math.ceil(archive.bytes / 2 ** 35));
  return [
    `--block-size=${blockBytes}`,
    ...["--ignore-times", "--no-whole-file", "--temp-dir=parts", "--partial-dir=parts", "--timeout=600"],
    ...(compressionOf(archive) === "0" ? ["--compress"] : []),
  ];
}

export interface ArchiveCopy {
  readonly from: Host;
  readonly to: Host;
  readonly archive: Archive;
  /** An earlier archive on `to`. It is not changed. */
  readonly basis: Archive | undefined;
  /** The directories on `to` for the unfinished and the finished copy, which must be in one file system. */
  readonly work: string;
  readonly folder: string;
  /** Gets all that the sender sends. */
  pace(stream: AsyncIterable<Uint8Array>, onBytes: (bytes: number) => void): AsyncIterable<Uint8Array>;
  /** It is asked twice a minute. */
  mustStop(): Promise<boolean>;
}

/** For reading a whole archive, which may have hundreds of gigabytes on a hard disk. */
const READ_MS = 6 * 3_600_000;

const CHECK = declareReading(["sh", "-c", checkScript, "tailmox"] as const);

/**
 * vzdump does not flush an archive, so a power failure can leave half of one under its final name. Its copy would have
 * the right digest, and replace the last good one. Returns its size without compression. Throws E_COPY_FAILED.
 */
export async function assertIntact(host: Host, { name, path }: Archive): Promise<number> {
  const damaged = (_: string, likely: string) =>
    new UserError("E_COPY_FAILED", `${name} cannot be read to its end on ${host.name}`, {
      likely,
      fix: "make a new backup",
    });
  return Number((await runOrThrow(host, [...CHECK, path], damaged, { timeoutMs: READ_MS })).stdout);
}

/**
 * Returns the bytes that it has sent, or undefined if `mustStop` has ended it. The copy appears in `folder` only when it
 * is on the disk and has the original's digest. Throws E_COPY_FAILED or E_MEMBER_UNREACHED.
 */
export async function copyArchive(copy: ArchiveCopy): Promise<number | undefined> {
  const { from, to, archive, basis, work, folder } = copy;
  const receiver = (verb: string, ...args: string[]): Argv => [
    "sh",
    "-c",
    receiveScript,
    "tailmox",
    verb,
    work,
    ...args,
  ];
  const options = { timeoutMs: READ_MS };
  // This comes first, because the next backup may delete the archive while rsync still has it open.
  const sum = await runOrThrow(
    from,
    ["sha256sum", "--", archive.path],
    (_, __, result) => failure(from, result),
    options,
  );
  const digest = /[0-9a-f]{64}/.exec(sum.stdout)?.[0] ?? "";
  const what = `receive ${archive.name} from ${from.name}`;
  return to.change({ what, undo: `rm -r ${work}` }, async (writer) => {
    const onTarget = (argv: Argv) =>
      runOrThrow(writer, argv, (_, __, result) => failure(to, result), options);
    await onTarget(receiver("prepare", ...(basis ? [basis.path] : [])));
    let sentBytes = 0;
    const stalled = () => failure(to, { exitCode: 1, stderr: "the connection has stalled" });
    const watch = { checkMs: 30_000, mustStop: copy.mustStop, stallMs: 20 * 60_000, stalled };
    const isComplete = await watchTransfer(watch, (signal, onLife) => {
      const endOn = (host: Host, argv: Argv) => ({
        host,
        access: writer,
        argv,
        signal,
        failure: (result: Ending) => failure(host, result),
      });
      const sender: Argv = ["sh", "-c", sendScript, "tailmox", archive.path, ...optionsFor(archive)];
      const count = (bytes: number) => {
        sentBytes += bytes;
        onLife();
      };
      return converse(
        [endOn(from, sender), endOn(to, receiver("receive"))],
        (stream) => copy.pace(stream, count),
        onLife,
      );
    });
    if (!isComplete) return undefined;
    await onTarget(receiver("publish", digest, `${folder}/${archive.name}`));
    return sentBytes;
  });
}

/** Deletes unfinished copies. */
export async function discardCopy(host: Host, work: string): Promise<void> {
  const action = { verb: "delete", object: `the unfinished copy ${work}`, isRoutine: true } as const;
  await host.change({ what: `remove ${work}`, undo: "nothing", action }, (writer) =>
    runOrThrow(writer, ["rm", "-rf", "--", work], commandFailed(host)),
  );
}

type Ending = Pick<RunResult, "exitCode" | "stderr">;

function failure({ name }: Host, { exitCode, stderr }: Ending): UserError {
  const likely = lastLines(stderr, 3) || "it gave no reason";
  if (exitCode === 255) return unreached(name, likely);
  return new UserError("E_COPY_FAILED", `the copy of a backup failed on ${name}`, {
    likely,
    fix: `on ${name}: tailmox doctor`,
  });
}
