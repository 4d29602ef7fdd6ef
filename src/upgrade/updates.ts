import { UserError } from "../errors.ts";
import { lastLines } from "../format.ts";
import { LIST_REBOOT_REASONS, LIST_UPDATES } from "../host/apt-updates.ts";
import type { Argv, Host, Reader } from "../host/host.ts";
import { plain } from "../host/log.ts";
import { versionThere } from "../host/program.ts";
import { poll } from "../host/run.ts";
import { VERSION } from "../version.ts";

/** One package that apt would change. */
export interface Update {
  readonly name: string;
  /** null: it is new. */
  readonly from: string | null;
  /** null: it is removed. */
  readonly to: string | null;
}

/** What there is to do on one member. */
export interface Updates {
  readonly packages: readonly Update[];
  /** The version of its tailmox, where that is older than this one and no package brings another. */
  readonly oldTailmox: string | undefined;
  /** A kernel comes, or a reboot is owed already. A package may still ask for one. */
  readonly reboots: boolean;
}

/** Changes nothing. Throws E_UPGRADE_REFUSED where apt fails, or would do more than an update. */
export async function readUpdates(host: Reader): Promise<Updates> {
  const [listed, owed, there] = await Promise.all([
    host.run(LIST_UPDATES, { timeoutMs: 600_000 }),
    readRebootReasons(host),
    versionThere(host),
  ]);
  if (listed.exitCode !== 0) {
    throw new UserError("E_UPGRADE_REFUSED", `apt on ${host.name} cannot say what is new`, {
      likely: lastLines(listed.stderr, 3) || "it gave no reason",
      fix: `on ${host.name}: apt-get update; without a subscription, switch the enterprise repositories off`,
    });
  }
  const packages = parseUpdates(listed.stdout);
  await assertOnlyUpdates(host, packages);
  const isOld = there !== undefined && Bun.semver.order(there, VERSION) < 0;
  return {
    packages,
    oldTailmox: isOld && !packages.some(({ name }) => name === "tailmox") ? there : undefined,
    reboots: owed.length > 0 || packages.some(isKernel),
  };
}

/** Reads `apt-get --simulate`: "Inst NAME [OLD] (NEW ...)", "Remv NAME [OLD]". */
function parseUpdates(text: string): Update[] {
  const lines = text.matchAll(/^(?:Inst|Remv) ([\w.+:-]+)(?: \[([\w.+:~-]+)\])?(?: \(([\w.+:~-]+) )?/gm);
  return [...lines].map(([, name = "", from = null, to = null]) => ({ name, from, to }));
}

export function isKernel({ name, to }: Update): boolean {
  return to !== null && /^(?:(?:proxmox|pve)-kernel-\d|linux-image-)/.test(name);
}

async function assertOnlyUpdates(host: Reader, packages: readonly Update[]): Promise<void> {
  const major = (version: string) => Number.parseInt(version, 10);
  // base-files has the number of Debian's release.
  const leap = packages.find(
    ({ name, from, to }) =>
      ["pve-manager", "base-files"].includes(name) && from && to && major(to) > major(from),
  );
  if (leap) {
    const what = `${leap.name} ${leap.from} to ${leap.to}`;
    throw new UserError(
      "E_UPGRADE_REFUSED",
      `the repositories of ${host.name} lead to another major version`,
      {
        likely: `apt would bring ${what}, which takes a person at each step${await checklistWords(host)}`,
        fix: "follow Proxmox's manual, one host at a time: https://pve.proxmox.com/wiki/Category:Upgrade",
      },
    );
  }
  const lost = packages.find(({ name, to }) => to === null && NEEDED.includes(name));
  if (!lost) return;
  throw new UserError("E_UPGRADE_REFUSED", `apt on ${host.name} would remove ${lost.name}`, {
    likely: "its repositories do not fit each other, or one of them is missing",
    fix: `on ${host.name}: apt-get update; apt-get --simulate dist-upgrade`,
  });
}

const NEEDED = ["proxmox-ve", "pve-manager", "pve-cluster", "corosync", "tailscale", "openssh-server"];

/** What Proxmox's own checklist says; "" where it has none. */
async function checklistWords(host: Reader): Promise<string> {
  const { stdout } = await host.run(["pve8to9"], { timeoutMs: 300_000 });
  // It has colours in a pipe, too.
  const counts = /WARNINGS: *(\d+)\n.*FAILURES: *(\d+)/.exec(stdout);
  return counts ? `; pve8to9 there counts failures: ${counts[2]}, warnings: ${counts[1]}` : "";
}

/** Throws E_UPGRADE where the host does not say. */
export async function readRebootReasons(host: Reader): Promise<string[]> {
  const { exitCode, stdout, stderr } = await host.run(LIST_REBOOT_REASONS, { timeoutMs: 30_000 });
  if (exitCode === 0) return plain(stdout).split("\n").filter(Boolean);
  throw failed(`${host.name} does not say whether it needs a reboot`, stderr, host);
}

const UNIT = "tailmox-upgrade.service";

/**
 * Installs all updates, in a unit: it goes on while Tailscale restarts under this very connection, and nobody ends dpkg
 * half way. One that an earlier run has started is waited for. Files that the owner has changed stay. Throws E_UPGRADE.
 */
export async function installUpdates(host: Host, doing: (words: string) => void): Promise<void> {
  if ((await unitState(host)) !== "activating") {
    await host.change(
      { what: "apt-get dist-upgrade", undo: "see /var/log/apt/history.log" },
      async (writer) => {
        await writer.run(["systemctl", "stop", UNIT], { timeoutMs: 30_000 });
        await writer.run(["systemctl", "reset-failed", UNIT], { timeoutMs: 30_000 });
        const { exitCode, stderr } = await writer.run(INSTALL, { timeoutMs: 30_000 });
        if (exitCode !== 0) throw failed(`apt could not be started on ${host.name}`, stderr, host);
      },
    );
  }
  let heardMs = performance.now();
  const state = await poll(INSTALL_MS, 3_000, async () => {
    const now = await unitState(host);
    if (now === undefined) {
      doing("it does not answer; Tailscale may be restarting");
      return performance.now() - heardMs > SILENT_MS ? "silent" : undefined;
    }
    heardMs = performance.now();
    if (now !== "activating") return now;
    doing((await journal(host, 1)).slice(0, 60) || "installing");
    return undefined;
  });
  if (state === "active") return;
  if (state === "failed") throw failed(`apt failed on ${host.name}`, await journal(host, 6), host);
  const why =
    state === "inactive" ? "it was rebooted meanwhile" : "it may still be at work, and was not ended";
  throw failed(`nobody knows how apt ended on ${host.name}`, why, host);
}

const INSTALL_MS = 3 * 3_600_000;
const SILENT_MS = 10 * 60_000;

const APT = "apt-get -q -o DPkg::Lock::Timeout=300 -o Dpkg::Options::=--force-confold -o Dpkg::Use-Pty=0";

/** With dpkg first, for what a power cut has left half done. */
const INSTALL: Argv = [
  "systemd-run",
  ...["--quiet", "--no-block", `--unit=${UNIT}`, "--service-type=oneshot", "--remain-after-exit"],
  ...["--setenv=DEBIAN_FRONTEND=noninteractive", "--setenv=LC_ALL=C", "--setenv=HOME=/root"],
  "--property=KillMode=process",
  "--property=ExecStartPre=-dpkg --force-confold --configure --pending",
  `--property=ExecStartPre=${APT} --error-on=any update`,
  "--property=ExecStartPost=sync",
  ...["--", ...APT.split(" "), "--yes", "dist-upgrade"],
];

/** Undefined where the host does not answer. */
async function unitState(host: Reader): Promise<string | undefined> {
  const argv = ["systemctl", "show", UNIT, "--property=ActiveState,Job"] as const;
  const { stdout } = await host.run(argv, { timeoutMs: 20_000 });
  return /^Job=\d/m.test(stdout) ? "activating" : /^ActiveState=(\w+)$/m.exec(stdout)?.[1];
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

function failed(what: string, likely: string, { name }: Reader): UserError {
  return new UserError("E_UPGRADE", what, {
    likely: likely.trim() || "it gave no reason",
    fix: `on ${name}: journalctl -u tailmox-upgrade; mend that, then tailmox upgrade goes on with ${name}`,
  });
}
