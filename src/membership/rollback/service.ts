import { messageOf, reasonOf, UserError } from "../../errors.ts";
import { isoNow } from "../../host/clock.ts";
import type { Argv, Host, Reader, Writer } from "../../host/host.ts";
import { poll, waitFor } from "../../host/run.ts";
import { removeUnitFiles } from "../../host/transient.ts";
import { trim, unix } from "../../host/unix-text.ts";
import { digestPve, SYNC } from "../../pve/backups.ts";
import { isQuorate } from "../../pve/corosync/runtime.ts";
import { untilWritable } from "../../pve/files/probes.ts";
import { CLUSTER_KEYS } from "../../pve/files/root-keys.ts";
import { updatePveFile } from "../../pve/files/write.ts";
import { readCorosyncFiles } from "../../pve/node.ts";
import { renewCertificate } from "../../pve/pvecm.ts";
import { writeState } from "../../state/records/access.ts";
import {
  type Armed,
  GUARD_DIR,
  type GuardReport,
  isJoining,
  JOINING_FILE,
  REPORT_STATE,
  RUN_FILE,
  readArmed,
} from "../../state/records/join-guard.ts";
import { tryReadMembers } from "../own-cluster.ts";
import { disarmGuard } from "./arm.ts";
import { differingOutside, endUnits, isOff, parseDigests, restoreHost } from "./restore.ts";

/**
 * Does the work of the rollback's service. A host that has joined, or that the join has not changed, is left as it is;
 * any other host is restored. The rollback then removes itself and writes a report. Returns undefined if it is not
 * armed. If it throws E_GUARD, it stays armed and systemd starts it again.
 */
export async function runGuard(host: Host): Promise<GuardReport | undefined> {
  const armed = await readArmed(host);
  if (!armed) return undefined;
  const change = { what: `run the automatic rollback of the join to "${armed.cluster}"`, undo: "tailmox up" };
  return host.change(change, async (writer) => {
    const outcome = await keepOrRestore(writer, armed).catch(async (error: unknown) => {
      const trouble = reasonOf(error);
      await report(writer, armed, { outcome: "failed", files: 0, differing: [], trouble });
      throw error;
    });
    // Disarm before anything else can fail, so that a healthy host is not restored a second time.
    await disarmGuard(writer);
    await removeUnitFiles(writer, armed.unit);
    return report(writer, armed, outcome);
  });
}

type Outcome = Pick<GuardReport, "outcome" | "files" | "differing" | "trouble">;

async function keepOrRestore(writer: Writer, armed: Armed): Promise<Outcome> {
  // Once the join has succeeded, a missing quorum is no reason to restore: the other node may just be rebooting.
  if (!(await isJoining(writer)) || (await isWorkingNode(writer))) {
    await finishJoin(writer, armed);
    return { outcome: "kept", files: 0, differing: [] };
  }
  const run = await writer.text(RUN_FILE);
  await endUnits(writer, [...(run === undefined ? [] : [run]), armed.unit]);
  if (await isUntouched(writer, armed)) {
    return { outcome: "untouched", files: 0, differing: await differingOutside(writer, armed) };
  }
  return { outcome: "restored", ...(await restoreHost(writer, armed)) };
}

/** Writes the report for the next run of tailmox, if it can. */
async function report(
  writer: Writer,
  { node, cluster, copies }: Armed,
  outcome: Outcome,
): Promise<GuardReport> {
  const text: GuardReport = { node, cluster, copies, at: isoNow(), ...outcome };
  try {
    // If the write fails, an older report must not be mistaken for this one.
    await writeState(writer, REPORT_STATE, undefined);
    await writeState(writer, REPORT_STATE, text);
  } catch {
    // The disk may be full. The service's line in the journal is then the only record.
  }
  return text;
}

/**
 * How long pvecm may run after it has reached quorum. It only writes certificates and keys then, which takes 5 s, or
 * longer if the nodes are far apart.
 */
export const AFTER_QUORUM_MS = 120_000;

/**
 * These commands commit the join, after which the rollback restores nothing. They flush the join's changes first,
 * because a host whose corosync.conf is empty after a power failure still needs the rollback.
 */
const COMMIT_JOIN: readonly Argv[] = [
  SYNC,
  ["rm", "-f", "--", JOINING_FILE],
  ["sync", "--file-system", GUARD_DIR],
];

/**
 * Returns the commands that systemd runs after pvecm, each only if the previous one succeeded. They commit a successful
 * join even if tailmox has been killed. Only pvecm's last line shows success (docs/dev/facts/proxmox.md#join).
 */
export function commitIfJoined(outputOfPvecm: string): readonly Argv[] {
  return [["grep", "--quiet", "^successfully added node ", outputOfPvecm], ...COMMIT_JOIN];
}

/** Reports whether both corosync and pmxcfs see this host in a quorate cluster. */
export async function isQuorateNode(reader: Reader): Promise<boolean> {
  return (await isQuorate(reader)) && (await tryReadMembers(reader))?.cluster?.quorate === true;
}

/** Quorum alone does not make a join succeed: on a path that drops large packets, /etc/pve then hangs on all nodes. */
export async function isWorkingNode(writer: Writer): Promise<boolean> {
  return (await isQuorateNode(writer)) && untilWritable(writer);
}

/**
 * Completes a join that has succeeded, whether or not there is quorum now. It creates the certificate if pvecm did not
 * get that far, and imports root's previous authorized keys, which pvecm drops on a stock host because the file is a
 * link into /etc/pve. Returns the number of imported keys. Throws E_GUARD, and can be repeated.
 */
export async function finishJoin(writer: Writer, armed: Armed): Promise<number> {
  await waitFor(AFTER_QUORUM_MS, 500, () => isOff(writer, armed.unit));
  const wasInterrupted = await isJoining(writer);
  if (wasInterrupted) for (const argv of COMMIT_JOIN) await writer.run(argv, { timeoutMs: 60_000 });
  await endUnits(writer, [armed.unit]);
  const certificate = await writer.text(`/etc/pve/nodes/${armed.node}/pve-ssl.pem`);
  if (wasInterrupted || certificate === undefined) {
    await renewCertificate(writer, (_command, _likely, { stderr }) =>
      unfinished(armed, "it has no certificate yet", stderr.trim()),
    );
    await writer.run(["systemctl", "restart", "pvedaemon", "pveproxy"], { timeoutMs: 60_000 });
  }
  const before = (await writer.text(`${armed.copies}/authorized_keys`)) ?? "";
  let added = 0;
  let lastError = "";
  // This is retried, because a file that another node has just replaced is stale for a second, and /etc/pve stays
  // read-only for about 5 s after quorum returns (docs/dev/facts/proxmox.md#delays-and-stale-names).
  const withMissing = (text: string | undefined) => {
    const now = text ?? "";
    const missing = missingKeys(before, now);
    if (missing.length === 0) return text;
    added = missing.length;
    return `${now === "" || now.endsWith("\n") ? now : `${now}\n`}${missing.join("\n")}\n`;
  };
  const areAdded = await poll(15_000, 1_000, async () => {
    try {
      if (!(await updatePveFile(writer, CLUSTER_KEYS, withMissing, 0))) return true;
    } catch (error) {
      lastError = messageOf(error);
    }
    return undefined;
  });
  if (!areAdded) throw unfinished(armed, "root's previous SSH keys have not been imported yet", lastError);
  return added;
}

function unfinished({ node, cluster, copies }: Armed, what: string, likely: string): UserError {
  return new UserError("E_GUARD", `${node} has joined "${cluster}", but ${what}`, {
    likely: likely || "the cluster has no quorum at the moment",
    fix: `run tailmox up when the cluster is quorate; the keys are backed up in ${copies}/authorized_keys`,
  });
}

/** Returns the lines of `before` whose key is not in `now`. */
export function missingKeys(before: string, now: string): string[] {
  const present = new Set(keyLines(now).map(keyOf));
  return keyLines(before).filter((line) => !present.has(keyOf(line)));
}

function keyLines(text: string): string[] {
  const lines = text.split("\n").map((line) => trim(line));
  return [...new Set(lines.filter((line) => line !== "" && !line.startsWith("#")))];
}

/** Extracts the key from a line of authorized_keys, without its options and its comment. */
function keyOf(line: string): string {
  return unix(/\b(?:ssh-|ecdsa-|sk-)\S+\s+(AAAA\S+)/).exec(line)?.[1] ?? line;
}

/**
 * Reports whether pvecm has replaced nothing yet. A restore would then only destroy changes that were made after the
 * backup. The files are checked too, because a host that lost its database in a power failure also looks standalone.
 */
export async function isUntouched(writer: Writer, armed: Armed): Promise<boolean> {
  const members = await tryReadMembers(writer);
  if (!members || members.cluster) return false;
  if ((await readCorosyncFiles(writer)).length > 0) return false;
  const before = parseDigests((await writer.text(`${armed.copies}/digests`)) ?? "");
  const now = parseDigests(await digestPve(writer));
  return before.size > 0 && before.keys().every((name) => now.has(name));
}
