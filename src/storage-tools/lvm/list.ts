import { UserError } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import type { Argv, Reader } from "../../host/host.ts";
import { rememberLast } from "../../host/remember-last.ts";
import { isMissing } from "../../host/run.ts";
import { trim } from "../../host/unix-text.ts";
import { type LvName, storedName, withWholeName } from "./names.ts";
import { thinFailure } from "./programs.ts";

export type { LvName };

/** A thin volume or a thin snapshot, which are the same thing. */
export interface Lv extends LvName {
  readonly pool: string;
  /** It survives a rename, and differs from node to node. */
  readonly uuid: string;
  readonly sizeBytes: number;
  /** This includes what it shares with others. LVM knows it only for an active volume. */
  readonly mappedBytes: number | undefined;
  /** LVM forgets the origin when that is removed. */
  readonly origin: string | undefined;
  readonly tags: readonly string[];
  readonly createdMs: number;
  readonly isReadOnly: boolean;
  readonly isActive: boolean;
  readonly isOpen: boolean;
  readonly isSuspended: boolean;
}

export interface ThinPool extends LvName {
  readonly sizeBytes: number;
  readonly metadataBytes: number;
  /** From 0 to 100. Both are unknown while the pool is inactive or has failed. */
  readonly dataPercent: number | undefined;
  readonly metadataPercent: number | undefined;
  /** How full the area is in which its volume group lists all volumes and their tags, from 0 to 100. */
  readonly groupPercent: number;
  readonly chunkBytes: number;
  /** Whether a new chunk is cleared before its first use. */
  readonly isZeroing: boolean;
  readonly isActive: boolean;
  readonly health: "ok" | "full" | "read-only" | "needs check" | "failed";
  readonly transactionId: number;
}

export interface ThinListing {
  readonly pools: readonly ThinPool[];
  readonly lvs: readonly Lv[];
}

/**
 * Lists all thin pools and volumes. With `guest`, it may leave out the volumes that are not named after that VMID. A host
 * without LVM has none. Throws if they cannot be read.
 */
export async function listThin(host: Reader, guest?: string): Promise<ThinListing> {
  const selection = guest === undefined ? [] : ["--select", `lv_attr=~"^t" || lv_name=~"-${guest}-"`];
  const result = await host.run([...LIST_THIN, ...selection], { timeoutMs: 120_000 });
  if (isMissing(result)) return { pools: [], lvs: [] };
  if (result.exitCode !== 0) throw thinFailure(host.name, "lvs", result);
  const listing = parseThin(result.stdout);
  if (listing) return listing;
  throw new UserError("E_COPY_FAILED", `the logical volumes of ${host.name} could not be read`, {
    likely: `lvs printed: ${lastLines(result.stdout, 1)}`,
    fix: `on ${host.name}, run: lvs`,
  });
}

const FIELDS = [
  ...["vg_name", "lv_name", "lv_attr", "lv_uuid", "lv_size", "pool_lv", "origin", "lv_time"],
  ...["data_percent", "metadata_percent", "lv_metadata_size", "chunk_size", "transaction_id", "lv_tags"],
  ...["vg_mda_size", "vg_mda_free"],
] as const;

/** The monitor's sandbox cannot create LVM's lock files. */
export const LIST_THIN: Argv = [
  "lvs",
  ...["--noheadings", "--ignorelockingfailure", "--separator", "|", "--units", "b", "--nosuffix"],
  ...["--config", 'report/time_format="%s"', "-o", FIELDS.join(",")],
];

/** Parses the output of a `LIST_THIN` that has succeeded. Returns undefined if it is not understood. */
export const parseThin = rememberLast(parseListing, 2);

function parseListing(stdout: string): ThinListing | undefined {
  const pools: ThinPool[] = [];
  const lvs: Lv[] = [];
  for (const line of stdout.split("\n").filter((one) => trim(one) !== "")) {
    const cells = trim(line).split("|");
    const text = (field: (typeof FIELDS)[number]) => cells[FIELDS.indexOf(field)] ?? "";
    const number = (field: (typeof FIELDS)[number]) => (text(field) === "" ? undefined : Number(text(field)));
    // lvs(8) explains the letters.
    const [type, permission, , , state = "", open, target, zero, health = ""] = text("lv_attr");
    const [sizeBytes, dataPercent] = [number("lv_size"), number("data_percent")];
    if (cells.length !== FIELDS.length || !sizeBytes || Number.isNaN(dataPercent)) return undefined;
    const common = { vg: text("vg_name"), name: text("lv_name"), sizeBytes };
    if (type === "t")
      pools.push({
        ...common,
        metadataBytes: number("lv_metadata_size") ?? 0,
        dataPercent,
        metadataPercent: number("metadata_percent"),
        // The area holds the old and the new list during a change, so only half of it can be used.
        groupPercent: 100 - (200 * (number("vg_mda_free") ?? 0)) / (number("vg_mda_size") || 1),
        chunkBytes: number("chunk_size") ?? 0,
        isZeroing: zero === "z",
        isActive: state !== "-" || dataPercent !== undefined,
        health: /c/i.test(state) ? "needs check" : (HEALTH[health] ?? "failed"),
        transactionId: number("transaction_id") ?? 0,
      });
    else if (target === "t" && text("pool_lv") !== "")
      lvs.push({
        ...common,
        pool: text("pool_lv"),
        uuid: text("lv_uuid"),
        mappedBytes: dataPercent === undefined ? undefined : Math.round((sizeBytes * dataPercent) / 100),
        origin: text("origin") || undefined,
        tags: text("lv_tags").split(",").filter(Boolean),
        createdMs: (number("lv_time") ?? 0) * 1000,
        isReadOnly: permission === "r",
        isActive: state !== "-",
        isOpen: open !== "-",
        isSuspended: state === "s",
      });
  }
  return { pools, lvs: withWholeNames(lvs) };
}

function withWholeNames(stored: readonly Lv[]): Lv[] {
  const lvs = stored.map(withWholeName);
  const names = new Map(lvs.flatMap((lv, at) => (lv === stored[at] ? [] : [[lvPath(lv), lv.name] as const])));
  return lvs.map((lv) => {
    const origin = names.get(`${lv.vg}/${lv.origin}`);
    return origin === undefined ? lv : { ...lv, origin };
  });
}

const HEALTH: Readonly<Record<string, ThinPool["health"]>> = { "-": "ok", D: "full", M: "read-only" };

export function findLv<T extends LvName>(among: readonly T[], { vg, name }: LvName): T | undefined {
  return among.find((one) => one.vg === vg && one.name === name);
}

/** The name that LVM's commands take. The device of an active volume has this path below /dev. */
export function lvPath(lv: LvName): string {
  return `${lv.vg}/${storedName(lv)}`;
}
