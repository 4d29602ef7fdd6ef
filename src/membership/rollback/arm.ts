import { UserError } from "../../errors.ts";
import { advised } from "../../host/advised.ts";
import { clock } from "../../host/clock.ts";
import { type Argv, BACKUPS, type Writer } from "../../host/host.ts";
import { assertUnmasked } from "../../host/mask.ts";
import { PROGRAM } from "../../host/programs.ts";
import { type Failure, runOrThrow, SYNC_MS } from "../../host/run.ts";
import { APPLY_UNIT } from "../../host/session.ts";
import { installUnit, removeUnit, unitFile, unitPath } from "../../host/unit.ts";
import { makeBackups, READY_DATABASE, readyDatabase } from "../../pve/backups.ts";
import { writeState } from "../../state/records/access.ts";
import {
  AFTER_BOOT_S,
  AFTER_TIMEOUT_S,
  ARMED_FILE,
  ARMED_STATE,
  type Armed,
  BOOT_ID,
  BOOT_TIMER,
  GUARD_DIR,
  GUARD_SERVICE,
  GUARD_TIMER,
  JOINING_FILE,
  REPORT_STATE,
  RUN_FILE,
  UNIT_DIR,
} from "../../state/records/join-guard.ts";

export interface GuardSpec {
  readonly node: string;
  readonly cluster: string;
  /** The systemd unit in which pvecm will run. */
  readonly unit: string;
  readonly joinTimeoutMs: number;
  /** The command that started this tailmox: its binary, or the interpreter and the script. */
  readonly program: readonly [string, ...string[]];
}

/**
 * Backs up what a join replaces, and sets up systemd to restore this host unless the join succeeds in time. The
 * rollback needs neither the network, nor this process, nor the binary that is running now. If this throws E_GUARD,
 * nothing is armed.
 */
export async function armGuard(writer: Writer, spec: GuardSpec, now = new Date(clock.now())): Promise<Armed> {
  const directory = `${BACKUPS}/join-${now.toISOString().replace(/[:.]/g, "-")}`;
  const copies = await makeBackups(writer, directory);
  try {
    return await arm(writer, spec, { copies: directory, ...copies }, now);
  } catch (error) {
    await disarmGuard(writer).catch(() => undefined);
    throw error;
  }
}

async function arm(
  writer: Writer,
  spec: GuardSpec,
  copies: Pick<Armed, "copies" | "saved" | "absent">,
  now: Date,
): Promise<Armed> {
  await assertUnmasked(writer, [GUARD_SERVICE, GUARD_TIMER, BOOT_TIMER]);
  const joinTimeoutS = Math.ceil(spec.joinTimeoutMs / 1000);
  await writeState(writer, REPORT_STATE, undefined);
  await readyDatabase(writer, copies.copies);
  const units = guardUnits(await copyBinary(writer, spec.program), joinTimeoutS);
  // The units are written before the state file, which tells other runs that the rollback is armed.
  for (const [name, text] of units) await writer.write(unitPath(name), text, 0o644);
  const armed: Armed = {
    node: spec.node,
    cluster: spec.cluster,
    unit: spec.unit,
    ...copies,
    armedAt: now.toISOString(),
    boot: await writer.text(BOOT_ID),
    firesAt: new Date(now.getTime() + (joinTimeoutS + AFTER_TIMEOUT_S) * 1000).toISOString(),
  };
  await writer.write(RUN_FILE, APPLY_UNIT, 0o600);
  await writer.write(JOINING_FILE, "", 0o600);
  await writeState(writer, ARMED_STATE, armed);
  await installUnit(writer, {
    enable: [unitFile(BOOT_TIMER, units.get(BOOT_TIMER) ?? "")],
    flush: [GUARD_DIR],
    restart: [GUARD_TIMER],
    failure: armFailed,
  });
  return armed;
}

/** Starts the rollback's timer again, so that it does not stop a run that is still at work. A failure does no harm. */
export async function postponeGuard(writer: Writer): Promise<void> {
  await writer.run(["systemctl", "restart", GUARD_TIMER], { timeoutMs: 15_000 }).catch(() => undefined);
}

/**
 * Copies the binary, because the one that is running may be on a USB stick, or be replaced by an upgrade. If /var is
 * mounted with noexec, the installed binary is used instead. A test run makes sure that the rollback can start it.
 */
async function copyBinary(writer: Writer, [file, ...script]: GuardSpec["program"]): Promise<string[]> {
  const binary = `${GUARD_DIR}/tailmox`;
  await runOrThrow(writer, ["install", "-D", "-m", "0700", file, binary], armFailed);
  const isInstalled = /^\/(usr|opt)\//.test(file);
  for (const program of isInstalled ? [binary, file] : [binary]) {
    const { exitCode } = await writer.run([program, ...script, "--version"], { timeoutMs: 30_000 });
    if (exitCode === 0) return [program, ...script];
  }
  throw new UserError(
    "E_GUARD",
    `the join was not started, because it could not be rolled back: ${binary} cannot be executed`,
    {
      likely: "/var is mounted with noexec",
      fix: `install -m 0755 ${file} ${PROGRAM}; then run ${PROGRAM} up`,
    },
  );
}

const armFailed: Failure = (command, likely) =>
  new UserError("E_GUARD", `the join was not started: ${command} failed`, {
    likely,
    fix: `check systemctl status and df -h /var/lib, then run ${advised("up")} again`,
  });

/**
 * /etc/pve is empty for a few seconds while a join replaces it. Proxmox's firewall would remove its rules then, and its
 * scheduler would see no jobs (docs/dev/facts/proxmox.md#joining-with-guests).
 */
const FROZEN = ["pve-firewall.service", "proxmox-firewall.service", "pvescheduler.service"] as const;

/** Failures are ignored, because a service that is not running cannot be frozen and does not need to be. */
export async function freezeServices(writer: Writer): Promise<void> {
  for (const unit of FROZEN) await writer.run(["systemctl", "freeze", unit], { timeoutMs: 15_000 });
}

/** Must be called however a join ends, because a frozen service cannot be restarted. */
export async function thawServices(writer: Writer): Promise<void> {
  for (const unit of FROZEN) await writer.run(["systemctl", "thaw", unit], { timeoutMs: 15_000 });
}

/** The commands with which systemd thaws the services. The leading hyphen allows them to fail. */
export const THAW: readonly Argv[] = FROZEN.map((unit) => ["-systemctl", "thaw", unit]);

/**
 * Removes the automatic rollback and keeps the backup. It can be repeated, and the rollback's own service may call it.
 */
export async function disarmGuard(writer: Writer): Promise<void> {
  // This comes first: without the file the service does nothing, even if the remaining steps fail.
  await writeState(writer, ARMED_STATE, undefined);
  await thawServices(writer);
  const files = [GUARD_SERVICE, GUARD_TIMER, BOOT_TIMER].map(unitPath);
  await removeUnit(writer, { stop: [GUARD_TIMER], disable: [BOOT_TIMER], files });
  await writer.run(["rm", "-rf", "--", GUARD_DIR, READY_DATABASE]);
  await writer.run(["sync", "--file-system", UNIT_DIR], { timeoutMs: SYNC_MS });
}

/**
 * Returns the rollback's units by name. There are two timers, because systemd fires an OnBootSec that has passed
 * immediately, and restarts OnActiveSec after a boot (systemd.timer(5)). None of the units waits for the network.
 */
export function guardUnits(program: readonly string[], joinTimeoutS: number): ReadonlyMap<string, string> {
  const service = `# Written by tailmox; removed when the join has succeeded or was undone.
[Unit]
Description=Restores this host if its join to a cluster fails (tailmox)
ConditionPathExists=${ARMED_FILE}
StartLimitIntervalSec=0

[Service]
Type=oneshot
ExecStart=${[...program, "guard", "restore"].join(" ")}
Environment=HOME=/root LC_ALL=C PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
TimeoutStartSec=600
Restart=on-failure
RestartSec=20
`;
  return new Map([
    [GUARD_SERVICE, service],
    [GUARD_TIMER, timer("after arming", `OnActiveSec=${joinTimeoutS + AFTER_TIMEOUT_S}`)],
    [
      BOOT_TIMER,
      `${timer("after a boot", `OnBootSec=${AFTER_BOOT_S}`)}
[Install]
WantedBy=timers.target
`,
    ],
  ]);
}

function timer(when: string, trigger: string): string {
  return `# Written by tailmox.
[Unit]
Description=tailmox: automatic rollback of a join, ${when}

[Timer]
${trigger}
AccuracySec=1s
Unit=${GUARD_SERVICE}
`;
}
