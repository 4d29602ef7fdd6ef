import { UserError } from "../errors.ts";
import { lastLines, size } from "../format.ts";
import { advised } from "../host/advised.ts";
import { parseFreeBytes } from "../host/free-space.ts";
import type { Reader } from "../host/host.ts";
import { plain } from "../host/log.ts";
import { versionThere } from "../host/program.ts";
import { LIST_REBOOT_REASONS, LIST_UPDATES } from "../host/programs.ts";
import { runOrThrow } from "../host/run.ts";
import { unix } from "../host/unix-text.ts";
import { VERSION } from "../version.ts";
import { type Kernels, kernelToTry, readKernels } from "./kernel.ts";
import { readInstallation } from "./tailmox.ts";

/** One package that apt would change. */
export interface Update {
  readonly name: string;
  /** It is null for a new package. */
  readonly from: string | null;
  /** It is null for a package that is removed. */
  readonly to: string | null;
}

/** What is to be updated on one node. */
export interface Updates {
  readonly packages: readonly Update[];
  /** The version of its tailmox, if that is older than this one, not on hold, and no package replaces it. */
  readonly oldTailmox: string | undefined;
  /** Packages that dpkg has left unpacked, unconfigured or half installed. */
  readonly unfinished: readonly string[];
  /** Packages with an update that apt will not install, because they are on hold or their dependencies are. */
  readonly heldBack: readonly string[];
  readonly kernels: Kernels;
  /** A new kernel is among the packages, or a reboot is pending already. If not, a package may still ask for one. */
  readonly reboots: boolean;
}

/** Changes nothing. Throws E_UPGRADE_REFUSED if apt fails, would do more than an update, or would run out of space. */
export async function readUpdates(host: Reader): Promise<Updates> {
  const [listed, kernels, there] = await Promise.all([
    host.run(LIST_UPDATES, { timeoutMs: 600_000 }),
    readKernels(host),
    versionThere(host),
  ]);
  if (listed.exitCode !== 0) {
    // On a full disk apt's own errors speak of bad signatures.
    await assertSpace(host, "/var", RESERVE_BYTES);
    const isEnterprise = /\b401\b|enterprise/.test(listed.stderr);
    throw new UserError("E_UPGRADE_REFUSED", `apt on ${host.name} cannot list the available updates`, {
      likely: lastLines(listed.stderr, 3) || "it gave no reason",
      fix: isEnterprise
        ? `without a subscription, disable the enterprise repositories and enable pve-no-subscription, ${whereRepositories(host)}`
        : `on ${host.name}, these show the cause: apt-get update; apt-get --simulate dist-upgrade`,
    });
  }
  const packages = parseUpdates(listed.stdout);
  await assertOnlyUpdates(host, packages);
  await assertProxmoxRepository(host, valuesOf(listed.stdout, "Offered"));
  if (packages.length > 0) await assertSpaceFor(host, listed.stdout, packages);
  const isOld = there !== undefined && Bun.semver.order(there, VERSION) < 0;
  const isHeld = isOld && (await readInstallation(host)).isHeld;
  const keptBack = unix(/^The following packages have been kept back:\n((?: .*\n)+)/m).exec(
    listed.stdout,
  )?.[1];
  return {
    packages,
    oldTailmox: isOld && !isHeld && !packages.some(({ name }) => name === "tailmox") ? there : undefined,
    unfinished: valuesOf(listed.stdout, "Unfinished"),
    heldBack: [...new Set([...(keptBack?.match(/[\w.+:-]+/g) ?? []), ...(isHeld ? ["tailmox"] : [])])],
    kernels,
    reboots: (packages.some(isKernel) && !staysOnKernel(kernels)) || (await needsReboot(host, kernels)),
  };
}

function valuesOf(text: string, key: "Offered" | "Unfinished"): string[] {
  return [...text.matchAll(unix(new RegExp(`^${key} ([\\w.+:~-]+)$`, "gm")))].flatMap(
    ([, value]) => value ?? [],
  );
}

/** Reads `apt-get --simulate`: "Inst NAME [OLD] (NEW ...)", "Remv NAME [OLD]". */
function parseUpdates(text: string): Update[] {
  const lines = text.matchAll(
    unix(/^(?:Inst|Remv) ([\w.+:-]+)(?: \[([\w.+:~-]+)\])?(?: \(([\w.+:~-]+) )?/gm),
  );
  return [...lines].map(([, name = "", from = null, to = null]) => ({ name, from, to }));
}

export function isKernel({ name, to }: Update): boolean {
  return to !== null && /^(?:(?:proxmox|pve)-kernel-\d|linux-image-)/.test(name);
}

async function assertOnlyUpdates(host: Reader, packages: readonly Update[]): Promise<void> {
  const major = (version: string) => Number.parseInt(version, 10);
  // The major version of base-files is that of the Debian release.
  const jump = packages.find(
    ({ name, from, to }) =>
      ["pve-manager", "base-files"].includes(name) && from && to && major(to) > major(from),
  );
  if (jump) {
    const what = `${jump.name} ${jump.from} to ${jump.to}`;
    throw new UserError(
      "E_UPGRADE_REFUSED",
      `the repositories of ${host.name} point to a new major version`,
      {
        likely: `apt would upgrade ${what}, and a major upgrade must be done manually${await checklistSummary(host)}`,
        fix: "follow Proxmox's manual, one node at a time: https://pve.proxmox.com/wiki/Category:Upgrade",
      },
    );
  }
  const removed = packages.find(({ name, to }) => to === null && NEEDED.includes(name));
  if (!removed) return;
  throw new UserError("E_UPGRADE_REFUSED", `apt on ${host.name} would remove ${removed.name}`, {
    likely: "its repositories do not match each other, or one of them is missing",
    fix: `on ${host.name}: apt-get update; apt-get --simulate dist-upgrade`,
  });
}

const NEEDED = ["proxmox-ve", "pve-manager", "pve-cluster", "corosync", "tailscale", "openssh-server"];

/** The result of Proxmox's own checklist, or "" if the node has none. */
async function checklistSummary(host: Reader): Promise<string> {
  const { stdout } = await host.run(["pve8to9"], { timeoutMs: 300_000 });
  // The output has colour codes even in a pipe.
  const counts = /WARNINGS: *(\d+)\n.*FAILURES: *(\d+)/.exec(stdout);
  return counts ? `; pve8to9 on that node reports failures: ${counts[2]}, warnings: ${counts[1]}` : "";
}

/** Without a repository for this release apt finds no Proxmox updates, which looks the same as being up to date. */
async function assertProxmoxRepository(host: Reader, offered: readonly string[]): Promise<void> {
  const { stdout } = await host.run(["pveversion"], { timeoutMs: 120_000 });
  const major = Number(/^pve-manager\/(\d+)/.exec(stdout)?.[1] ?? 0);
  if (offered.some((version) => Number.parseInt(version, 10) >= major)) return;
  throw new UserError("E_UPGRADE_REFUSED", `${host.name} has no repository for its release of Proxmox VE`, {
    likely:
      offered.length === 0
        ? "none of its repositories has pve-manager, so it gets no Proxmox updates"
        : `it runs version ${major}, but its repositories have pve-manager ${offered[0]}, for an older Debian`,
    fix: `enable pve-enterprise, or pve-no-subscription if you have no subscription, ${whereRepositories(host)}`,
  });
}

function whereRepositories({ name }: Reader): string {
  return `in the web interface (${name}, Updates, Repositories); then run ${advised("upgrade")} again`;
}

/** Space for dpkg's backup copies, an initramfs and logs. pmxcfs stops taking changes when its disk is full. */
const RESERVE_BYTES = 500e6;
/** Space for one kernel and its initramfs, where /boot is a small file system of its own. */
const BOOT_BYTES = 200e6;

/** Both /usr and /var must have space for everything, because they usually are one file system. */
async function assertSpaceFor(host: Reader, listed: string, packages: readonly Update[]): Promise<void> {
  const bytes = (pattern: RegExp) => {
    const [, number = "0", unit = ""] = pattern.exec(listed) ?? [];
    return Number(number.replaceAll(",", "")) * 1000 ** ["", "k", "M", "G"].indexOf(unit);
  };
  const needed =
    bytes(unix(/^Need to get ([\d.,]+) ([kMG]?)B/m)) +
    bytes(unix(/^After this operation, ([\d.,]+) ([kMG]?)B of additional/m)) +
    RESERVE_BYTES;
  await Promise.all([
    assertSpace(host, "/var", needed),
    assertSpace(host, "/usr", needed),
    ...(packages.some(isKernel) ? [assertSpace(host, "/boot", BOOT_BYTES)] : []),
  ]);
}

async function assertSpace(host: Reader, path: string, neededBytes: number): Promise<void> {
  const { stdout, stderr } = await host.run(["df", "--output=avail", "-B1", path], { timeoutMs: 30_000 });
  const free = parseFreeBytes(stdout);
  if (free !== undefined && free >= neededBytes) return;
  const what = free === undefined ? "an unknown amount of" : "too little";
  throw new UserError("E_UPGRADE_REFUSED", `${host.name} has ${what} free space in ${path}`, {
    likely:
      free === undefined
        ? lastLines(stderr, 1) || "df gave no answer"
        : `${size(free)} is free, and the upgrade needs ${size(neededBytes)}`,
    fix: `on ${host.name}, apt-get clean deletes downloaded packages, and apt-get autoremove offers to remove old kernels`,
  });
}

/** Throws E_UPGRADE if the node does not answer. */
export async function needsReboot(host: Reader, kernels: Kernels): Promise<boolean> {
  const failure = (_: string, likely: string) =>
    new UserError("E_UPGRADE", `could not determine whether ${host.name} needs a reboot`, {
      likely,
      fix: `run tailmox doctor, then run ${advised("upgrade")} again`,
    });
  const { stdout } = await runOrThrow(host, LIST_REBOOT_REASONS, failure, { timeoutMs: 30_000 });
  const reasons = plain(stdout).split("\n").filter(Boolean);
  const isOtherKernel = (name: string) =>
    (name.startsWith("vmlinuz-") || isKernel({ name, from: null, to: "" })) &&
    !name.includes(kernels.running);
  // After a power failure the new kernel may date from before this boot, and so be missing from the reasons.
  return (
    kernelToTry(kernels) !== undefined ||
    reasons.some((reason) => !(isOtherKernel(reason) && staysOnKernel(kernels)))
  );
}

/** The owner has pinned the running kernel, so a reboot would not bring another one. */
function staysOnKernel({ ownChoice, running }: Kernels): boolean {
  return ownChoice?.kernel === running;
}

/** A restarted tailscaled needs the control server, just as a boot does. */
export function restartsTailscale({ packages }: Updates): boolean {
  return packages.some(({ name }) => name === "tailscale");
}
