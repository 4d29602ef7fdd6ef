/**
 * The one way to write /etc/pve. Every change of a text is a compare-and-swap by change-pve.pl, which takes the file's
 * pmxcfs lock and releases it again within a single command, so that a run that is killed or loses its connection leaves
 * no lock. Renames and unconditional deletions take no lock. probes.ts has the writes that only test /etc/pve, and
 * root-keys.ts has the edits of root's authorized keys.
 * Sources: docs/dev/facts/proxmox.md#cluster-file-system and docs/dev/facts/proxmox.md#corosync-conf.
 */

import { UserError } from "../../errors.ts";
import { bytesOf } from "../../host/bytes.ts";
import type { Host, Reader, Writer } from "../../host/host.ts";
import { type Failure, poll, runOrThrow, waitFor } from "../../host/run.ts";
import { unix } from "../../host/unix-text.ts";
import script from "./change-pve.pl" with { type: "text" };
import { readPveFile } from "./pve-files.ts";

/** Computes a file's new text from its present one. Undefined stands for no file. It may be called several times. */
export type TextUpdate = (text: string | undefined) => string | undefined;

/**
 * Creates, replaces or deletes a file, and starts again if another program has changed it meanwhile. The texts are those
 * of `Reader.text`, so bytes that are not UTF-8 are preserved. It returns false, without taking the lock, if the file is
 * already as wanted. With a `waitMs` of 0 it makes one attempt, which waits 15 s for the lock. Throws E_PVE_WRITE.
 */
export async function updatePveFile(
  writer: Writer,
  path: string,
  update: TextUpdate,
  waitMs = STALE_LOCK_MS,
): Promise<boolean> {
  let reason = "";
  const isChanged = await poll(waitMs, 500, async () => {
    const was = await readPveFile(writer, path);
    const is = update(was);
    if (is === was) return false;
    const outcome = await swapPveFile(writer, path, was, is);
    if (outcome.kind === "done") return true;
    if (outcome.kind === "failed") throw writeFailed(`writing ${path}`, outcome.likely);
    reason = outcome.likely;
    return undefined;
  });
  if (isChanged === undefined) throw writeFailed(`writing ${path}`, reason);
  return isChanged;
}

/** `updatePveFile` as a change of its own. */
export async function editPveFile(
  host: Host,
  path: string,
  what: string,
  update: TextUpdate,
  undo = "nothing",
) {
  await host.change({ what, undo }, (writer) => updatePveFile(writer, path, update));
}

/** pmxcfs frees the lock of a holder that has died after 120 s. */
const STALE_LOCK_MS = 140_000;

/** "changed" means that the file no longer has the expected text, and "locked" that another program kept its lock. */
interface PveFailure {
  readonly kind: "changed" | "locked" | "failed";
  readonly likely: string;
}

type SwapOutcome = { readonly kind: "done" } | PveFailure;

/** Makes a single attempt to replace the text `was` by `is`, for a caller that must not wait or has its own errors. */
export async function swapPveFile(
  writer: Writer,
  path: string,
  was: string | undefined,
  is: string | undefined,
): Promise<SwapOutcome> {
  const change = { path: belowRoot(path), was: rawText(was), is: rawText(is) };
  const [failure] = await changePve(writer, [[change]], { timeoutMs: 70_000 });
  return failure ?? { kind: "done" };
}

function rawText(text: string | undefined): string | undefined {
  return text && Buffer.from(bytesOf(text)).toString("latin1");
}

/**
 * Renames a file. Moving a guest's configuration to another node's directory gives it to that node. With `edit`, one
 * process prepares the new text, moves the file and replaces it, so the old text is at `to` only between two renames.
 * Throws E_PVE_WRITE.
 */
export async function movePveFile(
  writer: Writer,
  from: string,
  to: string,
  edit?: (text: string) => string,
): Promise<void> {
  const was = edit && (await readPveFile(writer, from));
  const is = was && edit?.(was);
  if (is === was) {
    await runOrThrow(writer, ["mv", "-T", "--", from, to], writeFailed);
    return;
  }
  const change = { path: belowRoot(to), from: belowRoot(from), was: rawText(was), is: rawText(is) };
  const [failure] = await changePve(writer, [[change]], { timeoutMs: 70_000 });
  if (failure) throw writeFailed(`moving ${from}`, failure.likely);
}

/** Deletes files without reading or locking them. A missing one is no error. Throws E_PVE_WRITE by default. */
export async function removePveFiles(
  writer: Writer,
  paths: readonly string[],
  failure: Failure = writeFailed,
): Promise<void> {
  await runOrThrow(writer, ["rm", "-f", "--", ...paths], failure);
}

/** Creates directories with their parents. Throws E_PVE_WRITE. */
export async function makePveDirectories(writer: Writer, paths: readonly string[]): Promise<void> {
  await runOrThrow(writer, ["mkdir", "-p", "--", ...paths], writeFailed);
}

/** Deletes a directory with all its files. Throws E_PVE_WRITE. */
export async function removePveDirectory(writer: Writer, path: string): Promise<void> {
  await runOrThrow(writer, ["rm", "-r", "--", path], writeFailed);
}

/** Waits until a file's lock is free or has expired, and returns false if another program keeps it. Throws E_PVE_WRITE. */
export async function untilUnlocked(writer: Writer, path: string): Promise<boolean> {
  return waitFor(STALE_LOCK_MS, 500, async () => {
    const text = await writer.text(path);
    const outcome = await swapPveFile(writer, path, text, text);
    if (outcome.kind === "failed") throw writeFailed(`waiting for ${lockPath(path)}`, outcome.likely);
    return outcome.kind !== "locked";
  });
}

export async function isLocked(reader: Reader, path: string): Promise<boolean> {
  return (await reader.list(LOCKS)).includes(lockOf(belowRoot(path)));
}

/** The directory that is a file's lock. */
export function lockPath(path: string): string {
  return `${LOCKS}/${lockOf(belowRoot(path))}`;
}

const ROOT = "/etc/pve";
const LOCKS = `${ROOT}/priv/lock`;

function belowRoot(path: string): string {
  return path.slice(ROOT.length + 1);
}

/** A change of one file. Its path is relative to /etc/pve, and its texts are as in `PveFiles`, or undefined for no file. */
export interface PveChange {
  readonly path: string;
  readonly was: string | undefined;
  readonly is: string | undefined;
  /** The path that has the file now, if it is also to be moved. Both texts must then exist, and differ. */
  readonly from?: string;
}

/**
 * Changes many files with one command, one group after the other, and returns a message for each failure. It stops after
 * the first group with a failure, unless `goesOn` is set.
 */
export async function changePve(
  writer: Writer,
  groups: readonly (readonly PveChange[])[],
  { goesOn = false, root = ROOT, timeoutMs = 300_000 } = {},
): Promise<PveFailure[]> {
  const hex = (text: string | undefined) =>
    text === undefined ? "-" : `x${Buffer.from(text, "latin1").toString("hex")}`;
  const line = ({ path, was, is, from }: PveChange) =>
    `${path.replace(unix(/[\s%]/g), encodeURIComponent)} ${lockOf(path)} ${hex(was)} ${hex(is)}${from ? ` ${hex(from)}` : ""}\n`;
  const lines = groups.map((group) => group.map(line).join("")).join("\n");
  const { exitCode, stdout, stderr } = await writer.run(["perl", "-e", script, root, goesOn ? "1" : ""], {
    input: `${Buffer.byteLength(lines)}\n${lines}`,
    timeoutMs,
  });
  if (exitCode === 0) return [];
  const failures = stdout.split("\n").filter(Boolean);
  return (failures.length > 0 ? failures : [stderr.trim() || `${writer.name} did not respond`]).map(
    failureIn,
  );
}

/** change-pve.pl prints a path, followed by a code or by the system's message. */
function failureIn(line: string): PveFailure {
  const [, path, code] = unix(/^(.*): (CHANGED|LOCKED)$/).exec(line) ?? [];
  if (code === "CHANGED") return { kind: "changed", likely: `${path}: it was changed meanwhile` };
  if (code === "LOCKED") return { kind: "locked", likely: `${path}: another program is changing it` };
  return { kind: "failed", likely: line };
}

/** The name of a file's lock, as Proxmox's tools and the other nodes take it, or "-" for none. */
function lockOf(path: string): string {
  if (path === "firewall/cluster.fw") return "firewall-cluster";
  if (/^nodes\/[^/]+\/host\.fw$/.test(path)) return `firewall-host-${path.split("/")[1]}`;
  if (path === "tailmox-upgrade.json") return "tailmox-upgrade";
  if (/^(?:ha|sdn)\//.test(path)) return `domain-${path.split("/")[0]}`;
  const isShared =
    /\.(cfg|conf)$|^tailmox-|^priv\/tailmox-secrets|\/used-guest-ids$/.test(path) &&
    !path.startsWith("nodes/");
  return isShared ? `file-${path.replace(unix(/[./\s]/g), "_")}` : "-";
}

/** The error for any failed change of /etc/pve. It can be passed to `runOrThrow`. */
export const writeFailed = ((action: string, likely: string) =>
  new UserError("E_PVE_WRITE", `could not change /etc/pve: ${action}`, {
    likely: likely.trim() || "quorum was lost during the change",
    fix: "on this node, run tailmox doctor, then run the same command again to resume",
  })) satisfies Failure;
