import { UserError } from "../../errors.ts";
import type { Host, Reader, Writer } from "../../host/host.ts";
import { GUARD_UNIT } from "../../pve/lock.ts";
import GUARD_TEMPLATE from "./tune-guard.sh" with { type: "text" };

/** The three texts of corosync.conf that a guard tells apart. */
export interface GuardTexts {
  readonly old: string;
  readonly new: string;
  /** The old settings with a higher config_version than the new ones. */
  readonly back: string;
}

const UNIT_PATH = `/etc/systemd/system/${GUARD_UNIT}`;

/** Starts the guard on one member, for this boot and the next ones. Throws E_TUNE_GUARD. */
export async function armTuneGuard(host: Host, spec: TuneGuardSpec, texts: GuardTexts): Promise<void> {
  const undo = `systemctl disable --now ${GUARD_UNIT}; rm ${UNIT_PATH}`;
  await host.change({ what: `arm the automatic rollback of tune ${spec.id}`, undo }, async (writer) => {
    const folder = guardFolder(spec);
    // At the same time: over ssh each takes some round trips.
    await Promise.all([
      writer.write(`${folder}/old.conf`, texts.old, 0o600),
      writer.write(`${folder}/new.conf`, texts.new, 0o600),
      writer.write(`${folder}/back.conf`, texts.back, 0o600),
      writer.write(`${folder}/id`, `${spec.id}\n`, 0o600),
      writer.write(`${folder}/guard.sh`, guardScript(spec), 0o700),
      writer.write(UNIT_PATH, guardUnit(spec), 0o644),
    ]);
    await orFail(writer, ["systemctl", "daemon-reload"]);
    await orFail(writer, ["systemctl", "enable", "--quiet", "--now", GUARD_UNIT]);
    // The guard has to survive a power cut.
    await orFail(writer, ["sync", "--file-system", folder, UNIT_PATH]);
  });
  if (!(await isGuarded(host))) throw guardFailed(host.name, "its service is not running");
}

/** Removes the guard: only for a change that was never made. */
export async function disarmTuneGuard(host: Host): Promise<void> {
  await host.change({ what: "disarm the automatic rollback", undo: "tailmox tune" }, async (writer) => {
    await writer.run(["systemctl", "disable", "--quiet", "--now", GUARD_UNIT], { timeoutMs: 30_000 });
    await writer.remove(UNIT_PATH);
    await writer.run(["systemctl", "daemon-reload"], { timeoutMs: 30_000 });
  });
}

/** Whether a guard, of whichever tuning, watches this host now. */
export async function isGuarded(reader: Reader): Promise<boolean> {
  const { stdout } = await reader.run(["systemctl", "is-active", GUARD_UNIT], { timeoutMs: 10_000 });
  return stdout.trim() === "active";
}

async function orFail(writer: Writer, argv: readonly [string, ...string[]]): Promise<void> {
  const { exitCode, stderr } = await writer.run(argv, { timeoutMs: 30_000 });
  if (exitCode !== 0) throw guardFailed(writer.name, `${argv.join(" ")}: ${stderr.trim()}`);
}

function guardFailed(name: string, likely: string): UserError {
  return new UserError("E_TUNE_GUARD", `the automatic rollback could not be armed on ${name}`, {
    likely,
    fix: `corosync.conf was not changed. On ${name}, check systemctl status ${GUARD_UNIT}`,
  });
}

/** What one member's guard needs to know. */
interface TuneGuardSpec {
  /** Of this tuning: 16 hex digits. */
  readonly id: string;
  /** Its place among the members, from 0: the first one to act for all when several could. */
  readonly rank: number;
  /** Seconds after which the old settings come back unless confirmed. */
  readonly withinS: number;
}

/** The confirmation, and what an undo needs: one replicated file, so that all members see it or none. */
export const TUNE_RECORD = "/etc/pve/tailmox-tune.json";
export const MASTER_CONF = "/etc/pve/corosync.conf";
export const LOCAL_CONF = "/etc/corosync/corosync.conf";

export function guardFolder({ id }: Pick<TuneGuardSpec, "id">): string {
  return `/var/lib/tailmox/tune/${id}`;
}

/** Starts at boot too: a power cut in the middle must not leave a member with half a change. */
function guardUnit(spec: TuneGuardSpec): string {
  return `# Written by tailmox tune.
[Unit]
Description=tailmox: takes corosync settings back unless they are confirmed

[Service]
ExecStart=/bin/sh ${guardFolder(spec)}/guard.sh
Restart=on-failure
RestartSec=2

[Install]
WantedBy=multi-user.target
`;
}

/**
 * The guard itself, in sh: members need not have tailmox. Beside it lie old.conf, new.conf and back.conf (the old
 * settings with the highest config_version, so that no member can overrule them).
 * - confirmed (the record in /etc/pve has this id): it leaves; if it had taken back alone, it follows the others first (a member that was away sees it when it is back)
 * - 20 s without quorum, in all: back.conf into /etc/corosync, corosync restarted; with quorum again, into /etc/pve for all
 * - time over and not confirmed, or the host was rebooted meanwhile: back.conf into /etc/pve, which all reload
 * A file that is none of the three is somebody else's work and is left alone.
 */
export function guardScript({ id, rank, withinS }: TuneGuardSpec): string {
  return GUARD_TEMPLATE.replaceAll("@ID@", id)
    .replace("@RANK@", String(rank))
    .replace("@WITHIN@", String(withinS));
}
