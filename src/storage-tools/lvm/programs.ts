import { UserError } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import { declareReading } from "../../host/read-only.ts";
import type { RunResult } from "../../host/run.ts";
import { unreached } from "../../host/ssh.ts";
import blocks from "./scripts/blocks.pl" with { type: "text" };
import compress from "./scripts/compress.pl" with { type: "text" };
import counters from "./scripts/counters.pl" with { type: "text" };
import device from "./scripts/device.pl" with { type: "text" };
import freed from "./scripts/freed.pl" with { type: "text" };
import lvm from "./scripts/lvm.pl" with { type: "text" };
import metadata from "./scripts/metadata.pl" with { type: "text" };
import pool from "./scripts/pool.pl" with { type: "text" };
import repair from "./scripts/repair.pl" with { type: "text" };
import udev from "./scripts/udev.pl" with { type: "text" };
import users from "./scripts/users.pl" with { type: "text" };
import volumes from "./scripts/volumes.pl" with { type: "text" };

/** Runs LVM commands, which are separated by ";", where nothing of ours can kill them. It stops at the first failure. */
export const RUN_LVM = program("run_lvm", []);

/** Takes VG/POOL, clears up after an interrupted run, and prints a line for each repair. */
export const REPAIR_POOL = program("repair_pool", [pool, device, metadata, repair]);

/** Reads and writes the contents of volumes. scripts/volumes.pl lists its commands. */
export const THIN_BLOCKS = program("run_verb", [pool, device, metadata, compress, blocks, volumes]);

/** Takes VG/POOL, and measures sets of volumes. It activates nothing, and releases the metadata that it reserves. */
export const MEASURE_FREED = declareReading(program("print_freed", [pool, device, metadata, freed]));

/** Takes VG/POOL, and prints the higher of its two counters. */
export const READ_COUNT = declareReading(program("print_count", [pool, device, metadata, counters]));

/** Sends SIGTERM to the programs that have a volume or a lock open. */
export const END_USERS = program("end_users", [pool, users]);

/** Takes volumes as VG/LV, and prints a sentence for each device that the kernel has built on one of them. */
export const LIST_HOLDERS = declareReading(program("print_holders", []));

function program(entry: string, files: readonly string[]) {
  return ["perl", "-e", `${[lvm, udev, ...files].join("")}main(\\&${entry});\n`, "--"] as const;
}

/** The scripts exit with this status if the pool is too full, and with 1 after any other failure. */
const NO_ROOM = 28;

/** Returns E_MEMBER_UNREACHED if ssh has failed, E_COPY_ROOM for a full pool, and otherwise E_COPY_FAILED. */
export function thinFailure(
  node: string,
  what: string,
  result: Pick<RunResult, "exitCode" | "stderr">,
): UserError {
  const likely = lastLines(result.stderr, 3) || "it gave no reason";
  if (result.exitCode === 255) return unreached(node, likely);
  if (result.exitCode === NO_ROOM || /free space in thin pool .+ reached threshold/su.test(result.stderr))
    return new UserError("E_COPY_ROOM", `the thin pool on ${node} is too full`, {
      likely,
      fix: `delete disks or snapshots that you no longer need; on ${node}, list them with: lvs`,
    });
  return new UserError("E_COPY_FAILED", `${what} failed on ${node}`, { likely, fix: "tailmox doctor" });
}
