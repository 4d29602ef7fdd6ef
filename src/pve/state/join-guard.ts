import { basename } from "node:path";
import { z } from "zod";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import { readState, type StateFile, stateError, usableState } from "../../host/state-file.ts";
import { backupOf, isThere } from "../../membership/rollback/backups.ts";

/** What the guard has to know to restore this host on its own. */
const armedJson = z.object({
  node: z.string(),
  cluster: z.string(),
  /** The systemd unit that pvecm runs in. */
  unit: z.string(),
  /** The folder with the copies. */
  copies: z.string(),
  /** Files and folders that have a copy there. */
  saved: z.array(z.string()),
  /** Files that were not there when the copies were made. */
  absent: z.array(z.string()),
  /** ISO 8601. */
  armedAt: z.string(),
  /** When it fires, unless the host is switched off before. ISO 8601. */
  firesAt: z.string(),
  /** The kernel's name for the boot in which it was armed; not told by release 0.1. */
  boot: z.string().optional(),
});

export type Armed = z.infer<typeof armedJson>;

/** What the guard guards; undefined when none is armed. Throws E_STATE_FILE. */
export async function readArmed(reader: Reader): Promise<Armed | undefined> {
  const armed = await readState(reader, ARMED_STATE);
  return armed && isOfFirstRelease(armed) ? withAllCopies(reader, armed) : armed;
}

/** Whether the guard may still restore this host: not once the join has succeeded. */
export async function isJoining(reader: Reader): Promise<boolean> {
  if ((await reader.list(GUARD_DIR)).includes(basename(JOINING_FILE))) return true;
  // Release 0.1 had no such file: its guard was armed until the join had succeeded.
  const armed = await readArmed(reader);
  return armed !== undefined && isOfFirstRelease(armed);
}

function isOfFirstRelease({ boot }: Armed): boolean {
  return boot === undefined;
}

/** Release 0.1 noted files as absent that it had copied, on Debian 12; a restore would delete them. */
async function withAllCopies(reader: Reader, armed: Armed): Promise<Armed> {
  const { copies, saved, absent } = armed;
  const copied = await Promise.all(absent.map((path) => isThere(reader, backupOf(copies, path))));
  return {
    ...armed,
    saved: [...saved, ...absent.filter((_, index) => copied[index])],
    absent: absent.filter((_, index) => !copied[index]),
  };
}

/** When an armed guard acts. After a reboot the timer of the boot counts. */
export function whenItFires({ firesAt }: Armed, now = new Date(clock.now())): string {
  const time = new Date(firesAt);
  return time > now ? `at ${time.toTimeString().slice(0, 8)}` : `${AFTER_BOOT_S} s after boot`;
}

/** What an armed guard means for this host, and what to do; undefined when none is armed. */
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
  /** When: ISO 8601. */
  at: z.string(),
  /** Files of /etc/pve that are as they were before the join. */
  files: z.number(),
  /** Files that are not, outside of /etc/pve, too: changed, missing or new. */
  differing: z.array(z.string()),
  copies: z.string(),
  /** In words, where something went wrong. */
  trouble: z.string().optional(),
});

export type GuardReport = z.infer<typeof reportJson>;

/** What the guard did last; undefined when nothing is new, or it could not write it down. Only history depends on it. */
export async function readReport(reader: Reader): Promise<GuardReport | undefined> {
  return usableState(REPORT_STATE, await reader.text(REPORT_FILE));
}

/** What of a restored host is not as it was before the join; undefined when all is. */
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

/** The guard's own folder; it is removed with the guard. */
export const GUARD_DIR = "/var/lib/tailmox/guard";

/** What the guard guards. Written last when it is armed: without this file its service does nothing. */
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
 * There until the join has succeeded. Without it nothing restores this host any more, whatever its quorum. The file is
 * removed and not created at that moment, since that works on a full disk, too.
 */
export const JOINING_FILE = `${GUARD_DIR}/joining`;

/**
 * The scope of the run that joins, which the guard stops first. A run that starts the guard itself removes this file.
 */
export const RUN_FILE = `${GUARD_DIR}/run`;

/** What the guard did, for the next run to report; it stays when the guard is removed. */
export const REPORT_FILE = "/var/lib/tailmox/guard-report.json";

export const REPORT_STATE: StateFile<GuardReport> = {
  path: REPORT_FILE,
  schema: reportJson,
  indent: 1,
  records: "the result of the last automatic rollback of a join",
  fix: `rm ${REPORT_FILE}. The same result is in journalctl -u tailmox-guard`,
};

/** Restores the host, or finds that there is nothing to restore. systemd runs it once at a time. */
export const GUARD_SERVICE = "tailmox-guard.service";

/** Fires some time after arming; a reboot forgets it. */
export const GUARD_TIMER = "tailmox-guard.timer";

/** Fires some time after the next boot; it is not started when it is armed. */
export const BOOT_TIMER = "tailmox-guard-boot.timer";

/** Where units survive a power cut. */
export const UNIT_DIR = "/etc/systemd/system";

/** How long the host has after a boot to become a quorate member by itself. */
export const AFTER_BOOT_S = 120;

/** How long the guard waits beyond the time that the join itself has. */
export const AFTER_TIMEOUT_S = 60;
