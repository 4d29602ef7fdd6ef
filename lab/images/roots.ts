import { readFileSync } from "node:fs";
import { delimiter, join, resolve } from "node:path";
import { UserError } from "../../src/errors.ts";
import type { Scenario } from "../scenario.ts";

/** Roots for the hosts of every lab, as in PATH: how `npm run test:long -- --rootfs DIR` reaches the scenarios. */
export const ROOTS_VARIABLE = "TAILMOX_LAB_ROOTFS";

export function givenRoots(): string[] {
  return (process.env[ROOTS_VARIABLE] ?? "").split(delimiter).filter(Boolean);
}

/**
 * The same scenario on these root file systems: each Proxmox host takes the one of its release, and where there is none
 * the first, with that one's release. A plain host stays Debian, a host that names a root keeps it.
 */
export function onRoots(scenario: Scenario, roots: readonly string[]): Scenario {
  const known = roots.map((dir) => ({ rootfs: resolve(dir), release: releaseOf(dir) }));
  const hosts = scenario.hosts.map((host) => {
    if (host.plain || host.bayOf !== undefined || host.rootfs !== undefined) return host;
    return { ...host, ...(known.find(({ release }) => release === host.release) ?? known[0]) };
  });
  return { ...scenario, hosts };
}

/** Proxmox VE 8 stands on Debian 12, 9 on 13. Throws E_LAB_IMAGE. */
export function releaseOf(dir: string): "pve8" | "pve9" {
  const file = join(dir, "etc/os-release");
  try {
    const version = /^VERSION_ID="?(\d+)/m.exec(readFileSync(file, "utf8"))?.[1];
    if (version === "12") return "pve8";
    if (version === "13") return "pve9";
  } catch {
    // Said below.
  }
  throw new UserError("E_LAB_IMAGE", `${dir} does not contain a Debian 12 or 13 root file system`, {
    likely: "the path is wrong, or its build did not finish",
    fix: "build one with Proxmox's packages: npm run lab -- image --proxmox DIR",
  });
}
