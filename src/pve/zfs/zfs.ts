import { basename, dirname } from "node:path/posix";
import { UserError } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import type { Argv, Host, Reader } from "../../host/host.ts";
import { isMissing, type RunResult } from "../../host/run.ts";

/** Sizes are bytes on the disk, so compressed. */
export interface Dataset {
  readonly name: string;
  /** Since its newest snapshot. */
  readonly written: number;
  readonly used: number;
  readonly available: number;
  /** What a volume that is not sparse keeps free for itself. */
  readonly reserved: number;
  /** The snapshot that it is a clone of. */
  readonly origin: string | undefined;
  /** "available" or "unavailable"; undefined where it is not encrypted. */
  readonly key: string | undefined;
  /** Where a stream that broke off can go on. */
  readonly token: string | undefined;
  /** Oldest first. */
  readonly snapshots: readonly Snapshot[];
}

export interface Snapshot {
  /** Behind the @. */
  readonly name: string;
  /** The same in every copy of it. */
  readonly guid: string;
  /** Since the one before. */
  readonly written: number;
  readonly referenced: number;
  /** It has a hold with the tag "tailmox". Backup tools and `zfs send` take holds with other tags. */
  readonly isHeld: boolean;
}

export type Datasets = ReadonlyMap<string, Dataset>;

/** The ZFS operations of one node. */
export interface Zfs {
  datasets(names: readonly string[]): Promise<Datasets>;
}

export function openZfs(host: Host): Zfs {
  return { datasets: (names) => readDatasets(host, names) };
}

/** A busy pool takes minutes to destroy a snapshot. */
const ZFS_MS = 600_000;

/**
 * These datasets and those beside and above them, as far as the host has them; snapshots only of these and of their
 * origins. Throws what `failure` makes: a host that does not answer is never taken for one without them.
 */
export async function readDatasets(host: Reader, names: readonly string[]): Promise<Datasets> {
  const fields = "name,written,used,available,refreservation,origin,keystatus,receive_resume_token";
  const rows = await list(host, "filesystem,volume", fields, names.map(dirname));
  const wanted = rows.filter(([name = ""]) => names.includes(name));
  const withOrigins = wanted.flatMap(([name, , , , , origin]) =>
    [name ?? [], origin?.split("@")[0] ?? []].flat(),
  );
  const snapshots = await list(host, "snapshot", "name,guid,written,referenced,userrefs", withOrigins);
  const held = await heldByTailmox(
    host,
    snapshots.flatMap(([name = "", , , , holds]) => (Number(holds) > 0 ? [name] : [])),
  );
  const snapshotsOf = (dataset: string) =>
    snapshots
      .filter(([name]) => name?.startsWith(`${dataset}@`))
      .map(([name = "", guid = "", written, referenced]) => ({
        name: name.slice(dataset.length + 1),
        guid,
        written: Number(written),
        referenced: Number(referenced),
        isHeld: held.has(name),
      }));
  return new Map(
    rows.map(([name = "", written, used, available, reserved = 0, origin, key, token]) => {
      const room = { used: Number(used), available: Number(available), reserved: Number(reserved) };
      return [
        name,
        { name, written: Number(written), ...room, origin, key, token, snapshots: snapshotsOf(name) },
      ];
    }),
  );
}

async function heldByTailmox(host: Reader, snapshots: readonly string[]): Promise<Set<string>> {
  if (snapshots.length === 0) return new Set();
  const result = await host.run(["zfs", "holds", "-H", ...snapshots], { timeoutMs: ZFS_MS });
  // A snapshot may have been destroyed since it was listed.
  if (result.exitCode !== 0 && !/does not exist/.test(result.stderr))
    throw failure(host.name, ["zfs", "holds"], result);
  return new Set([...result.stdout.matchAll(/^(.+?)\ttailmox\t/gm)].map(([, name = ""]) => name));
}

async function list(host: Reader, types: string, fields: string, names: readonly string[]) {
  if (names.length === 0) return [];
  const argv = ["zfs", "list", "-Hp", "-d1", "-s", "createtxg", "-t", types, "-o", fields] as const;
  const result = await host.run([...argv, "--", ...new Set(names)], { timeoutMs: ZFS_MS });
  const isAbsent = isMissing(result) || /dataset does not exist|ZFS modules/.test(result.stderr);
  if (result.exitCode !== 0 && !isAbsent) throw failure(host.name, argv, result);
  const lines = result.stdout.split("\n").filter((line) => line.includes("\t"));
  return lines.map((line) => line.split("\t").map((cell) => (cell === "-" ? undefined : cell)));
}

/** Bytes that `zfs send` with these words would print; undefined where a snapshot that they need is gone. */
export async function streamSize(host: Reader, words: readonly string[]): Promise<number | undefined> {
  const result = await host.run(["zfs", "send", "-nP", ...words], { timeoutMs: ZFS_MS });
  if (result.exitCode === 0)
    return Number(/^(?:full|incremental)\t.*\t(\d+)$/m.exec(result.stdout)?.[1] ?? 0);
  if (/no longer (?:exists|the same)/.test(result.stderr)) return undefined;
  throw failure(host.name, ["zfs", "send"], result);
}

/** One command as one change, started `by` another if that is given. Throws what `failure` makes. */
export async function change(
  host: Host,
  argv: Argv,
  { timeoutMs = ZFS_MS, by }: { readonly timeoutMs?: number; readonly by?: Argv } = {},
): Promise<void> {
  const result = await host.change({ what: argv.join(" "), undo: "see tailmox help replication" }, (writer) =>
    writer.run(by ? [...by, ...argv] : argv, { timeoutMs }),
  );
  if (result.exitCode !== 0) throw failure(host.name, argv, result);
}

/** Ends a `zfs recv` that still waits on a dead connection: it blocks the next (docs/facts/zfs.md#resuming). */
export async function endReceiver(host: Host, dataset: string): Promise<void> {
  const end = 'pkill -xf "$1"; pidwait -xf "$1"; [ $? -le 1 ]';
  await change(host, ["sh", "-c", end, "tailmox", receiver(`(-o .* )?${dataset}`).join(" ")]);
}

/** Always with -s, or a second cut loses all; never with -F, which would roll back what somebody wrote there. */
export function receiver(dataset: string, options: readonly string[] = []): Argv {
  return ["zfs", "recv", "-s", "-u", ...options, dataset];
}

/**
 * An encrypted container's copy takes no further stream once it was mounted, as `zfs mount -a` would do
 * (docs/facts/zfs.md#resuming).
 */
export function isChangedByMount(volume: Dataset | undefined): boolean {
  return volume?.key !== undefined && /^(?:sub|base)vol-/.test(basename(volume.name));
}

/** E_MEMBER_UNREACHED where ssh has failed, else E_COPY_FAILED. */
export function failure(host: string, argv: Argv, result: Pick<RunResult, "exitCode" | "stderr">): UserError {
  const likely = lastLines(result.stderr, 3) || "it gave no reason";
  // Proxmox's programs end with the same status as ssh.
  if (result.exitCode === 255 && argv[0] !== "pvesr") return unreached(host, likely);
  return new UserError("E_COPY_FAILED", `${argv.slice(0, 2).join(" ")} failed on ${host}`, {
    likely,
    fix: `on ${host}: ${argv[0] === "pvesr" ? "pvesr status" : "zpool status; zfs list -t all"}`,
  });
}

export function unreached(host: string, likely: string): UserError {
  return new UserError("E_MEMBER_UNREACHED", `${host} is unreachable`, { likely, fix: "tailmox status" });
}
