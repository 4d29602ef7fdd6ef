import { basename, dirname } from "node:path/posix";
import { openGate } from "../../../../src/host/gate.ts";
import { type Argv, type Host, openHost, type Writer } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { FAILOVERS_FILE, type Failover, failoversIn } from "../../../../src/pve/state/failovers.ts";
import { confOf } from "../../health/cluster-of.ts";

export const POOL = "rpool/data";
const NODES = ["pve1", "pve2", "pve3"];

interface FakeSnapshot {
  name: string;
  guid: string;
  written: number;
  holds: string[];
  isDoomed?: boolean;
}

interface FakeVolume {
  written: number;
  origin?: string;
  snapshots: FakeSnapshot[];
}

/** The name of the snapshot that job 100-N takes at a time. */
export const synced = (time: number, job = 0) => `__replicate_100-${job}_${time}__`;

/**
 * Three nodes in memory, with one /etc/pve and the part of ZFS that holds and releases snapshots. It cannot send a
 * stream; the scenarios `unreplicated` and `takeover` do that on real ZFS.
 */
export class ZfsCluster {
  /** /etc/pve, and "NODE:PATH" for the files of one node. */
  readonly files = new Map<string, string>([
    ["/etc/corosync/corosync.conf", confOf(1)],
    ["/etc/pve/storage.cfg", `zfspool: local-zfs\n\tpool ${POOL}\n`],
    ["/var/lib/tailmox/replicated", `pool ${POOL}\n`],
    ...NODES.map((name) => [`/etc/pve/nodes/${name}/ssh_known_hosts`, `${name} ssh-ed25519 AAAA\n`] as const),
  ]);
  /** By "NODE:NAME", without the pool. */
  readonly volumes = new Map<string, FakeVolume>();
  readonly offline = new Set<string>();
  /** Every command as "NODE: ARGV". */
  readonly commands: string[] = [];
  /** Overrides the outcome of the commands that match. */
  readonly answers = new Map<RegExp, { exitCode?: number; stdout?: string; stderr?: string }>();
  isQuorate = true;
  /** Once a command has matched this, all later ones fail without any effect until `isKilled` is reset. */
  killAfter: RegExp | undefined;
  isKilled = false;

  /** Puts VM 100 on a node, with a replication job to each target. */
  guest(home: string, targets: readonly string[], more = ""): this {
    for (const path of this.files.keys()) if (path.endsWith("/100.conf")) this.files.delete(path);
    this.files.set(`/etc/pve/nodes/${home}/qemu-server/100.conf`, `scsi0: local-zfs:vm-100-disk-0\n${more}`);
    const jobs = targets.map((target, n) => `local: 100-${n}\n\ttarget ${target}\n\tsource ${home}\n\n`);
    this.files.set("/etc/pve/replication.cfg", jobs.join(""));
    return this;
  }

  /** Snapshots are given with the bytes written before each, and a name is its guid. A pin gets a hold. */
  volume(node: string, snapshots: Readonly<Record<string, number>>, name = "vm-100-disk-0"): FakeVolume {
    const volume = {
      written: 0,
      snapshots: Object.entries(snapshots).map(([one, written]) => ({
        ...{ name: one, guid: one, written },
        holds: /^(?:tailmox-lost|recv)-/.test(one) ? ["tailmox"] : [],
      })),
    };
    this.volumes.set(`${node}:${name}`, volume);
    return volume;
  }

  hasHold(node: string, name = "vm-100-disk-0"): boolean {
    return (
      this.volumes.get(`${node}:${name}`)?.snapshots.some(({ holds }) => holds.includes("tailmox")) ?? false
    );
  }

  get records(): Failover[] {
    return failoversIn(this.files.get(FAILOVERS_FILE)).takeovers;
  }

  set records(takeovers: readonly Failover[]) {
    this.files.set(FAILOVERS_FILE, JSON.stringify({ schemaVersion: 1, takeovers, rehearsals: [] }));
  }

  host(name: string): Host {
    const host = openHost(this.transport(name), openGate(noJournal), noJournal);
    return { ...host, ssh: (login) => this.host(login.name) };
  }

  private transport(node: string): Writer {
    return {
      name: node,
      text: async (path) => this.text(node, path),
      list: async () => [],
      write: async (path, content) => {
        this.files.set(path.startsWith("/etc/pve/") ? path : `${node}:${path}`, content.toString());
      },
      remove: async (path) => {
        this.files.delete(`${node}:${path}`);
      },
      run: async (argv, options) => {
        const line = `${node}: ${argv.join(" ")}`;
        if (this.isKilled) throw new Error("killed");
        if (this.killAfter?.test(line)) [this.isKilled, this.killAfter] = [true, undefined];
        this.commands.push(line);
        const base = { argv, timedOut: false, durationMs: 1, stdout: "", stderr: "", exitCode: 0 };
        if (this.offline.has(node)) return { ...base, exitCode: 255 };
        const answer = [...this.answers].find(([pattern]) => pattern.test(line))?.[1];
        return { ...base, ...(answer ?? { stdout: this.execute(node, argv, options?.input ?? "") }) };
      },
    };
  }

  private text(node: string, path: string): string | undefined {
    if (path === "/etc/pve/.members") {
      const nodes = NODES.map((name, id) => [name, { id: id + 1, online: Number(!this.offline.has(name)) }]);
      const cluster = { name: "tailmox", version: 1, nodes: 3, quorate: Number(this.isQuorate) };
      return JSON.stringify({ nodename: node, version: 1, cluster, nodelist: Object.fromEntries(nodes) });
    }
    const known = this.files.get(`${node}:${path}`) ?? this.files.get(path);
    if (known !== undefined || path !== "/etc/pve/.vmlist") return known;
    const guests = [...this.files.keys()].flatMap((one) => {
      const [, home, id] = /nodes\/(\w+)\/qemu-server\/(\d+)\.conf$/.exec(one) ?? [];
      return id ? [[id, { node: home }]] : [];
    });
    return JSON.stringify({ version: 1, ids: Object.fromEntries(guests) });
  }

  private execute(node: string, [program, ...args]: Argv, input: string): string {
    if (program === "zfs") return this.zfs(node, args);
    if (program === "grep" && args.includes("/etc/pve/nodes")) {
      const configs = [...this.files].filter(([path]) => path.endsWith(".conf")).map(([, text]) => text);
      return (configs.join("\n").match(/local-zfs:[\w-]+/g) ?? []).join("\n");
    }
    if (program === "dd") this.files.set(args[0]?.slice("of=".length) ?? "", input);
    if (program === "mv") {
      const [from = "", to = ""] = args.slice(-2);
      this.files.set(to, this.files.get(from) ?? "");
      this.files.delete(from);
    }
    // The input of the program behind `changePve`.
    for (const [, path, is = ""] of program === "perl" ? input.matchAll(/^(\S+) \S+ \S+ (\S+)$/gm) : []) {
      if (is === "-") this.files.delete(`/etc/pve/${path}`);
      else this.files.set(`/etc/pve/${path}`, Buffer.from(is.slice(1), "hex").toString());
    }
    return "";
  }

  private zfs(node: string, [verb, ...args]: readonly string[]): string {
    const names = args.filter((one) => one.startsWith(POOL));
    const key = (name: string) => `${node}:${basename(name).split("@")[0]}`;
    const snapshots = names.flatMap((name) => {
      const wanted = name.split("@")[1]?.split(",");
      const found = this.volumes
        .get(key(name))
        ?.snapshots.filter((one) => wanted?.includes(one.name) ?? true);
      return (found ?? []).map((one) => ({ one, full: `${name.split("@")[0]}@${one.name}` }));
    });
    const rows = (all: readonly (readonly unknown[])[]) => all.map((row) => `${row.join("\t")}\n`).join("");
    if (verb === "holds")
      return rows(snapshots.flatMap(({ one, full }) => one.holds.map((tag) => [full, tag, "today"])));
    if (verb === "list" && args.includes("snapshot"))
      return rows(snapshots.map(({ one, full }) => [full, one.guid, one.written, 100, one.holds.length]));
    if (verb === "list") {
      const own = [...this.volumes].filter(([name]) => name.startsWith(`${node}:`));
      const row = (name: string, written = 0, origin = "-") => [
        name,
        written,
        100,
        1e12,
        0,
        origin,
        "-",
        "-",
      ];
      return rows([
        row(POOL),
        ...own.map(([name, one]) => row(`${POOL}/${name.split(":")[1]}`, one.written, one.origin)),
      ]);
    }
    for (const { one } of snapshots) {
      if (verb === "hold") one.holds.push("tailmox");
      if (verb === "release") one.holds = one.holds.filter((tag) => tag !== "tailmox");
      if (verb === "destroy") one.isDoomed = true;
    }
    for (const name of names) {
      const volume = this.volumes.get(key(name));
      if (!volume || dirname(name) !== POOL) continue;
      const [, snapshot] = name.split("@");
      if (verb === "snapshot" && snapshot)
        volume.snapshots.push({ name: snapshot, guid: snapshot, written: volume.written, holds: [] });
      if (verb === "snapshot" || verb === "rollback") volume.written = 0;
      if (verb === "rename") this.volumes.set(key(names[1] ?? ""), volume);
      if (verb === "rename" || (verb === "destroy" && !snapshot)) this.volumes.delete(key(name));
      dropDoomed(volume);
      if (verb === "rename") break;
    }
    return "";
  }
}

/** What a destroyed snapshot had written counts towards the next one, or towards the volume. */
function dropDoomed(volume: FakeVolume): void {
  for (const one of volume.snapshots.filter(({ isDoomed, holds }) => isDoomed && holds.length === 0)) {
    const index = volume.snapshots.indexOf(one);
    (volume.snapshots[index + 1] ?? volume).written += one.written;
    volume.snapshots.splice(index, 1);
  }
}
