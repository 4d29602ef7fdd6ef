import { UserError } from "../errors.ts";
import { lastLines } from "../format.ts";
import { advised } from "../host/advised.ts";
import { clock } from "../host/clock.ts";
import type { Argv, Host, Reader } from "../host/host.ts";
import { plain } from "../host/log.ts";
import { updateLists } from "../host/packages.ts";
import { poll } from "../host/run.ts";
import { runTransient, type Transient } from "../host/transient.ts";
import { stopUnit } from "../host/unit.ts";
import { unix } from "../host/unix-text.ts";

const UNIT = "tailmox-upgrade.service";

/** Installs all updates, and keeps the configuration files that the owner has changed. Throws E_UPGRADE. */
export function installUpdates(
  host: Host,
  fixBroken: boolean,
  onProgress: (message: string) => void,
): Promise<void> {
  const args = ["dist-upgrade", ...(fixBroken ? ["--fix-broken"] : [])];
  return runApt(host, { args, updateFlags: [], again: advised("upgrade") }, onProgress);
}

interface AptJob {
  /** The arguments of apt-get, beginning with its command. */
  readonly args: readonly string[];
  /** The flags with which the package lists are updated first. Without this, they are not updated. */
  readonly updateFlags?: readonly string[];
  /** The command that resumes after a failure. */
  readonly again: string;
}

/**
 * apt runs in a unit, so that it continues while Tailscale restarts under this connection, and so that nothing
 * interrupts dpkg. If an earlier run has started the unit, this only waits for it. Throws E_UPGRADE.
 */
export async function runApt(host: Host, job: AptJob, onProgress: (message: string) => void): Promise<void> {
  const failed = (what: string, likely: string) =>
    new UserError("E_UPGRADE", what, {
      likely: likely.trim() || "it gave no reason",
      fix: `on ${host.name}: journalctl -u tailmox-upgrade. Correct the cause, then run ${job.again} to resume with ${host.name}`,
    });
  const wasInstalling = await isInstalling(host);
  if (!wasInstalling) await refreshLists(host, job, onProgress);
  // Another run may have started the unit meanwhile, and stopping it would interrupt apt.
  if (!wasInstalling && !(await isInstalling(host))) {
    await host.change(
      { what: `apt-get ${job.args[0]}`, undo: "see /var/log/apt/history.log" },
      async (writer) => {
        await stopUnit(writer, UNIT, 30_000);
        await writer.run(["systemctl", "reset-failed", UNIT], { timeoutMs: 30_000 });
        const argv: Argv = ["apt-get", ...APT_FLAGS, "--yes", ...job.args];
        const { exitCode, stderr } = await runTransient(writer, argv, INSTALL);
        if (exitCode !== 0) throw failed(`apt could not be started on ${host.name}`, stderr);
      },
    );
  }
  let heardMs = clock.monotonic();
  const state = await poll(INSTALL_MS, 3_000, async () => {
    const now = await unitState(host);
    if (now === undefined) {
      onProgress("the node is unreachable; Tailscale may be restarting");
      return clock.monotonic() - heardMs > SILENT_MS ? "silent" : undefined;
    }
    heardMs = clock.monotonic();
    if (now !== "activating") return now;
    onProgress((await journal(host, 1)).slice(0, 60) || "installing");
    return undefined;
  });
  if (state === "active") return;
  if (state === "failed") throw failed(`apt failed on ${host.name}`, await journal(host, 6));
  const why =
    state === "inactive"
      ? "the node was rebooted during the installation"
      : "apt may still be running; tailmox did not stop it";
  throw failed(`the result of apt on ${host.name} is unknown`, why);
}

async function refreshLists(
  host: Host,
  { updateFlags, again }: AptJob,
  onProgress: (message: string) => void,
): Promise<void> {
  if (updateFlags === undefined) return;
  const { exitCode, stderr } = await host.change({ what: "apt-get update", undo: "nothing" }, (writer) =>
    updateLists(writer, ["-q", "--error-on=any", ...updateFlags], onProgress),
  );
  if (exitCode === 0) return;
  throw new UserError("E_UPGRADE", `apt could not update its package lists on ${host.name}`, {
    likely: lastLines(stderr, 3) || "it gave no reason",
    fix: `on ${host.name}: apt-get update. When that works, run ${again} to resume with ${host.name}`,
  });
}

const INSTALL_MS = 3 * 3_600_000;
const SILENT_MS = 10 * 60_000;

const APT_FLAGS = "-q -o DPkg::Lock::Timeout=300 -o Dpkg::Options::=--force-confold -o Dpkg::Use-Pty=0".split(
  " ",
);

const INSTALL: Transient = {
  unit: UNIT,
  mode: "no-block",
  type: "oneshot",
  keepFailed: true,
  properties: [
    "RemainAfterExit=yes",
    "Environment=DEBIAN_FRONTEND=noninteractive LC_ALL=C HOME=/root",
    "KillMode=process",
    // After a power failure apt refuses to run until dpkg has. dpkg itself may fail, if dependencies are unmet.
    "ExecStartPre=-dpkg --force-confold --configure --pending",
    "ExecStartPost=sync",
  ],
};

/** Whether apt is still running for an earlier run. Its packages cannot be judged until it has ended. */
export async function isInstalling(host: Reader): Promise<boolean> {
  return (await unitState(host)) === "activating";
}

/** Returns undefined if the node does not answer. */
async function unitState(host: Reader): Promise<string | undefined> {
  const argv = ["systemctl", "show", UNIT, "--property=ActiveState,Job"] as const;
  const { stdout } = await host.run(argv, { timeoutMs: 20_000 });
  return unix(/^Job=\d/m).test(stdout) ? "activating" : unix(/^ActiveState=(\w+)$/m).exec(stdout)?.[1];
}

/** The last lines that apt and dpkg have printed. */
async function journal(host: Reader, lines: number): Promise<string> {
  const argv = [
    "journalctl",
    "--no-pager",
    "-b",
    "-o",
    "cat",
    `-n${lines}`,
    `_SYSTEMD_UNIT=${UNIT}`,
  ] as const;
  return plain((await host.run(argv, { timeoutMs: 20_000 })).stdout).trim();
}
