import { GUARD_UNIT } from "../../cluster/lock.ts";
import { UserError } from "../../errors.ts";
import type { Host, Reader } from "../../host/host.ts";
import type { Failure } from "../../host/run.ts";
import { fillIn } from "../../host/script.ts";
import { installUnit, isActive, removeUnit, unitFile, unitPath } from "../../host/unit.ts";
import type { TuneTexts } from "../forecast/timers.ts";
import GUARD_TEMPLATE from "./tune-guard.sh" with { type: "text" };

const UNIT_PATH = unitPath(GUARD_UNIT);

/** Starts the rollback service on one node, and enables it at boot. Throws E_TUNE_GUARD. */
export async function armTuneGuard(host: Host, spec: TuneGuardSpec, texts: TuneTexts): Promise<void> {
  const undo = `systemctl disable --now ${GUARD_UNIT}; rm ${UNIT_PATH}`;
  await host.change({ what: `arm the automatic rollback of tune ${spec.id}`, undo }, async (writer) => {
    const directory = guardDirectory(spec);
    // The files are written concurrently, because each takes several round trips over SSH.
    await Promise.all([
      writer.write(`${directory}/old.conf`, texts.old, 0o600),
      writer.write(`${directory}/new.conf`, texts.new, 0o600),
      writer.write(`${directory}/back.conf`, texts.back, 0o600),
      writer.write(`${directory}/id`, `${spec.id}\n`, 0o600),
      writer.write(`${directory}/guard.sh`, guardScript(spec), 0o700),
    ]);
    const unit = unitFile(GUARD_UNIT, guardUnit(spec));
    const failure: Failure = (command, likely) => guardFailed(host.name, `${command}: ${likely}`);
    const options = { failure, timeoutMs: 30_000 };
    // It is started before it is enabled. A run that was killed in between would otherwise leave a service that blocks
    // the cluster lock, and that never removes itself because it is not running.
    await installUnit(writer, { files: [unit], start: [GUARD_UNIT], ...options });
    await installUnit(writer, { enable: [unit], flush: [directory], ...options });
  });
  if (!(await isGuarded(host))) throw guardFailed(host.name, "its service is not running");
}

/** Removes the rollback service. That is safe only if corosync.conf was never changed. */
export async function disarmTuneGuard(host: Host): Promise<void> {
  await host.change({ what: "disarm the automatic rollback", undo: "tailmox tune" }, (writer) =>
    removeUnit(writer, { disable: [GUARD_UNIT], files: [UNIT_PATH], timeoutMs: 30_000 }),
  );
}

/** Returns true if the rollback service of any tuning is running on this node. */
export function isGuarded(reader: Reader): Promise<boolean> {
  return isActive(reader, GUARD_UNIT);
}

function guardFailed(name: string, likely: string): UserError {
  return new UserError("E_TUNE_GUARD", `the automatic rollback could not be armed on ${name}`, {
    likely,
    fix: `corosync.conf was not changed. On ${name}, check systemctl status ${GUARD_UNIT}`,
  });
}

/** The parameters of one node's rollback service. */
interface TuneGuardSpec {
  /** The ID of the tuning, as 16 hexadecimal digits. */
  readonly id: string;
  /** The node's turn, counted from 0. Each rank waits 5 s longer before it rolls back the whole cluster. */
  readonly rank: number;
  /** The time after which the old settings are restored unless the new ones have been confirmed. */
  readonly withinS: number;
}

export function guardDirectory({ id }: Pick<TuneGuardSpec, "id">): string {
  return `/var/lib/tailmox/tune/${id}`;
}

/** The service also starts at boot, so that a power failure cannot leave a node with half a change. */
function guardUnit(spec: TuneGuardSpec): string {
  return `# Written by tailmox tune.
[Unit]
Description=tailmox: rolls back new corosync settings unless they are confirmed

[Service]
ExecStart=/bin/sh ${guardDirectory(spec)}/guard.sh
Restart=on-failure
RestartSec=2

[Install]
WantedBy=multi-user.target
`;
}

/**
 * Returns the rollback script. It is a shell script, because the other nodes need not have tailmox. Its directory holds
 * old.conf, new.conf and back.conf. The last has the old settings with the highest config_version, so that no node can
 * overrule them.
 * - When the record in /etc/pve has this ID, the script exits. If it has rolled back alone, it first follows the
 *   others.
 * - After a total of 20 s without quorum, it copies back.conf to /etc/corosync and restarts corosync. Once there is
 *   quorum again, it copies the file to /etc/pve for all nodes.
 * - At the deadline, or after a reboot, it copies back.conf to /etc/pve, and all nodes reload it.
 * A corosync.conf that is none of the three files is somebody else's work, and is left alone.
 */
export function guardScript({ id, rank, withinS }: TuneGuardSpec): string {
  return fillIn(GUARD_TEMPLATE, { ID: id, RANK: rank, WITHIN: withinS });
}
