import { longTime } from "../format.ts";
import type { Reader } from "../host/host.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { keyIs } from "../pve/traits/config-keys.ts";
import { sendingMs } from "../state/records/initial-syncs.ts";
import { formatRate } from "../state/uplinks.ts";

/** Whether a disk on ZFS is a clone of a template. Proxmox cannot migrate such a guest itself. */
export function isLinkedClone({ disks }: GuestSetup): boolean {
  return disks.some(({ volid, dataset }) => dataset !== undefined && volid.includes("/"));
}

interface Machine {
  readonly cpuModel: string;
  /** The version of Proxmox VE, such as "9.2". */
  readonly release: string;
}

export async function readMachine(host: Reader): Promise<Machine> {
  const [cpus, { stdout }] = await Promise.all([
    host.run(["grep", "-E", "-m1", "^model name", "/proc/cpuinfo"]),
    host.run(["dpkg-query", "-W", "pve-manager"]),
  ]);
  return { cpuModel: cpus.stdout, release: /\t(\d+\.\d+)/.exec(stdout)?.[1] ?? "" };
}

/** Beyond this, memory changes faster than it is sent, and Proxmox keeps raising the downtime that it allows. */
const LONGEST_LIVE_MS = 5 * 60_000;

/** Returns undefined if the guest can migrate live at this rate. */
export function whyNotLive(
  guest: GuestSetup,
  mbit: number | undefined,
  from: Machine,
  to: Machine,
): string | undefined {
  const { tool, settings, memoryBytes } = guest;
  if (tool === "pct") return "containers cannot migrate live";
  if (isLinkedClone(guest)) return "Proxmox cannot migrate a linked clone live";
  if ([...settings].some(([key, value]) => keyIs(key, "noLiveMigration") && !value.includes("spice")))
    return "it uses a local device of its node";
  if (/\b(?:host|max)\b/.test(settings.get("cpu") ?? "") && from.cpuModel !== to.cpuModel)
    return "the nodes have different CPUs";
  if (to.release.localeCompare(from.release, "en", { numeric: true }) < 0)
    return "the target runs an older Proxmox VE";
  if (mbit === undefined)
    return "the link speed is unknown (a live migration needs tailmox bandwidth measure, or --rate)";
  const ms = sendingMs(memoryBytes, mbit);
  return ms > LONGEST_LIVE_MS
    ? `sending its memory would take ${longTime(ms)} at ${formatRate(mbit)}`
    : undefined;
}
