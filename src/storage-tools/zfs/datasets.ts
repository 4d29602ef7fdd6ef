import { dirname } from "node:path/posix";
import type { Reader } from "../../host/host.ts";
import { isMissing } from "../../host/run.ts";
import { unix } from "../../host/unix-text.ts";
import { lacksOnlyDatasets, storageFailure, ZFS_MS } from "../command.ts";
import type { Usage } from "../pool.ts";
import { isFileSystem } from "../volume-names.ts";
import { HOLD_TAG } from "./names.ts";

/** A ZFS file system or volume. Sizes are bytes on the disk, that is, after compression. */
export interface Dataset extends Usage {
  readonly name: string;
  /** The snapshot of which it is a clone. */
  readonly origin: string | undefined;
  /** Its encryption key is "available" or "unavailable". This is undefined if it is not encrypted. */
  readonly key: string | undefined;
  /** The token with which an interrupted receive can resume. */
  readonly token: string | undefined;
  /** The size that the guest sees: a volume's `volsize`, or a file system's `refquota`, which is 0 if unlimited. */
  readonly size?: number;
  /** Its snapshots, oldest first. */
  readonly snapshots: readonly Snapshot[];
}

export interface Snapshot {
  /** The part of its name after the "@". */
  readonly name: string;
  /** A snapshot keeps its GUID when it is sent or renamed. */
  readonly guid: string;
  /** How much was written between the previous snapshot and this one. */
  readonly written: number;
  readonly referenced: number;
  /** The space that destroying it would free. */
  readonly used?: number;
  /** When it was taken, in seconds since 1970. A snapshot keeps this time when it is sent. */
  readonly created?: number;
  /** Whether it has a hold with the tag "tailmox". Backup tools and `zfs send` take holds with other tags. */
  readonly isHeld: boolean;
}

/** Datasets by their full names. */
export type Datasets = ReadonlyMap<string, Dataset>;

/**
 * Reads those of the named datasets that exist, with their parents and siblings. Snapshots are listed only for the named
 * datasets and their origins. A node that does not answer causes an error, and is never taken for one without them.
 */
export async function readDatasets(host: Reader, names: readonly string[]): Promise<Datasets> {
  const rows = await list(host, "filesystem,volume", FIELDS, names.map(dirname));
  const wanted = rows.filter(([name = ""]) => names.includes(name));
  const withOrigins = wanted.flatMap(([name, , , , , origin]) =>
    [name ?? [], origin?.split("@")[0] ?? []].flat(),
  );
  return withSnapshots(host, rows, withOrigins);
}

/** Like `readDatasets`, but without siblings and origins, so that its cost does not grow with the pool. */
export async function readSelected(host: Reader, names: readonly string[]): Promise<Datasets> {
  const rows = await list(host, "filesystem,volume", FIELDS, [...names.map(dirname), ...names], "-d0");
  const found = new Set(rows.map(([name]) => name));
  return withSnapshots(
    host,
    rows,
    names.filter((name) => found.has(name)),
  );
}

/** The names of those of the pools that exist, and of the datasets directly below them. */
export async function readNames(host: Reader, pools: readonly string[]): Promise<string[]> {
  // The second column tells a row from anything that a login shell prints.
  return (await list(host, "filesystem,volume", "name,type", pools)).map(([name = ""]) => name);
}

/** What a file system takes without compression, either with its snapshots or with the data of its origin. */
export async function readLogicalBytes(host: Reader, name: string): Promise<number | undefined> {
  const rows = await list(host, "filesystem", "name,logicalused,logicalreferenced", [name]);
  const own = rows.find(([one]) => one === name);
  return own && Math.max(...own.slice(1).map(Number));
}

const FIELDS =
  "name,written,used,available,refreservation,origin,keystatus,receive_resume_token,volsize,refquota";
const SNAPSHOT_FIELDS = "name,guid,written,referenced,userrefs,creation,used";

type Row = readonly (string | undefined)[];

async function withSnapshots(
  host: Reader,
  rows: readonly Row[],
  names: readonly string[],
): Promise<Datasets> {
  const { snapshots, held } = await listWithHolds(host, names);
  const byDataset = Map.groupBy(snapshots, ([name = ""]) => name.split("@")[0]);
  const snapshotsOf = (dataset: string) =>
    (byDataset.get(dataset) ?? []).map(([name = "", guid = "", written, referenced, , created, used]) => ({
      name: name.slice(dataset.length + 1),
      guid,
      written: Number(written),
      referenced: Number(referenced),
      ...(created !== undefined && { created: Number(created) }),
      ...(used !== undefined && { used: Number(used) }),
      isHeld: held.has(name),
    }));
  return new Map(
    rows.map(([name = "", written, used, available, reserved = 0, origin, key, token, volsize, quota]) => {
      const size = volsize ?? quota;
      const space = {
        used: Number(used),
        available: Number(available),
        reserved: Number(reserved),
        ...(size !== undefined && { size: Number(size) }),
      };
      return [
        name,
        { name, written: Number(written), ...space, origin, key, token, snapshots: snapshotsOf(name) },
      ];
    }),
  );
}

async function list(host: Reader, types: string, fields: string, names: readonly string[], depth = "-d1") {
  if (names.length === 0) return [];
  const argv = ["zfs", "list", "-Hp", depth, "-s", "createtxg", "-t", types, "-o", fields] as const;
  const result = await host.run([...argv, "--", ...new Set(names)], { timeoutMs: ZFS_MS });
  const isAbsent = isMissing(result) || lacksOnlyDatasets(result) || result.stderr.includes("ZFS modules");
  if (result.exitCode !== 0 && !isAbsent) throw storageFailure(host.name, argv, result);
  const lines = result.stdout.split("\n").filter((line) => line.includes("\t"));
  return lines.map((line) => line.split("\t").map((cell) => (cell === "-" ? undefined : cell)));
}

/**
 * Lists the snapshots, and the names of those that tailmox holds. One that is gone when its holds are read may only have
 * been renamed, by a replication run that fails at it (docs/dev/facts/zfs.md#a-lost-host), so all are listed again.
 */
async function listWithHolds(host: Reader, names: readonly string[]) {
  for (let attempt = 1; ; attempt++) {
    const snapshots = await list(host, "snapshot", SNAPSHOT_FIELDS, names);
    const withHolds = snapshots.flatMap(([name = "", , , , holds]) => (Number(holds) > 0 ? [name] : []));
    if (withHolds.length === 0) return { snapshots, held: new Set<string>() };
    const result = await host.run(["zfs", "holds", "-H", ...withHolds], { timeoutMs: ZFS_MS });
    const held = new Set(
      [...result.stdout.matchAll(unix(new RegExp(`^(.+?)\\t${HOLD_TAG}\\t`, "gm")))].map(
        ([, name = ""]) => name,
      ),
    );
    if (result.exitCode === 0) return { snapshots, held };
    if (attempt === MOST_LISTINGS || !/does not exist/.test(result.stderr))
      throw storageFailure(host.name, ["zfs", "holds"], result);
  }
}

const MOST_LISTINGS = 10;

/**
 * Whether this is an encrypted container's volume. Its replica accepts no further stream once it has been mounted, as
 * `zfs mount -a` would do (docs/dev/facts/zfs.md#resuming).
 */
export function isChangedByMount(volume: Dataset | undefined): boolean {
  return volume?.key !== undefined && isFileSystem(volume.name);
}
