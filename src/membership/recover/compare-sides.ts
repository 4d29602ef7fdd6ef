import { guestOf, guestPaths, isWrittenByServices } from "../../config-merge/paths.ts";
import { FILE, type PveDatabase, type PveEntry } from "../../pve/database.ts";

/** What one side of a split brain has in /etc/pve. */
export interface SideFiles extends PveDatabase {
  /** The IDs of the nodes on this side. */
  readonly ids: readonly number[];
}

/** A file that one side has changed since the split. */
export interface SideChange {
  readonly path: string;
  readonly how: "new" | "changed" | "deleted";
  /** In seconds since 1970. It is 0 for a deleted file. */
  readonly mtime: number;
}

/** What the versions in the databases tell about the changes of the discarded side. */
interface SortedChanges {
  /** The files that the kept side still has as they were at the split, so that they can be merged. */
  readonly merged: readonly SideChange[];
  /** The files that cannot be merged without a copy from before the split, each with the reason. */
  readonly aside: readonly (SideChange & { readonly why: string })[];
  /** The files that the discarded side has deleted, and that will reappear. */
  readonly undeleted: readonly SideChange[];
}

/** Whether the first side's files would win if the sides reconnected now (docs/dev/facts/proxmox.md#after-a-split). */
export function wins(one: SideFiles, other: SideFiles): boolean {
  return one.version > other.version || (one.version === other.version && one.mtime > other.mtime);
}

/**
 * Returns what `own` has changed since it lost contact with `other`. `nodes` are the names of its nodes. A change that
 * may have been made before or after the split is included, because keeping a file unnecessarily costs nothing. That
 * doubt arises after a second split in which a node changed sides: the other side may then have lost a file that looks
 * common to both.
 */
export function changesOf(own: SideFiles, other: SideFiles, nodes: readonly string[]): SideChange[] {
  const common = lastCommonVersion(own, other);
  const theirGuests = guestPaths(other.entries.keys());
  /** Only the node that owns a guest can delete it, so the other side has lost this guest and not deleted it. */
  const isLostThere = (path: string) => {
    const guest = guestOf(path);
    return guest !== undefined && nodes.includes(guest.node) && !theirGuests.has(guest.id);
  };
  const files = [...own.entries.values()].filter(isUserFile);
  const made = files.flatMap(({ path, version, mtime, digest }): SideChange[] => {
    const theirs = other.entries.get(path);
    if (theirs?.digest === digest) return [];
    const isCommon = version <= common && (theirs ? theirs.version > common : !isLostThere(path));
    return isCommon ? [] : [{ path, how: theirs ? "changed" : "new", mtime }];
  });
  const deleted = [...other.entries.values()]
    .filter((entry) => isUserFile(entry) && entry.version <= common && !own.entries.has(entry.path))
    .map(({ path }): SideChange => ({ path, how: "deleted", mtime: 0 }));
  return [...made, ...deleted].sort((a, b) => a.path.localeCompare(b.path));
}

/**
 * For changes of which the discarded side has no copies. `nodes` are the names of its nodes. Without copies a moved guest
 * cannot be told from a second one, so a configuration counts only if it belongs to one of those nodes and no other node
 * has its VMID.
 */
export function sortChanges(discarded: SideFiles, kept: SideFiles, nodes: readonly string[]): SortedChanges {
  const common = lastCommonVersion(discarded, kept);
  const keptGuests = guestPaths(kept.entries.keys());
  const changes = changesOf(discarded, kept, nodes);
  const why = ({ path }: SideChange): string | undefined => {
    const theirs = kept.entries.get(path);
    const own = discarded.entries.get(path)?.version ?? 0;
    if (theirs && (theirs.version > common || theirs.version > own)) return "both sides changed it";
    const guest = guestOf(path);
    const owner = guestOf(keptGuests.get(guest?.id ?? "") ?? "")?.node;
    if (guest && owner !== undefined && owner !== guest.node)
      return `the kept side has guest ${guest.id} on ${owner}`;
    const node = /^nodes\/([^/]+)\//.exec(path)?.[1];
    if (node !== undefined && !nodes.includes(node)) return `it belongs to ${node}`;
    return CLUSTER_WIDE.test(path)
      ? "it holds cluster-wide HA, replication, corosync or SSH settings"
      : undefined;
  };
  const written = changes.filter(({ how }) => how !== "deleted");
  const guests = guestPaths(discarded.entries.keys());
  return {
    merged: written.filter((change) => why(change) === undefined),
    aside: written.flatMap((change) => {
      const reason = why(change);
      return reason === undefined ? [] : [{ ...change, why: reason }];
    }),
    // A guest that the discarded side has moved to another node does not count as deleted.
    undeleted: changes.filter(({ path, how }) => how === "deleted" && !guests.has(guestOf(path)?.id ?? "")),
  };
}

/** These files describe a state of the cluster that the kept side does not share. */
const CLUSTER_WIDE =
  /^(?:ha\/|(?:tailmox-)?replication\.cfg$|corosync\.conf|priv\/(?:authorized_keys|known_hosts)$)/;

/**
 * Returns the highest version that both sides have certainly seen. Versions count changes, so they agree up to the
 * split. An entry that a node of the other side wrote is from before the split.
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

/** Excludes directories, and the files that Proxmox's services rewrite automatically. */
function isUserFile({ path, type }: PveEntry): boolean {
  return type === FILE && !isWrittenByServices(path);
}
