/** The content of /etc/pve. The nodes of one corosync membership share one of these. */
export class Database {
  files = new Map<string, string>();
  /** Directories that were made explicitly, with the time at which they were made. */
  directories = new Map<string, number>();
  /** Grows with every write. When two sides meet, the higher one wins (docs/dev/facts/proxmox.md#after-a-split). */
  version = 1;
  /** The version at the last write of each path, and the ID of the node that made it. */
  writes = new Map<string, { readonly version: number; readonly writer: number }>();
  /** A test's own notes, which go wherever this content goes (histories/splits.ts). */
  labels: readonly number[] = [];
  /** Values that were derived from the files, until the next write. */
  readonly derived = new Map<string, unknown>();

  clone(): Database {
    const { version, files, directories, labels } = this;
    return Object.assign(new Database(), {
      version,
      labels,
      files: new Map(files),
      directories: new Map(directories),
      writes: new Map(this.writes),
    });
  }

  /** The content of the database file, or of a copy of it. */
  get image(): string {
    const { version, labels } = this;
    return JSON.stringify({ version, labels, files: [...this.files], writes: [...this.writes] });
  }

  static fromImage(image: string): Database {
    const { version, labels = [], files, writes } = JSON.parse(image);
    return Object.assign(new Database(), { version, labels, files: new Map(files), writes: new Map(writes) });
  }

  derive<T>(key: string, compute: () => T): T {
    if (!this.derived.has(key)) this.derived.set(key, compute());
    return this.derived.get(key) as T;
  }

  /** The node and the configuration file of each guest. */
  get guests(): ReadonlyMap<string, { readonly node: string; readonly path: string }> {
    return this.derive("guests", () => {
      const found = [...this.files.keys()].flatMap((path) => {
        const [, node, id] =
          /^\/etc\/pve\/nodes\/([^/]+)\/(?:qemu-server|lxc)\/(\d+)\.conf$/.exec(path) ?? [];
        return node && id ? [[id, { node, path }] as const] : [];
      });
      return new Map(found);
    });
  }

  /** The names in corosync's node list. */
  get nodeNames(): readonly string[] {
    const conf = this.files.get(MASTER_CONF) ?? "";
    return this.derive("nodes", () => [...conf.matchAll(/^\s+name: (\S+)/gm)].map(([, name = ""]) => name));
  }

  /** The votes of these nodes together. */
  votesOf(names: readonly string[]): number {
    const votes = this.derive("votes", () => {
      const found = (this.files.get(MASTER_CONF) ?? "").matchAll(/\sname: (\S+)[^}]*quorum_votes: (\d+)/g);
      return new Map([...found].map(([, name, count]) => [name, Number(count)]));
    });
    return names.reduce((sum, name) => sum + (votes.get(name) ?? 1), 0);
  }

  get nodeIds(): ReadonlyMap<string, number> {
    return this.derive("ids", () => {
      const found = (this.files.get(MASTER_CONF) ?? "").matchAll(/name: (\S+)\s+nodeid: (\d+)/g);
      return new Map([...found].map(([, name = "", id]) => [name, Number(id)]));
    });
  }
}

export const MASTER_CONF = "/etc/pve/corosync.conf";

export function isInPve(path: string): boolean {
  return path.startsWith("/etc/pve/") || path === "/etc/pve";
}

export function guestList({ guests, writes }: Database): string {
  const ids = [...guests].map(([id, { node, path }]) => [
    id,
    { node, type: path.includes("/lxc/") ? "lxc" : "qemu", version: writes.get(path)?.version },
  ]);
  return JSON.stringify({ version: 1, ids: Object.fromEntries(ids) });
}
