/** Reads what this node's monitor was set up with, by this release or an earlier one. */

import { parseDuration } from "../host/duration.ts";
import type { Reader } from "../host/host.ts";
import { commandFailed, runOrThrow } from "../host/run.ts";
import { unitPath } from "../host/unit.ts";
import { unix } from "../host/unix-text.ts";
import { urlLines } from "../state/settings/urls.ts";

export const MONITOR_UNIT = "tailmox-monitor.service";
/** The node's copies of the secret settings. systemd hands them to the monitor, which must work without /etc/pve. */
export const WEBHOOKS_FILE = "/etc/tailmox/monitor-webhooks";
export const HEARTBEAT_FILE = "/etc/tailmox/monitor-heartbeat";

export const DEFAULT_AFTER_S = 120;

export interface AlertOptions {
  /** The seconds that a problem must last before an alert is sent. */
  readonly afterS: number;
  readonly webhooks: readonly string[];
  readonly heartbeat: readonly string[];
}

/** The URLs may have been left by a monitor that was removed. */
export interface InstalledMonitor extends AlertOptions {
  /** It is running, or starts at boot. */
  readonly isOn: boolean;
  readonly isRunning: boolean;
  readonly hasHttps: boolean;
}

/** Throws E_COMMAND_FAILED if systemd does not answer. */
export async function readInstalled(reader: Reader): Promise<InstalledMonitor> {
  const query = ["systemctl", "show", "--property=ActiveState,UnitFileState", MONITOR_UNIT] as const;
  const state = (await reader.text(unitPath(MONITOR_UNIT)))
    ? (await runOrThrow(reader, query, commandFailed(reader), { timeoutMs: 20_000 })).stdout
    : "";
  const isRunning = unix(/^ActiveState=active$/m).test(state);
  const isOn = isRunning || unix(/^UnitFileState=enabled$/m).test(state);
  return { isOn, isRunning, ...(await readOptions(reader)) };
}

/** The part that the files tell, without asking systemd. */
export async function readOptions(reader: Reader): Promise<Omit<InstalledMonitor, "isOn" | "isRunning">> {
  const [unit, webhooks, heartbeat] = await Promise.all([
    reader.text(unitPath(MONITOR_UNIT)),
    readUrls(reader, WEBHOOKS_FILE),
    readUrls(reader, HEARTBEAT_FILE),
  ]);
  const ms = parseDuration(unix(/^Environment=TAILMOX_ALERT_AFTER=(\S+) /m).exec(unit ?? "")?.[1] ?? "", "s");
  return {
    hasHttps: unit?.includes("TAILMOX_MONITOR_HTTPS=1") ?? false,
    afterS: ms === undefined ? DEFAULT_AFTER_S : ms / 1000,
    webhooks,
    heartbeat,
  };
}

async function readUrls(reader: Pick<Reader, "text">, path: string): Promise<string[]> {
  return urlLines((await reader.text(path)) ?? "").map(({ url }) => url);
}
