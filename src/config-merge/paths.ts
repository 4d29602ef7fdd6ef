import type { PveFiles } from "../pve/files/pve-files.ts";

/** What some nodes have changed in an /etc/pve that has been discarded since. */
export interface DiscardedChanges {
  /** A name that is safe in a file name. */
  readonly id: string;
  /** The nodes of that side. */
  readonly nodes: readonly string[];
  /** /etc/pve before and after the changes. */
  readonly base: PveFiles;
  readonly lost: PveFiles;
  /** Further files of that side, which are known to be conflicts. */
  readonly conflicts?: readonly {
    readonly path: string;
    readonly lost: string | undefined;
    readonly why: string;
  }[];
}

/** What the rules need to know about the present /etc/pve. */
export interface Present {
  readonly nodes: readonly string[];
  /** The path of each guest's configuration, by VMID. */
  readonly guests: ReadonlyMap<string, string>;
  /** The texts of user.cfg and storage.cfg, and of the guests that the discarded side has elsewhere or has deleted. */
  readonly files: PveFiles;
  /** The paths of the guests that wait for a free VMID. */
  readonly duplicates: readonly string[];
}

export function guestOf(path: string): { readonly id: string; readonly node: string } | undefined {
  const [, node, id] = /^nodes\/([^/]+)\/(?:qemu-server|lxc)\/(\d+)\.conf$/.exec(path) ?? [];
  return node === undefined || id === undefined ? undefined : { id, node };
}

/** The path of each guest's configuration, by VMID. */
export function guestPaths(paths: Iterable<string>): Map<string, string> {
  return new Map(
    [...paths].flatMap((path) => {
      const guest = guestOf(path);
      return guest ? [[guest.id, path] as const] : [];
    }),
  );
}

export function grantsAccess(path: string): boolean {
  return path === "user.cfg" || path.startsWith("priv/");
}

/** Whether a file is a lock, a status, a rotated key or a temporary file. Such a file is never merged. */
export function isWrittenByServices(path: string): boolean {
  return WRITTEN_BY_SERVICES.some((pattern) => pattern.test(path));
}

const WRITTEN_BY_SERVICES = [
  // pmxcfs generates the hidden files, and the links to the directory of the local node.
  /^\.|^(?:local|qemu-server|lxc|openvz)(?:\/|$)/,
  // It also gives a cluster its ID, possibly on each side of a split.
  /^cluster-id$/,
  /lrm_status|^priv\/lock\/|^ha\/(?:manager_status|crm_commands)|^tailmox-ha-disarmed$/,
  // These record the splits themselves (src/quorum/splits).
  /^priv\/tailmox-period-|^tailmox-(?:decisions|put-back)\.json$/,
  /^authkey\.pub|^priv\/authkey\.key|\.srl$|^priv\/jobs\/|^sdn\/mac-cache\.json$/,
  /\.tmp\.\d+$|\.tailmox$|^corosync\.conf\.new$|^priv\/sed\w{6}$/,
];
