/** Runs a restore in a unit of its own, so that hours of work survive tailmox and its SSH session. */

import { UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Argv, Host, Reader } from "../../host/host.ts";
import { stopAsked } from "../../host/interrupt.ts";
import { plain } from "../../host/log.ts";
import { commandFailed, runOrThrow } from "../../host/run.ts";
import { runTransient } from "../../host/transient.ts";
import { unix } from "../../host/unix-text.ts";
import { UNDO } from "../../state/records/failover-file.ts";
import type { RestoreRecord } from "../../state/records/restores.ts";

function unitOf({ vmid }: RestoreRecord): string {
  return `tailmox-restore-${vmid}`;
}

export async function startUnit(host: Host, record: RestoreRecord, argv: Argv): Promise<void> {
  const unit = unitOf(record);
  const properties = [
    // The result has to stay readable for a run that resumes later.
    "RemainAfterExit=yes",
    `SyslogIdentifier=${unit}`,
    // The VM of a live restore must outlive the unit.
    ...(record.live ? ["KillMode=process"] : []),
  ];
  await host.change({ what: `restore ${record.backup} as guest ${record.vmid}`, undo: UNDO }, (writer) =>
    runTransient(writer, argv, {
      unit,
      type: "oneshot",
      mode: "no-block",
      keepFailed: true,
      properties,
      failure: commandFailed(host),
    }),
  );
}

interface UnitState {
  /** A unit is also "absent" after a reboot. */
  readonly state: "absent" | "running" | "done" | "failed";
  readonly tookMs: number;
}

/** Returns undefined if the node does not answer. */
async function tryReadUnit(host: Reader, record: RestoreRecord): Promise<UnitState | undefined> {
  const names = "LoadState,ActiveState,ExecMainStartTimestampMonotonic,ExecMainExitTimestampMonotonic";
  const { stdout } = await host.run(["systemctl", "show", unitOf(record), `--property=${names}`], {
    timeoutMs: 30_000,
  });
  const value = (name: string) => unix(new RegExp(`^${name}=(.*)$`, "m")).exec(stdout)?.[1];
  const active = value("ActiveState");
  if (active === undefined) return undefined;
  const tookUs =
    Number(value("ExecMainExitTimestampMonotonic")) - Number(value("ExecMainStartTimestampMonotonic"));
  const tookMs = tookUs > 0 ? tookUs / 1000 : 0;
  if (value("LoadState") === "not-found") return { state: "absent", tookMs };
  return { state: active === "active" ? "done" : active === "failed" ? "failed" : "running", tookMs };
}

const SILENCE_MS = 10 * 60_000;
const LONGEST_MS = 7 * 24 * 3_600_000;

/**
 * Waits until the unit is no longer running, or until `isEnough`. Throws E_INTERRUPTED, E_MEMBER_UNREACHED or E_RESTORE if it
 * gives up, and leaves the restore running then.
 */
export async function followUnit(
  host: Reader,
  record: RestoreRecord,
  onProgress: (message: string) => void,
  isEnough: () => Promise<boolean> = async () => false,
): Promise<UnitState> {
  const beganMs = clock.monotonic();
  const fix = "run the same command again to resume; it does not restore again what is finished";
  for (let heardMs = beganMs, pauseMs = 500; ; pauseMs = Math.min(5_000, 2 * pauseMs)) {
    const unit = await tryReadUnit(host, record);
    if (unit && (unit.state !== "running" || (await isEnough()))) return unit;
    if (unit) heardMs = clock.monotonic();
    if (stopAsked()) {
      throw new UserError("E_INTERRUPTED", `the restore of guest ${record.guest} continues on ${host.name}`, {
        likely: "Ctrl-C, a signal or a closed terminal stopped the wait for it",
        fix,
      });
    }
    if (clock.monotonic() - heardMs > SILENCE_MS || clock.monotonic() - beganMs > LONGEST_MS) {
      // The restore on a silent node may well succeed, so the failover's service has to look at it again.
      throw new UserError(
        unit ? "E_RESTORE" : "E_MEMBER_UNREACHED",
        `gave up waiting for the restore of guest ${record.guest}`,
        {
          likely: unit ? "it has been running for a week" : `${host.name} has not answered for 10 min`,
          fix,
        },
      );
    }
    onProgress(unit ? await readOutput(host, record, 1) : `${host.name} does not answer`);
    await clock.sleep(pauseMs);
  }
}

/** Waits only for the node to answer. Throws as `followUnit` does. */
export function readUnit(host: Reader, record: RestoreRecord): Promise<UnitState> {
  return followUnit(
    host,
    record,
    () => undefined,
    async () => true,
  );
}

/** The last lines that the restore has printed. */
export async function readOutput(host: Reader, record: RestoreRecord, lines: number): Promise<string> {
  const { stdout } = await host.run(
    ["journalctl", "--no-pager", "--quiet", "-t", unitOf(record), "-o", "cat", "-n", String(lines)],
    { timeoutMs: 30_000 },
  );
  // Proxmox quotes the whole command line of a program that has failed.
  return plain(stdout.trim()).replace(/command '(\S+) .*' failed/g, "$1 failed");
}

/** Ends the restore if it is running, and forgets its result. */
export async function removeUnit(host: Host, record: RestoreRecord): Promise<void> {
  const unit = unitOf(record);
  const state = (await tryReadUnit(host, record))?.state;
  if (state === "absent") return;
  await host.change({ what: `stop ${unit}`, undo: "nothing" }, async (writer) => {
    await runOrThrow(writer, ["systemctl", "stop", unit], commandFailed(host), { timeoutMs: 240_000 });
    // It fails for a unit that had succeeded, because stopping has unloaded that one.
    await writer.run(["systemctl", "reset-failed", unit], { timeoutMs: 30_000 });
  });
}
