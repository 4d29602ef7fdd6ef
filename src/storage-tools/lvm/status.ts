/** What the kernel knows about thin pools. Asking it takes no lock of LVM, and wakes no disk. */

import type { Argv, Host, Reader } from "../../host/host.ts";
import { isMissing, type RunResult, waitFor } from "../../host/run.ts";
import { deviceName, POOL_STATUS } from "./health.ts";
import { findLv, type LvName, lvPath } from "./list.ts";
import { END_USERS, LIST_HOLDERS, thinFailure } from "./programs.ts";

export interface PoolStatus extends LvName {
  readonly sizeBytes: number;
  readonly metadataBytes: number;
  /** It changes whenever a volume is created or removed. */
  readonly transactionId: string;
  /** The used shares, from 0 to 1. A pool that has failed has none. */
  readonly used: { readonly data: number; readonly metadata: number } | undefined;
  /** While a snapshot of the metadata is reserved, deleting a volume frees nothing. */
  readonly isReserved: boolean;
  readonly isDamaged: boolean;
  /** Its line in the output of POOL_STATUS. */
  readonly line: string;
}

/** Lists the active pools. Throws if that fails. */
export async function readPoolStatus(host: Reader): Promise<PoolStatus[]> {
  return (await ask(host, POOL_STATUS)).split("\n").flatMap((line) => {
    const [device = "", , sectors, target, transactionId = "", metadata, data, root = "-", ...flags] =
      line.split(" ");
    if (target !== "thin-pool") return [];
    const [vg = "", name = ""] = (device.match(/(?:--|[^-:])+/g) ?? []).map((part) =>
      part.replaceAll("--", "-"),
    );
    const used = data && metadata ? { data: shareOf(data), metadata: shareOf(metadata) } : undefined;
    const isDamaged = !used || flags.includes("ro") || flags.includes("needs_check");
    return {
      vg,
      name,
      sizeBytes: 512 * Number(sectors),
      metadataBytes: 4_096 * Number(metadata?.split("/")[1] ?? 0),
      transactionId,
      used,
      isReserved: root !== "-",
      isDamaged,
      line,
    };
  });
}

function shareOf(fraction: string): number {
  const [used = 0, total = 1] = fraction.split("/").map(Number);
  return used / total;
}

/** Whichever of data and metadata runs out first stops the guests. */
export function fullness({ used }: PoolStatus): number {
  return Math.max(used?.data ?? 0, used?.metadata ?? 0);
}

export async function hasSuspendedDevice(host: Reader): Promise<boolean> {
  return (await ask(host, ["dmsetup", "info", "-c", "--noheadings", "-o", "suspended"])).includes(
    "Suspended",
  );
}

async function ask(host: Reader, argv: Argv): Promise<string> {
  const result = await askAllDevices(host, argv);
  if (result.exitCode === 0 || isMissing(result)) return result.stdout;
  throw thinFailure(host.name, "dmsetup", result);
}

/**
 * Runs a dmsetup command that names no device. It fails if any volume is deactivated while it goes through its list, as
 * happens in every sync (docs/dev/facts/lvm-thin.md#listing-devices).
 */
export async function askAllDevices(host: Reader, argv: Argv): Promise<RunResult> {
  for (let attempt = 1; ; attempt++) {
    const result = await host.run(argv, { timeoutMs: 20_000 });
    if (result.exitCode !== 1 || attempt === ATTEMPTS) return result;
  }
}

const ATTEMPTS = 4;

/** Names the devices of the node that keep a volume open, such as a RAID array that udev has assembled. */
export async function describeHolders(host: Reader, lv: LvName): Promise<string> {
  return (await host.run([...LIST_HOLDERS, lvPath(lv)], { timeoutMs: 20_000 })).stdout.trimEnd();
}

/** The commands with which the owner sees where a volume is mounted, and which processes have it open. */
export function showUsers(lv: LvName): string {
  return `lsblk /dev/${lvPath(lv)}; find /proc/*/fd -lname "$(realpath /dev/${lvPath(lv)})"`;
}

/** Asks the transfers that have one of tailmox's snapshots open to end. */
export async function endUsers(host: Host, lv: LvName): Promise<void> {
  await endUsersOf(host, "volume", lvPath(lv));
}

/** Ends tailmox's programs that hold or await the reservation. They release it, and no other program has this lock open. */
export async function endReservation(host: Host, pool: LvName): Promise<void> {
  if (await endUsersOf(host, "lock", `/run/tailmox/thin-${deviceName(pool)}.lock`))
    await waitFor(10_000, 500, async () => !findLv(await readPoolStatus(host), pool)?.isReserved);
}

/** Returns whether there were any. */
function endUsersOf(host: Host, kind: "volume" | "lock", name: string): Promise<boolean> {
  return host.change({ what: `end the programs that use ${name}`, undo: "nothing" }, async (writer) => {
    const result = await writer.run([...END_USERS, kind, name], { timeoutMs: 20_000 });
    return result.exitCode === 0 && Number(result.stdout) > 0;
  });
}
