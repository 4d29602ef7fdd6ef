/**
 * Installs the protection of unreplicated data on a node. It has two halves. protect.sh always runs and only ever adds
 * holds and copies of /etc/pve; it is a shell script so that it can run early in the boot and costs little memory.
 * tailmox itself runs only while there are holds, and decides what becomes of them (src/failover/unreplicated/holds.ts).
 * With ZFS, give-way.pl runs beside protect.sh, and keeps the holds from making a restore, a deletion or a rollback in Proxmox fail.
 * protect.sh sleeps until a file changes, so each new input of its loops must be among the paths of its `pause`.
 */

import { UserError } from "../errors.ts";
import { lastLines } from "../format.ts";
import type { Host, Reader } from "../host/host.ts";
import { assertUnmasked, isMasked } from "../host/mask.ts";
import { PROGRAM } from "../host/programs.ts";
import { type Failure, runOrThrow } from "../host/run.ts";
import { runsReplacedScript } from "../host/running-unit.ts";
import { hasFiles, installUnit, isActive, unitFile } from "../host/unit.ts";
import PERIODS_TEXT from "../quorum/splits/periods.pl" with { type: "text" };
import { PERIODS_SCRIPT } from "../quorum/splits/periods.ts";
import { COMPARE_UNIT, GIVE_WAY_SCRIPT, PROTECT_UNIT, SCRIPT_PATH } from "../state/records/hold-units.ts";
import AWAIT_CHANGE_TEXT from "./await-change.pl" with { type: "text" };
import GIVE_WAY_TEXT from "./give-way.pl" with { type: "text" };
import SCRIPT from "./protect.sh" with { type: "text" };

/** sshd waits for the holds, but for a minute at most and also if they fail, so that nobody is locked out. */
const PROTECT = `# Written by tailmox. See: tailmox help failover
[Unit]
Description=tailmox: protects data that has not been replicated
After=zfs-import.target zfs-mount.service
Before=ssh.service
ConditionPathExists=${PROGRAM}
StartLimitIntervalSec=0

[Service]
Environment=LC_ALL=C
ExecStartPre=-/bin/sh ${SCRIPT_PATH} hold
ExecStart=/bin/sh ${SCRIPT_PATH} watch
TimeoutStartSec=60
TimeoutStopSec=5
Restart=always
RestartSec=10

[Install]
WantedBy=multi-user.target
`;

const COMPARE = `# Written by tailmox. ${PROTECT_UNIT} starts it, and it ends when no holds are left.
[Unit]
Description=tailmox: compares held volumes with each guest's current node
After=pve-cluster.service
StartLimitIntervalSec=0

[Service]
Type=exec
ExecStart=${PROGRAM} takeover --compare
Environment=HOME=/root
# It may wait for a node for weeks.
Environment=BUN_GC_TIMER_DISABLE=1
TimeoutStopSec=5
Restart=on-failure
RestartSec=10
`;

const PROTECT_FILE = unitFile(PROTECT_UNIT, PROTECT);
const FILES = [
  { path: "/var/lib/tailmox/await-change.pl", text: AWAIT_CHANGE_TEXT },
  { path: PERIODS_SCRIPT, text: PERIODS_TEXT },
  { path: GIVE_WAY_SCRIPT, text: GIVE_WAY_TEXT },
  { path: SCRIPT_PATH, text: SCRIPT },
  unitFile(COMPARE_UNIT, COMPARE),
  PROTECT_FILE,
];

/** The files alone prove nothing, because an update may have been interrupted before the restart. */
export async function hasCurrentHoldService(node: Reader): Promise<boolean> {
  const [isRunning, hasCurrentFiles] = await Promise.all([
    isActive(node, PROTECT_UNIT),
    hasFiles(node, FILES),
  ]);
  if (!hasCurrentFiles) return false;
  return (
    (isRunning && !(await runsReplacedScript(node, PROTECT_UNIT, SCRIPT_PATH))) ||
    isMasked(node, PROTECT_UNIT)
  );
}

export async function startHoldService(node: Host): Promise<void> {
  await node.change({ what: `start ${PROTECT_UNIT}`, undo: `sh ${SCRIPT_PATH} remove` }, async (writer) => {
    // The files are flushed because the protection is needed most at the boot after a power failure.
    await installUnit(writer, {
      files: FILES,
      enable: [PROTECT_FILE],
      flush: [SCRIPT_PATH, PERIODS_SCRIPT, GIVE_WAY_SCRIPT],
      restart: [PROTECT_UNIT],
      unlessMasked: [PROTECT_UNIT, COMPARE_UNIT],
      failure,
    });
  });
}

/** Starts the service's scripts again, also if all its files are in place. */
export async function restartHoldService(node: Host): Promise<void> {
  await assertUnmasked(node, [PROTECT_UNIT]);
  await node.change({ what: `restart ${PROTECT_UNIT}`, undo: "nothing to undo" }, (writer) =>
    runOrThrow(writer, ["systemctl", "restart", PROTECT_UNIT], failure, { timeoutMs: 90_000 }),
  );
}

export async function hasHoldService(node: Reader): Promise<boolean> {
  return (await node.text(SCRIPT_PATH)) !== undefined;
}

/** Releases the holds of a standalone host. Throws E_COPY_IN_THE_WAY on a cluster node that still has some. */
export async function removeHoldService(node: Host): Promise<void> {
  const { exitCode, stderr } = await node.change(
    { what: `remove ${PROTECT_UNIT}`, undo: "tailmox up" },
    (writer) => writer.run(["sh", SCRIPT_PATH, "remove"], { timeoutMs: 600_000 }),
  );
  if (exitCode === 0) return;
  throw new UserError("E_COPY_IN_THE_WAY", `${node.name} still has ZFS holds that only tailmox releases`, {
    likely: lastLines(stderr, 3),
    fix: `on ${node.name}, release them as this list says, and then run the same command again: tailmox doctor --space`,
  });
}

const failure: Failure = (command, likely) =>
  new UserError("E_COMMAND_FAILED", `${command} failed`, {
    likely,
    fix: `check systemctl status ${PROTECT_UNIT}, then run the same command again`,
  });

/** Has the node compare its volumes with their guests'. It does not wait, and a masked unit is no error. */
export async function startComparison(node: Host): Promise<void> {
  await node.change({ what: `start ${COMPARE_UNIT}`, undo: "nothing" }, (writer) =>
    writer.run(["systemctl", "start", "--no-block", COMPARE_UNIT], { timeoutMs: 10_000 }),
  );
}
