import { UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Host, Reader, Writer } from "../../host/host.ts";
import { assertUnmasked } from "../../host/mask.ts";
import { poll } from "../../host/run.ts";
import { installUnit, removeUnit, unitFile, unitPath } from "../../host/unit.ts";
import { PROXMOX_MS } from "../ask.ts";
import { updatePveFile } from "../files/write.ts";
import { readNodeVersion } from "../node.ts";
import { HA_MEMORY } from "./memory.ts";
import { usesHa } from "./resources.ts";
import { readHaStatus } from "./status.ts";
import { freeHa } from "./stuck.ts";

/**
 * Does `work` while HA fences no node and moves no guest, and arms HA again whatever the result. Wrap every restart or
 * new configuration of corosync in a running cluster in it. `host` must be a quorate node that stays in the cluster.
 * If tailmox or `host` dies meanwhile, a service on `host` arms HA 10 min later, even after a power failure.
 *
 * Without HA or without quorum it only does the work. It does the same on releases whose HA cannot be disarmed, and
 * reports that. If somebody else has disarmed HA, it stays disarmed. If HA may still fence nodes, it throws E_HA_ARMED,
 * E_HA_UNKNOWN or E_COMMAND_TIMEOUT before the work (docs/dev/facts/proxmox.md#high-availability).
 *
 * With `staysDisarmed`, HA is not armed after a success, because the next step needs it disarmed too and arms it.
 */
export async function withHaDisarmed<T>(
  host: Host,
  onProgress: (message: string) => void,
  work: () => Promise<T>,
  { staysDisarmed = false } = {},
): Promise<T> {
  const state = await fencingState(host);
  if (state === "fixed") onProgress("HA stays armed: a node's Proxmox VE version cannot disarm it");
  let result: T;
  try {
    if (state === "armed") await disarm(host, onProgress);
    else if (await isDisarmedByUs(host)) await host.change(DISARMING, startService);
    result = await work();
  } catch (error) {
    await armHaAgain(host, onProgress).catch(() => undefined);
    throw error;
  }
  if (!staysDisarmed) await armHaAgain(host, onProgress);
  return result;
}

/**
 * "unused" means that no watchdog runs, or that HA takes no commands because there is no quorum. "armed" means that a
 * watchdog runs, or will within seconds, as after the first resource. "fixed" is the same on a release that cannot
 * disarm it.
 */
async function fencingState(host: Host): Promise<"unused" | "armed" | "disarmed" | "fixed"> {
  const hasResources = await usesHa(host);
  // This file exists once HA has been used. The watchdogs keep running for 10 to 15 min after the last resource.
  const wasUsed = (await host.text(HA_MEMORY)) !== undefined;
  if (!hasResources && !wasUsed) return "unused";
  const { quorate, fencing, master, nodes } = await readHaStatus(host);
  if (!quorate) return "unused";
  if (fencing === "disarmed") return "disarmed";
  if (!hasResources && master === undefined && !nodes.some(({ isGuarded }) => isGuarded)) return "unused";
  if (fencing === undefined) return "fixed";
  // On an early Proxmox VE 9, only an attempt shows whether it works. A node with version 8 would never follow.
  const responding = nodes.filter(({ state }) => !/^(?:old timestamp|unable)/.test(state));
  const versions = await Promise.all(responding.map(({ node }) => readNodeVersion(host, node)));
  return versions.some((version) => version?.startsWith("8.")) ? "fixed" : "armed";
}

/**
 * HA postpones the request while it recovers the guests of a failed node, which takes about 4 min. If nodes with an
 * older release do not know the command, HA stays armed, as it would in a cluster of that release. Throws E_HA_ARMED.
 */
async function disarm(host: Host, onProgress: (message: string) => void): Promise<void> {
  await assertUnmasked(host, [UNIT]);
  const behind = await host.change(DISARMING, async (writer) => {
    // A master with a stuck service would never process the request.
    await freeHa(writer, onProgress);
    onProgress("disarming HA");
    await updatePveFile(writer, HA_NOTE, () => "tailmox disarmed HA for a moment, and arms it again\n");
    await startService(writer);
    const { exitCode, timedOut, stderr } = await writer.run(DISARM, { timeoutMs: PROXMOX_MS });
    if (exitCode !== 0 && !timedOut) throw stillArmed(stderr.trim());
    const left = await untilDisarmed(writer, onProgress);
    // The restart gives the work the service's full 10 min.
    if (left.length === 0) await writer.run(["systemctl", "restart", UNIT], { timeoutMs: 20_000 });
    return left;
  });
  if (behind.length === 0) return;
  const versions = await Promise.all(behind.map((node) => readNodeVersion(host, node, PROXMOX_MS)));
  const nodes = behind.map((node, index) => `${node} (Proxmox VE ${versions[index] ?? "?"})`).join(", ");
  if (!versions.every((version) => version !== undefined && isOlder(version)))
    throw stillArmed(`${nodes} did not disarm`);
  await armHaAgain(host, onProgress);
  onProgress(`HA stays armed: ${nodes} cannot disarm it`);
}

/** Returns the nodes that do not disarm although nothing prevents them. Throws E_HA_ARMED. */
async function untilDisarmed(reader: Reader, onProgress: (message: string) => void): Promise<string[]> {
  let quietSince = clock.monotonic();
  let busy: string[] = [];
  const behind = await poll(DISARM_MS, 1_000, async () => {
    const { fencing, master, nodes, services } = await readHaStatus(reader);
    if (fencing === "disarmed") return [];
    busy = services.filter(({ state }) => MOVING.includes(state)).map(({ sid }) => sid);
    if (busy.length > 0) onProgress(`disarming HA, which is busy with ${busy.join(", ")}`);
    if (busy.length > 0 || master === undefined) quietSince = clock.monotonic();
    if (clock.monotonic() - quietSince < QUIET_MS) return undefined;
    if (fencing !== "disarming") return master === undefined ? undefined : [master];
    return nodes
      .filter(({ state }) => !/^(?:disarm mode|old timestamp|unable)/.test(state))
      .map(({ node }) => node);
  });
  if (behind) return behind;
  throw stillArmed(busy.length > 0 ? `HA is busy with ${busy.join(", ")}` : "HA has no active master");
}

/** The nodes whose release cannot disarm HA, or is unknown. A plan warns about them. */
export async function tooOldToDisarm(
  reader: Reader,
  nodes: readonly { readonly name: string }[],
): Promise<string[]> {
  const versions = await Promise.all(nodes.map(({ name }) => readNodeVersion(reader, name)));
  return nodes.filter((_, index) => isOlder(versions[index] ?? "0")).map(({ name }) => name);
}

/** The command came with pve-ha-manager 5.1.3 (docs/dev/facts/proxmox.md#versions). */
function isOlder(version: string): boolean {
  const [major = 0, minor = 0] = version.split(".").map(Number);
  return major < 9 || (major === 9 && minor < 2);
}

/** HA does not disarm while a service is in one of these states (pve-ha-manager, `PVE/HA/Manager.pm`). */
const MOVING = ["fence", "recovery", "migrate", "relocate"];
const DISARM_MS = 360_000;
/** A node follows within about 20 s. */
const QUIET_MS = 90_000;

/** Arms HA if it was tailmox that disarmed it. Throws E_HA_DISARMED if it stays disarmed. */
export async function armHaAgain(host: Host, onProgress: (message: string) => void): Promise<void> {
  if (!(await isDisarmedByUs(host))) return;
  await host.change({ what: "arm HA", undo: "nothing" }, async (writer) => {
    onProgress("arming HA");
    const { exitCode, timedOut, stderr } = await writer.run(ARM, { timeoutMs: PROXMOX_MS });
    if (exitCode !== 0 && !timedOut) throw stillDisarmed(stderr);
    const isArmed = await poll(60_000, 1_000, async () => {
      const { fencing } = await readHaStatus(writer);
      return fencing === "armed" || fencing === "standby" ? true : undefined;
    });
    if (!isArmed) throw stillDisarmed(stderr);
    // If the note stays, the next run merely arms HA once more.
    await updatePveFile(writer, HA_NOTE, () => undefined).catch(() => undefined);
    // Only the node that disarmed HA has the service. If that is another node, its service ends without the note.
    await removeUnit(writer, { disable: [UNIT], files: [UNIT_PATH], timeoutMs: 20_000 });
  });
}

async function isDisarmedByUs(host: Reader): Promise<boolean> {
  return (await host.text(HA_NOTE)) !== undefined;
}

/** This note is in /etc/pve, so that whichever node runs tailmox next arms HA again. */
export const HA_NOTE = "/etc/pve/tailmox-ha-disarmed";
const UNIT = "tailmox-arm-ha.service";
const UNIT_PATH = unitPath(UNIT);
const ARM = ["ha-manager", "crm-command", "arm-ha"] as const;
const DISARM = ["ha-manager", "crm-command", "disarm-ha", "freeze"] as const;
const DISARMING = { what: "disarm HA", undo: ARM.join(" ") };

/** If an earlier run has left the service running, its 10 min begin again. */
async function startService(writer: Writer): Promise<void> {
  const unit = unitFile(UNIT, SERVICE);
  await installUnit(writer, { files: [unit], enable: [unit], restart: [UNIT] });
}

/** It retries until there is quorum, and ends without arming HA if the note is gone. */
const SERVICE = `# Written by tailmox, which takes it away when HA is armed again.
[Unit]
Description=tailmox: arms HA again if a change to corosync was interrupted
After=pve-cluster.service

[Service]
ExecStart=/bin/sh -c 'sleep 600; until { [ -e /etc/pve/nodes ] && [ ! -e ${HA_NOTE} ]; } || { timeout ${PROXMOX_MS / 1000} ${ARM.join(" ")} && rm -f ${HA_NOTE}; }; do sleep 10; done; systemctl disable --quiet ${UNIT}; rm -f ${UNIT_PATH}'

[Install]
WantedBy=multi-user.target
`;

function stillArmed(reason: string): UserError {
  return new UserError("E_HA_ARMED", "HA could not be disarmed, so corosync was not changed", {
    likely: reason || "ha-manager printed no error message",
    fix: "on a cluster node, wait until ha-manager status shows no service in the state fence, recovery or migrate, then run the same command again",
  });
}

function stillDisarmed(stderr: string): UserError {
  return new UserError(
    "E_HA_DISARMED",
    "HA was disarmed for this change, and has not confirmed that it is armed again",
    {
      likely: stderr.trim() || "HA has no master yet; electing one takes up to 3 min after a node fails",
      fix: `on a cluster node, check ha-manager status. If HA is not armed within 10 min, run ${ARM.join(" ")}`,
    },
  );
}
