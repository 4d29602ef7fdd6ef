import { messageOf, reasonOf, UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Argv, Host, Reader, Writer } from "../../host/host.ts";
import { poll } from "../../host/run.ts";
import { removeUnitFiles } from "../../host/unit.ts";
import { PROXMOX_MS } from "../../pve/ask.ts";
import { parseMembers, parsePvecmStatus } from "../../pve/membership.ts";
import {
  type Armed,
  GUARD_DIR,
  type GuardReport,
  isJoining,
  JOINING_FILE,
  REPORT_FILE,
  RUN_FILE,
  readArmed,
} from "../../pve/state/join-guard.ts";
import { disarmGuard } from "./arm.ts";
import { digestPve, SYNC } from "./backups.ts";
import { differingOutside, endUnits, isOff, restoreHost } from "./restore.ts";

/**
 * The work of the guard's service: leaves a host as it is that has joined, or that the join had not changed; restores
 * any other, removes itself, and writes down what it did. undefined when no guard is armed. Throws E_GUARD, still
 * armed, when it could not; systemd starts it again.
 */
export async function runGuard(host: Host): Promise<GuardReport | undefined> {
  const armed = await readArmed(host);
  if (!armed) return undefined;
  const change = { what: `run the automatic rollback of the join to "${armed.cluster}"`, undo: "tailmox up" };
  return host.change(change, async (writer) => {
    const done = await keepOrRestore(writer, armed).catch(async (error: unknown) => {
      const trouble = reasonOf(error);
      await report(writer, armed, { outcome: "failed", files: 0, differing: [], trouble });
      throw error;
    });
    // Before anything that may fail: a host that is fine must not be restored a second time.
    await disarmGuard(writer);
    await removeUnitFiles(writer, armed.unit);
    return report(writer, armed, done);
  });
}

type Done = Pick<GuardReport, "outcome" | "files" | "differing" | "trouble">;

async function keepOrRestore(writer: Writer, armed: Armed): Promise<Done> {
  // A missing quorum does not mean that the join failed: the other member may just be rebooting.
  if (!(await isJoining(writer)) || (await isQuorateNode(writer))) {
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

/** On a full disk only the service's line in the journal is left. */
async function report(writer: Writer, { node, cluster, copies }: Armed, done: Done): Promise<GuardReport> {
  const text: GuardReport = { node, cluster, copies, at: new Date(clock.now()).toISOString(), ...done };
  try {
    // An older one would be taken for it.
    await writer.remove(REPORT_FILE);
    await writer.write(REPORT_FILE, `${JSON.stringify(text, null, 1)}\n`, 0o600);
  } catch {
    // See above.
  }
  return text;
}

const CLUSTER_KEYS = "/etc/pve/priv/authorized_keys";

/** How long pvecm has once there is a quorum: it only writes certificates and keys then (5 s, and more with far members). */
export const AFTER_QUORUM_MS = 120_000;

/**
 * Keeps this host in its cluster for good: from here on the guard restores nothing. First what the join wrote goes to
 * the disk, since after a power cut a host with an empty corosync.conf needs the guard.
 */
const KEEP: readonly Argv[] = [SYNC, ["rm", "-f", "--", JOINING_FILE], ["sync", "--file-system", GUARD_DIR]];

/**
 * For systemd, once pvecm has ended; each command only after the one before it succeeded. So the success is written
 * down though tailmox may be gone by then. pvecm's last line is what counts (docs/facts/proxmox.md#join).
 */
export function keepIfTakenIn(outputOfPvecm: string): readonly Argv[] {
  return [["grep", "--quiet", "^successfully added node ", outputOfPvecm], ...KEEP];
}

/** Whether this host is in a cluster and quorate, by corosync and by pmxcfs. */
export async function isQuorateNode(reader: Reader): Promise<boolean> {
  const { stdout } = await reader.run(["corosync-quorumtool", "-s"], { timeoutMs: 10_000 });
  if (parsePvecmStatus(stdout)?.quorate !== true) return false;
  const text = await reader.text("/etc/pve/.members").catch(() => undefined);
  return (text === undefined ? undefined : parseMembers(text))?.cluster?.quorate === true;
}

/**
 * What is left to do on a host that has joined, whatever its quorum is now: the certificate, where pvecm did not get
 * that far, and root's authorized keys of before the join (pvecm drops them on stock hosts, where the file is a link
 * into /etc/pve). Gives how many keys were added. Throws E_GUARD; it can be repeated.
 */
export async function finishJoin(writer: Writer, armed: Armed): Promise<number> {
  await poll(AFTER_QUORUM_MS, 500, async () => (await isOff(writer, armed.unit)) || undefined);
  const cutOff = await isJoining(writer);
  if (cutOff) for (const argv of KEEP) await writer.run(argv, { timeoutMs: 60_000 });
  await endUnits(writer, [armed.unit]);
  const certificate = await writer.text(`/etc/pve/nodes/${armed.node}/pve-ssl.pem`);
  if (cutOff || certificate === undefined) {
    const made = await writer.run(["pvecm", "updatecerts", "--force"], { timeoutMs: PROXMOX_MS });
    if (made.exitCode !== 0) throw unfinished(armed, "it has no certificate yet", made.stderr.trim());
    await writer.run(["systemctl", "restart", "pvedaemon", "pveproxy"], { timeoutMs: 60_000 });
  }
  const before = (await writer.text(`${armed.copies}/authorized_keys`)) ?? "";
  let added = 0;
  let trouble = "";
  // Retried: another host's name for a file that was just replaced is stale for a second, and /etc/pve stays read-only
  // for some 5 s after the quorum (docs/facts/proxmox.md#delays-and-stale-names).
  const areAdded = await poll(15_000, 1_000, async () => {
    try {
      const now = (await writer.text(CLUSTER_KEYS)) ?? "";
      const missing = missingKeys(before, now);
      if (missing.length === 0) return true;
      added = missing.length;
      const text = now === "" || now.endsWith("\n") ? now : `${now}\n`;
      await writer.write(CLUSTER_KEYS, `${text}${missing.join("\n")}\n`, 0o600);
    } catch (error) {
      trouble = messageOf(error);
    }
    return undefined;
  });
  if (!areAdded) throw unfinished(armed, "root's previous SSH keys have not been imported yet", trouble);
  return added;
}

function unfinished({ node, cluster, copies }: Armed, what: string, likely: string): UserError {
  return new UserError("E_GUARD", `${node} has joined "${cluster}", but ${what}`, {
    likely: likely || "the cluster has no quorum at the moment",
    fix: `run tailmox up when the cluster is quorate; the keys are backed up in ${copies}/authorized_keys`,
  });
}

/** The lines of `before` whose key is not in `now`. */
export function missingKeys(before: string, now: string): string[] {
  const present = new Set(keyLines(now).map(keyOf));
  return keyLines(before).filter((line) => !present.has(keyOf(line)));
}

/** The lines of an authorized_keys that hold a key. */
function keyLines(text: string): string[] {
  const lines = text.split("\n").map((line) => line.trim());
  return [...new Set(lines.filter((line) => line !== "" && !line.startsWith("#")))];
}

/** The key itself, without the options before it and the comment behind it. */
function keyOf(line: string): string {
  return /\b(?:ssh-|ecdsa-|sk-)\S+\s+(AAAA\S+)/.exec(line)?.[1] ?? line;
}

/**
 * Whether pvecm has not replaced anything yet: then what somebody changed since the copies were made must stay. A host
 * that lost its database in a power cut is in no cluster either, but its files are gone.
 */
export async function isUntouched(writer: Writer, armed: Armed): Promise<boolean> {
  const text = await writer.text("/etc/pve/.members").catch(() => undefined);
  const members = text === undefined ? undefined : parseMembers(text);
  if (!members || members.cluster) return false;
  const corosync = await writer.list("/etc/corosync");
  if (corosync.includes("authkey") || corosync.includes("corosync.conf")) return false;
  const before = fileNames((await writer.text(`${armed.copies}/digests`)) ?? "");
  const now = new Set(fileNames(await digestPve(writer)));
  return before.length > 0 && before.every((name) => now.has(name));
}

function fileNames(digests: string): string[] {
  return digests
    .split("\n")
    .filter(Boolean)
    .map((line) => line.slice(66));
}
