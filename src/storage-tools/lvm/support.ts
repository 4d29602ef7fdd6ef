import { adviceToRelease } from "../../host/boot-choice.ts";
import type { Reader } from "../../host/host.ts";
import { commandFailed, runOrThrow } from "../../host/run.ts";
import { trim } from "../../host/unix-text.ts";

interface ThinObstacle {
  readonly kind: "kernel";
  /** It is false where the kernel may have the fix although its version does not show that. */
  readonly isCertain: boolean;
  /** Whether the ordinary updates bring a fixed kernel, which the host then boots by itself. */
  readonly comesWithUpdates: boolean;
  readonly what: string;
  readonly fix: string;
}

/** Why thin snapshots are not safe on this host (docs/dev/facts/lvm-thin.md#cve-2026-46107). */
export async function thinObstacles(host: Reader): Promise<ThinObstacle[]> {
  const release = trim((await runOrThrow(host, ["uname", "-r"], commandFailed(host))).stdout);
  const isFixed = hasRefcountFix(release);
  if (isFixed) return [];
  const isCertain = isFixed === false;
  const isVersion8 = /^(?:5\.|6\.(?:[0-8]|11)\.)|bpo12/.test(release);
  const [series, first] = isVersion8 ? ["6.8", "6.8.12-31"] : ["7.0", "7.0.12"];
  const [installed, beforehand] = await Promise.all([
    host.list("/boot"),
    adviceToRelease(host, series, isSafeForThin),
  ]);
  // The boot loader prefers the highest version, and the later series for Proxmox VE 8 lack the fix.
  const isOutranked =
    isVersion8 && [release, ...installed].some((name) => /^(?:vmlinuz-)?6\.11\.|bpo12/.test(name));
  const older = isOutranked ? ", which you select with proxmox-boot-tool kernel pin" : "";
  return [
    {
      kind: "kernel",
      isCertain,
      comesWithUpdates: release.endsWith("-pve") && older === "" && beforehand === "",
      what: `the kernel ${release} of ${host.name} ${isCertain ? "has" : "may have"} a bug that can damage a thin pool with snapshots (CVE-2026-46107)`,
      fix: `${beforehand}on ${host.name}, run: apt update && apt install proxmox-kernel-${series}; then reboot into ${first} or a later ${series} kernel${older}. ${WITHOUT_SUBSCRIPTION}`,
    },
  ];
}

const WITHOUT_SUBSCRIPTION =
  "Without a subscription, first disable the enterprise repositories and add No-Subscription in the web interface (Updates, Repositories)";

export function isSafeForThin(release: string): boolean {
  return hasRefcountFix(release) === true;
}

/** Returns undefined if that is not known. */
function hasRefcountFix(release: string): boolean | undefined {
  const [, major = 0, minor = 0, patch = 0, build = 0] = (
    /^(\d+)\.(\d+)\.(\d+)(?:-(\d+))?/.exec(release) ?? []
  ).map(Number);
  const series = `${major}.${minor}`;
  if (major > 7 || (major === 7 && minor > 0) || patch >= (FIXED_UPSTREAM[series] ?? Infinity)) return true;
  if (!release.endsWith("-pve")) return undefined;
  if (series === "6.8") return patch === 12 && build >= 31;
  // Ubuntu's sources for these builds are younger than the fix, and Proxmox's changelog does not say what they contain.
  const mayHaveIt = (series === "6.17" && patch === 13 && build >= 8) || (series === "7.0" && patch === 6);
  return mayHaveIt || (series === "6.14" && patch === 11 && build > 9) ? undefined : false;
}

const FIXED_UPSTREAM: Readonly<Record<string, number>> = {
  "6.1": 175,
  "6.6": 140,
  "6.12": 88,
  "6.18": 30,
  "7.0": 7,
};
