import { UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Host, Reader, Writer } from "../../host/host.ts";
import { poll, SYNC_MS } from "../../host/run.ts";
import { PROXMOX_MS } from "../ask.ts";
import { replacePveFile } from "../files/config-files.ts";
import { readNodeVersion } from "../node.ts";
import type { Nodes } from "../nodes.ts";
import { readHaStatus } from "./status.ts";
import { freeHa } from "./stuck.ts";

/**
 * Does something to corosync while HA resets no host and moves no guest, and arms HA again whatever comes of it. Wrap
 * each restart or new configuration of corosync on a living cluster in it; `host` is a member that stays, with quorum.
 * Where this process, or `host`, is ended meanwhile, a service on `host` arms HA 10 min later, also after a power cut.
 * Without HA, and without quorum, it only does the work; so it does on releases whose HA cannot be disarmed, and says
 * so. What somebody else has disarmed stays so. Throws E_HA_ARMED, E_HA_UNKNOWN or E_COMMAND_TIMEOUT before the work where
 * HA may still reset hosts. Source: docs/facts/proxmox.md#high-availability.
 */
export async function withHaDisarmed<T>(
  host: Host,
  doing: (words: string) => void,
  work: () => Promise<T>,
): Promise<T> {
  const state = await fencingState(host);
  if (state === "fixed") doing("HA stays armed: a node's Proxmox VE version cannot disarm it");
  let result: T;
  try {
    if (state === "armed") await disarm(host, doing);
    else if (await isDisarmedByUs(host)) await host.change(DISARMING, startService);
    result = await work();
  } catch (error) {
    await armHaAgain(host, doing).catch(() => undefined);
    throw error;
  }
  await armHaAgain(host, doing);
  return result;
}

/**
 * "unused": no watchdog runs, or without quorum nobody can tell HA anything; "armed": one runs, or will within seconds,
 * as after the first resource; "fixed": the same, with a release that cannot disarm it.
 */
async function fencingState(host: Host): Promise<"unused" | "armed" | "disarmed" | "fixed"> {
  const hasResources = ((await host.text("/etc/pve/ha/resources.cfg")) ?? "").trim() !== "";
  // It is there since HA was first used. Afterwards watchdogs run on for 10 to 15 min after the last resource.
  const wasUsed = (await host.text("/etc/pve/ha/manager_status")) !== undefined;
  if (!hasResources && !wasUsed) return "unused";
  const { quorate, fencing, master, members } = await readHaStatus(host);
  if (!quorate) return "unused";
  if (fencing === "disarmed") return "disarmed";
  if (!hasResources && master === undefined && !members.some(({ isGuarded }) => isGuarded)) return "unused";
  if (fencing === undefined) return "fixed";
  // Of an early 9 only a try tells. A member on 8 would be waited for in vain.
  const living = members.filter(({ state }) => !/^(?:old timestamp|unable)/.test(state));
  const versions = await Promise.all(living.map(({ node }) => readNodeVersion(host, node)));
  return versions.some((version) => version?.startsWith("8.")) ? "fixed" : "armed";
}

/**
 * HA puts it off while it takes over the guests of a host that died, which is some 4 min. Throws E_HA_ARMED. Where members
 * of an older release do not know the command, it stays armed, as in a cluster of that release alone.
 */
async function disarm(host: Host, doing: (words: string) => void): Promise<void> {
  const behind = await host.change(DISARMING, async (writer) => {
    // It would never be done.
    await freeHa(writer, doing);
    doing("disarming HA");
    await replacePveFile(writer, HA_NOTE, "tailmox disarmed HA for a moment, and arms it again\n");
    await startService(writer);
    const { exitCode, timedOut, stderr } = await writer.run(DISARM, { timeoutMs: PROXMOX_MS });
    if (exitCode !== 0 && !timedOut) throw stillArmed(stderr.trim());
    const left = await untilDisarmed(writer, doing);
    // Its 10 min are for the work.
    if (left.length === 0) await writer.run(["systemctl", "restart", UNIT], { timeoutMs: 20_000 });
    return left;
  });
  if (behind.length === 0) return;
  const versions = await Promise.all(behind.map((node) => readNodeVersion(host, node, PROXMOX_MS)));
  const words = behind.map((node, index) => `${node} (Proxmox VE ${versions[index] ?? "?"})`).join(", ");
  if (!versions.every((version) => version !== undefined && isOlder(version)))
    throw stillArmed(`${words} did not disarm`);
  await armHaAgain(host, doing);
  doing(`HA stays armed: ${words} cannot disarm it`);
}

/** Gives the members that do not follow, though nothing keeps them from it. Throws E_HA_ARMED. */
async function untilDisarmed(reader: Reader, doing: (words: string) => void): Promise<string[]> {
  let quietSince = clock.monotonic();
  let busy: string[] = [];
  const behind = await poll(DISARM_MS, 1_000, async () => {
    const { fencing, master, members, services } = await readHaStatus(reader);
    if (fencing === "disarmed") return [];
    busy = services.filter(({ state }) => MOVING.includes(state)).map(({ sid }) => sid);
    if (busy.length > 0) doing(`disarming HA, which is busy with ${busy.join(", ")}`);
    if (busy.length > 0 || master === undefined) quietSince = clock.monotonic();
    if (clock.monotonic() - quietSince < QUIET_MS) return undefined;
    if (fencing !== "disarming") return master === undefined ? undefined : [master];
    return members
      .filter(({ state }) => !/^(?:disarm mode|old timestamp|unable)/.test(state))
      .map(({ node }) => node);
  });
  if (behind) return behind;
  throw stillArmed(busy.length > 0 ? `HA is busy with ${busy.join(", ")}` : "HA has no active master");
}

/** The command came with pve-ha-manager 5.1.3 (docs/facts/proxmox.md#versions). */
function isOlder(version: string): boolean {
  const [major = 0, minor = 0] = version.split(".").map(Number);
  return major < 9 || (major === 9 && minor < 2);
}

/** While a service is in one of these states HA is not disarmed (pve-ha-manager, `PVE/HA/Manager.pm`). */
const MOVING = ["fence", "recovery", "migrate", "relocate"];
const DISARM_MS = 360_000;
/** A member follows within some 20 s. */
const QUIET_MS = 90_000;

/** Only what tailmox has disarmed. Throws E_HA_DISARMED when it stays so. */
export async function armHaAgain(host: Host, doing: (words: string) => void): Promise<void> {
  if (!(await isDisarmedByUs(host))) return;
  await host.change({ what: "arm HA", undo: "nothing" }, async (writer) => {
    doing("arming HA");
    const { exitCode, timedOut, stderr } = await writer.run(ARM, { timeoutMs: PROXMOX_MS });
    if (exitCode !== 0 && !timedOut) throw stillDisarmed(stderr);
    const isArmed = await poll(60_000, 1_000, async () => {
      const { fencing } = await readHaStatus(writer);
      return fencing === "armed" || fencing === "standby" ? true : undefined;
    });
    if (!isArmed) throw stillDisarmed(stderr);
    await writer.run(["rm", "-f", "--", HA_NOTE], { timeoutMs: 20_000 });
    // On another member than the one that disarmed it there is none: that one's sees that the note is gone.
    await writer.run(["systemctl", "disable", "--now", "--quiet", UNIT], { timeoutMs: 20_000 });
    await writer.remove(UNIT_PATH);
  });
}

async function isDisarmedByUs(host: Reader): Promise<boolean> {
  return (await host.text(HA_NOTE)) !== undefined;
}

/** In the cluster's own folder: whichever member runs tailmox next arms HA again. */
export const HA_NOTE = "/etc/pve/tailmox-ha-disarmed";
const UNIT = "tailmox-arm-ha.service";
const UNIT_PATH = `/etc/systemd/system/${UNIT}`;
const ARM = ["ha-manager", "crm-command", "arm-ha"] as const;
const DISARM = ["ha-manager", "crm-command", "disarm-ha", "freeze"] as const;
const DISARMING = { what: "disarm HA", undo: ARM.join(" ") };

/** One of an earlier run begins anew. */
async function startService(writer: Writer): Promise<void> {
  await writer.write(UNIT_PATH, SERVICE, 0o644);
  await writer.run(["systemctl", "daemon-reload"], { timeoutMs: 20_000 });
  await writer.run(["systemctl", "enable", "--quiet", UNIT], { timeoutMs: 20_000 });
  await writer.run(["systemctl", "restart", UNIT], { timeoutMs: 20_000 });
  await writer.run(["sync", "--file-system", UNIT_PATH], { timeoutMs: SYNC_MS });
}

/** It tries until there is quorum, and ends without a word where the note is gone. */
const SERVICE = `# Written by tailmox, which takes it away when HA is armed again.
[Unit]
Description=tailmox: arms HA again where a change of corosync was broken off
After=pve-cluster.service

[Service]
ExecStart=/bin/sh -c 'sleep 600; until { [ -e /etc/pve/nodes ] && [ ! -e ${HA_NOTE} ]; } || { timeout ${PROXMOX_MS / 1000} ${ARM.join(" ")} && rm -f ${HA_NOTE}; }; do sleep 10; done; systemctl disable --quiet ${UNIT}; rm -f ${UNIT_PATH}'

[Install]
WantedBy=multi-user.target
`;

function stillArmed(words: string): UserError {
  return new UserError("E_HA_ARMED", "HA could not be disarmed, so corosync was not changed", {
    likely: words || "ha-manager printed no error message",
    fix: "on a cluster node, wait until ha-manager status shows no service in the state fence, recovery or migrate, then run the same command again",
  });
}

function stillDisarmed(words: string): UserError {
  return new UserError(
    "E_HA_DISARMED",
    "HA was disarmed for this change, and has not confirmed that it is armed again",
    {
      likely: words.trim() || "HA has no master yet; electing one takes up to 3 min after a node fails",
      fix: `on a cluster node, check ha-manager status. If HA is not armed within 10 min, run ${ARM.join(" ")}`,
    },
  );
}

/** Proxmox's high availability. */
export interface Ha {
  withDisarmed<T>(onProgress: (message: string) => void, work: () => Promise<T>): Promise<T>;
}

export function openHa({ here }: Nodes): Ha {
  return { withDisarmed: (onProgress, work) => withHaDisarmed(here, onProgress, work) };
}
