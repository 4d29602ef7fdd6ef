/** Texts of files by their path relative to /etc/pve, as `Reader.text` returns them. */
export type PveFiles = ReadonlyMap<string, string>;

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

/** Whether a file is a lock, a status, a rotated key or a temporary file. Such a file is never merged. */
export function isWrittenByServices(path: string): boolean {
  return WRITTEN_BY_SERVICES.some((pattern) => pattern.test(path));
}

const WRITTEN_BY_SERVICES = [
  // pmxcfs generates the hidden files, and the links to the directory of the local node.
  /^\.|^(?:local|qemu-server|lxc|openvz)(?:\/|$)/,
  /lrm_status|^priv\/lock\/|^ha\/(?:manager_status|crm_commands)|^tailmox-ha-disarmed$/,
  // These record the splits themselves (src/pve/split).
  /^priv\/tailmox-period-|^tailmox-(?:decisions|put-back)\.json$/,
  /^authkey\.pub|^priv\/authkey\.key|\.srl$|^priv\/jobs\/|^sdn\/mac-cache\.json$/,
  /\.tmp\.\d+$|\.tailmox$|^corosync\.conf\.new$|^priv\/sed\w{6}$/,
];
