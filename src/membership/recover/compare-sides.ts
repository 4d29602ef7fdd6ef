import { z } from "zod";
import { UserError } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import type { Reader } from "../../host/host.ts";
import { line, parseJson } from "../../host/json.ts";
import { ASK_DATABASE, LOST_LOG } from "../../host/pve-database.ts";

/** What one side of a split cluster has in /etc/pve. */
export interface SideFiles {
  /** Of the whole database: it grows with each change, and the higher one wins when the sides meet. */
  readonly version: number;
  /** Seconds since 1970: of two equal versions the newer one wins. */
  readonly mtime: number;
  readonly entries: ReadonlyMap<string, PveEntry>;
  /** Node ids of the members on this side. */
  readonly ids: readonly number[];
}

interface PveEntry {
  readonly path: string;
  /** The database's, when this was changed last. */
  readonly version: number;
  /** Node id of the member that changed it last. */
  readonly writer: number;
  readonly mtime: number;
  readonly type: number;
  readonly digest: string;
}

/** A file that one side has changed since the other went its own way. */
export interface SideChange {
  readonly path: string;
  readonly how: "new" | "changed" | "deleted";
  /** Seconds since 1970; 0 for what is deleted. */
  readonly mtime: number;
}

/** What becomes of the changes of the side that gives way. */
export interface Salvage {
  /** Files that go into the /etc/pve of the side that lives. */
  readonly back: readonly SideChange[];
  /** Files that stay in the copy alone, and why. */
  readonly aside: readonly (SideChange & { readonly why: string })[];
  /** What it had deleted, and is there again. */
  readonly undeleted: readonly SideChange[];
}

/** Who would win if the sides met now (docs/facts/proxmox.md#after-a-split). */
export function wins(one: SideFiles, other: SideFiles): boolean {
  return one.version > other.version || (one.version === other.version && one.mtime > other.mtime);
}

/**
 * What `own` has changed since `other` went its own way. Where nobody can tell on which side of that moment a change
 * was made, it counts: to keep a file too many costs nothing. So it is after a second split, in which a member changed
 * sides: the other side may have lost what this one takes for common. `nodes` are the names of the members of `own`.
 */
export function changesOf(own: SideFiles, other: SideFiles, nodes: readonly string[]): SideChange[] {
  const common = lastCommonVersion(own, other);
  const theirGuests = new Set([...other.entries.keys()].flatMap((path) => guestOf(path)?.id ?? []));
  /** Only the host that has a guest deletes it, so nobody on the other side did. */
  const isLostThere = (path: string) => {
    const guest = guestOf(path);
    return guest !== undefined && nodes.includes(guest.node) && !theirGuests.has(guest.id);
  };
  const files = [...own.entries.values()].filter(isWritten);
  const made = files.flatMap(({ path, version, mtime, digest }): SideChange[] => {
    const theirs = other.entries.get(path);
    if (theirs?.digest === digest) return [];
    const isCommon = version <= common && (theirs ? theirs.version > common : !isLostThere(path));
    return isCommon ? [] : [{ path, how: theirs ? "changed" : "new", mtime }];
  });
  const deleted = [...other.entries.values()]
    .filter((entry) => isWritten(entry) && entry.version <= common && !own.entries.has(entry.path))
    .map(({ path }): SideChange => ({ path, how: "deleted", mtime: 0 }));
  return [...made, ...deleted].sort((a, b) => a.path.localeCompare(b.path));
}

/**
 * Sorts the changes of the side that gives way. A guest goes back only under a number that nobody has, and to a host of
 * that side: its configuration must never be there twice. `nodes` are the names of that side's members.
 */
export function salvage(yielding: SideFiles, living: SideFiles, nodes: readonly string[]): Salvage {
  const common = lastCommonVersion(yielding, living);
  const homes = new Map(
    [...living.entries.keys()].flatMap((path) => {
      const guest = guestOf(path);
      return guest ? [[guest.id, guest.node] as const] : [];
    }),
  );
  const changes = changesOf(yielding, living, nodes);
  const why = ({ path }: SideChange): string | undefined => {
    const theirs = living.entries.get(path);
    const own = yielding.entries.get(path)?.version ?? 0;
    if (theirs && (theirs.version > common || theirs.version > own)) return "both sides changed it";
    const guest = guestOf(path);
    const home = guest && homes.get(guest.id);
    if (guest && home !== undefined && home !== guest.node)
      return `the kept side has guest ${guest.id} on ${home}`;
    const node = /^nodes\/([^/]+)\//.exec(path)?.[1];
    if (node !== undefined && !nodes.includes(node)) return `it belongs to ${node}`;
    if (BONDS.test(path)) return "it holds cluster-wide HA, replication, corosync or SSH settings";
    return PLAIN.test(path) ? undefined : "its name contains unusual characters";
  };
  const written = changes.filter(({ how }) => how !== "deleted");
  const guests = new Set([...yielding.entries.keys()].flatMap((path) => guestOf(path)?.id ?? []));
  return {
    back: written.filter((change) => why(change) === undefined),
    aside: written.flatMap((change) => {
      const reason = why(change);
      return reason === undefined ? [] : [{ ...change, why: reason }];
    }),
    // A guest that it has moved is not deleted.
    undeleted: changes.filter(({ path, how }) => how === "deleted" && !guests.has(guestOf(path)?.id ?? "")),
  };
}

/** HA, replication and the keys: what they say is of a cluster that the others do not know. */
const BONDS = /^(?:ha\/|replication\.cfg$|corosync\.conf|priv\/(?:authorized_keys|known_hosts)$)/;

/** What becomes a path on another host; not with "..". */
const PLAIN = /^(?!.*\.\.)[\w.+@:/-]+$/;

export function guestOf(path: string): { readonly id: string; readonly node: string } | undefined {
  const [, node, id] = /^nodes\/([^/]+)\/(?:qemu-server|lxc)\/(\d+)\.conf$/.exec(path) ?? [];
  return node === undefined || id === undefined ? undefined : { id, node };
}

/**
 * The highest version that both have surely seen. Versions count changes, so they are the same on both sides up to the
 * split; what a member of the other side wrote came before it.
 */
function lastCommonVersion(one: SideFiles, other: SideFiles): number {
  const seen = [...one.entries.values()].filter((entry) => {
    const theirs = other.entries.get(entry.path);
    return (
      theirs?.version === entry.version && theirs.writer === entry.writer && theirs.digest === entry.digest
    );
  });
  const foreign = [
    ...[...one.entries.values()].filter(({ writer }) => other.ids.includes(writer)),
    ...[...other.entries.values()].filter(({ writer }) => one.ids.includes(writer)),
  ];
  return Math.max(0, ...[...seen, ...foreign].map(({ version }) => version));
}

/** By a person or for one, and not what Proxmox's services write by themselves. */
function isWritten({ path, type }: PveEntry): boolean {
  return type === FILE && !SERVICES.test(path);
}

const FILE = 8;
const SERVICES =
  /lrm_status|^priv\/lock\/|^ha\/(?:manager_status|crm_commands)|^authkey\.pub|^priv\/authkey\.key|\.srl$|\.tmp\.\d+$|\.tailmox$/;

/** Reads a member's database, whether its pmxcfs runs or not. Throws E_COMMAND_FAILED. */
export async function readSideFiles(reader: Reader, ids: readonly number[]): Promise<SideFiles> {
  const { exitCode, stdout, stderr } = await reader.run([...ASK_DATABASE, ROWS], { timeoutMs: 30_000 });
  const rows = z.array(row).safeParse(parseJson(stdout)).data;
  const root = rows?.find(({ path }) => path === "");
  if (!rows || !root) {
    throw new UserError("E_COMMAND_FAILED", `could not read the /etc/pve database on ${reader.name}`, {
      likely: lastLines(stderr, 3) || "sqlite3 is not installed on that node, or the file is damaged",
      fix:
        exitCode === LOST_LOG
          ? "run tailmox doctor --fix (guests keep running), then run the same command again"
          : `on ${reader.name}, save what is still readable with cp -r /etc/pve /root/etc-pve, then check journalctl -u pve-cluster`,
    });
  }
  const entries = rows.filter((entry) => entry !== root).map((entry) => [entry.path, entry] as const);
  return { version: root.version, mtime: root.mtime, entries: new Map(entries), ids };
}

const row = z.object({
  path: line,
  version: z.int(),
  writer: z.int(),
  mtime: z.int(),
  type: z.int(),
  digest: line,
});

/** sha3 is a function of the sqlite3 program. */
const ROWS = `with recursive p(inode, path) as (
  select inode, name from tree where parent = 0 and inode <> 0
  union all select t.inode, p.path || '/' || t.name from tree t join p on t.parent = p.inode
) select '' as path, version, writer, mtime, type, '' as digest from tree where inode = 0
union all select path, version, writer, mtime, type, lower(hex(sha3(coalesce(data, ''), 256)))
  from p join tree using (inode)`;
