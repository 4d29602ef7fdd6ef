import { basename } from "node:path";
import { z } from "zod";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import { readState, type StateFile, stateError, usableState } from "../../host/state-file.ts";
import { backupOf, isThere } from "../../pve/backups.ts";

/** What the automatic rollback of a join, called the guard on disk, needs to restore this host. */
const armedJson = z.object({
  node: z.string(),
  cluster: z.string(),
  /** The systemd unit that pvecm runs in. */
  unit: z.string(),
  /** The directory of the configuration backup. */
  copies: z.string(),
  /** The files and directories that are in the backup. */
  saved: z.array(z.string()),
  /** The files that did not exist when the backup was made. */
  absent: z.array(z.string()),
  /** ISO 8601. */
  armedAt: z.string(),
  /** When the rollback starts, unless the host is powered off first. ISO 8601. */
  firesAt: z.string(),
  /** The ID of the boot in which it was armed. Release 0.1 did not record it. */
  boot: z.string().optional(),
});

export type Armed = z.infer<typeof armedJson>;

/** Returns undefined if no rollback is armed. Throws E_STATE_FILE. */
export async function readArmed(reader: Reader): Promise<Armed | undefined> {
  const armed = await readState(reader, ARMED_STATE);
  return armed && isOfFirstRelease(armed) ? withAllBackups(reader, armed) : armed;
}

/** Whether the rollback may still restore this host, which ends when the join has succeeded. */
export async function isJoining(reader: Reader): Promise<boolean> {
  if ((await reader.list(GUARD_DIR)).includes(basename(JOINING_FILE))) return true;
  // Release 0.1 had no such file. Its rollback was armed exactly until the join had succeeded.
  const armed = await readArmed(reader);
  return armed !== undefined && isOfFirstRelease(armed);
}

function isOfFirstRelease({ boot }: Armed): boolean {
  return boot === undefined;
}

/** On Debian 12, release 0.1 recorded files as absent although it had backed them up. A restore would delete them. */
async function withAllBackups(reader: Reader, armed: Armed): Promise<Armed> {
  const { copies, saved, absent } = armed;
  const copied = await Promise.all(absent.map((path) => isThere(reader, backupOf(copies, path))));
  return {
    ...armed,
    saved: [...saved, ...absent.filter((_, index) => copied[index])],
    absent: absent.filter((_, index) => !copied[index]),
  };
}

/** When an armed rollback starts. After a reboot, the boot timer applies. */
export function whenItFires({ firesAt }: Armed): string {
  const time = new Date(firesAt);
  return time.getTime() > clock.now()
    ? `at ${time.toTimeString().slice(0, 8)}`
    : `${AFTER_BOOT_S} s after boot`;
}

/** Tells the user about an armed rollback and what to do. Returns undefined if there is none. */
export async function formatGuard(reader: Reader): Promise<string | undefined> {
  if (stateError(ARMED_STATE, await reader.text(ARMED_FILE)))
    return "A join of this host may be unfinished, and its automatic rollback cannot run.";
  const armed = await readArmed(reader);
  if (!armed) return undefined;
  const report = await readReport(reader);
  const tried =
    report?.outcome === "failed"
      ? ` The last attempt failed and is retried every 20 s: ${report.trouble}.`
      : "";
  return (await isJoining(reader))
    ? `The join to "${armed.cluster}" has not finished. The automatic rollback restores this host ${whenItFires(armed)}, ` +
        `unless the join succeeds first.${tried} Fix: wait, or roll back now: systemctl start tailmox-guard`
    : `This host has joined "${armed.cluster}", but tailmox up did not finish.${tried} Fix: tailmox up`;
}

const reportJson = z.object({
  /** `kept`: the host is a member. `untouched`: the join had not replaced /etc/pve. */
  outcome: z.enum(["restored", "kept", "untouched", "failed"]),
  node: z.string(),
  cluster: z.string(),
  /** ISO 8601. */
  at: z.string(),
  /** The number of files in /etc/pve that are as they were before the join. */
  files: z.number(),
  /** The files that are changed, missing or new, including those outside /etc/pve. */
  differing: z.array(z.string()),
  copies: z.string(),
  /** The error, if there was one. */
  trouble: z.string().optional(),
});

export type GuardReport = z.infer<typeof reportJson>;

/** The result of the last rollback, or undefined if none was recorded. Only messages depend on it. */
export async function readReport(reader: Reader): Promise<GuardReport | undefined> {
  return usableState(REPORT_STATE, await reader.text(REPORT_FILE));
}

/** Describes how a restored host differs from before the join. Returns undefined if it does not. */
export function notAsBefore({
  differing,
  trouble,
}: Pick<GuardReport, "differing" | "trouble">): string | undefined {
  const more = differing.length > 5 ? `, and ${differing.length - 5} more` : "";
  const files =
    differing.length > 0
      ? [`files that differ from the backup: ${differing.slice(0, 5).join(", ")}${more}`]
      : [];
  return [...files, ...(trouble === undefined ? [] : [trouble])].join("; ") || undefined;
}

export const BOOT_ID = "/proc/sys/kernel/random/boot_id";

/** This directory is removed when the rollback is disarmed. */
export const GUARD_DIR = "/var/lib/tailmox/guard";

/** It is written last when the rollback is armed, because the service does nothing without it. */
export const ARMED_FILE = `${GUARD_DIR}/armed.json`;

export const ARMED_STATE: StateFile<Armed> = {
  path: ARMED_FILE,
  schema: armedJson,
  indent: 1,
  records: "how to roll this host back if its join fails",
  fix:
    "if /etc/pve is empty or read-only, first restore this host as described in tailmox help recovery. " +
    `Then give up the automatic rollback and continue: rm ${ARMED_FILE}; tailmox up`,
};

/**
 * This file exists until the join has succeeded, and without it nothing restores the host, whatever its quorum.
 * Success is marked by deleting a file because that also works on a full disk.
 */
export const JOINING_FILE = `${GUARD_DIR}/joining`;

/**
 * It names the scope of the joining run, which the rollback stops first. A run that starts the rollback itself deletes
 * it.
 */
export const RUN_FILE = `${GUARD_DIR}/run`;

/** The next run reports the result from this file, which outlasts GUARD_DIR. */
export const REPORT_FILE = "/var/lib/tailmox/guard-report.json";

export const REPORT_STATE: StateFile<GuardReport> = {
  path: REPORT_FILE,
  schema: reportJson,
  indent: 1,
  records: "the result of the last automatic rollback of a join",
  fix: `rm ${REPORT_FILE}. The same result is in journalctl -u tailmox-guard`,
};

/** This service restores the host, or finds that there is nothing to restore. systemd runs one instance at a time. */
export const GUARD_SERVICE = "tailmox-guard.service";

/** This timer fires some time after arming, and does not survive a reboot. */
export const GUARD_TIMER = "tailmox-guard.timer";

/** This timer fires some time after the next boot. It is enabled but not started. */
export const BOOT_TIMER = "tailmox-guard-boot.timer";

/** Units in this directory survive a power failure. */
export const UNIT_DIR = "/etc/systemd/system";

/** How long the host has after a boot to become a quorate node by itself. */
export const AFTER_BOOT_S = 120;

/** How long the rollback waits beyond the timeout of the join. */
export const AFTER_TIMEOUT_S = 60;
