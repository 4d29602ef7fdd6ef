import { dirname } from "node:path/posix";
import { DATABASE } from "../../src/host/pve-database.ts";
import { Database, guestList, isInPve, MASTER_CONF } from "./database.ts";
import { Trees } from "./trees.ts";
import type { PoolRecord, Space, ThinPool, Volume } from "./volumes.ts";
import type { World } from "./world.ts";

/** A program's failure: its exit status and what it prints on stderr. */
export class Exit extends Error {
  constructor(
    message: string,
    readonly status = 1,
    readonly stdout = "",
  ) {
    super(message);
  }
}

/** One run of a simulated program. */
export interface Call {
  readonly world: World;
  readonly node: SimNode;
  readonly args: readonly string[];
  readonly input: string;
  /** Never returns if the program is killed meanwhile, for example by a power failure. */
  sleep(ms: number): Promise<void>;
  /** Runs another program on the same node, and returns its output. Throws its `Exit`. */
  exec(argv: readonly string[]): Promise<string>;
  readonly process: Process;
}

/** Returns what it prints, or throws `Exit`. Undefined means that another program of the same name should try. */
export type Program = (call: Call) => string | undefined | Promise<string | undefined>;

/** What a file in programs/ may export. A script of src/ is registered under its file name. */
export interface Module {
  readonly programs?: Readonly<Record<string, Program>>;
  /** These are asked before the `programs` of every module. */
  readonly overrides?: Readonly<Record<string, Program>>;
  /** Called every 2 s for each node that is on. */
  readonly tick?: (node: SimNode) => void;
  readonly boot?: (node: SimNode) => void;
}

export interface Process {
  isAlive: boolean;
}

/** A LAN behind one router. Its subnet is PREFIX.0/24, and its gateway is PREFIX.1. */
export interface Site {
  readonly id: number;
  readonly prefix: string;
  readonly gatewayMac: string;
  /** By default it follows from the ID. */
  readonly publicAddress?: string;
}

export function siteOf(id: number, prefix = `192.168.${id}`): Site {
  return { id, prefix, gatewayMac: `02:00:00:00:00:0${id}` };
}

/** The node's end of a guest's network card. */
export interface Port {
  readonly name: string;
  readonly guest: string;
  readonly mac: string;
  bridge: string;
}

export interface Unit {
  process: Process | undefined;
  /** Only a transient unit has these. */
  readonly transient?: { readonly argv: readonly string[]; readonly properties: ReadonlyMap<string, string> };
  hasFailed?: boolean;
  /** The units that are ordered after it still wait. */
  isStarting?: boolean;
  /** The files that were replaced after it had started. */
  replaced?: readonly string[];
}

/** How long corosync waits at boot on a node that reaches no other one. */
const COROSYNC_WAIT_MS = 65_000;
export const ISLANDS_PER_SITE = 100;
export const LOCAL_CONF = "/etc/corosync/corosync.conf";
export const AUTHKEY = "/etc/corosync/authkey";
export const COROSYNC_MASK = "/etc/systemd/system/corosync.service";

/** The corosync.conf with which a node's corosync has started, if it was started during the test. */
export const corosyncStart = () => ({ conf: undefined as string | undefined });

export class SimNode {
  name: string;
  /** The name that pmxcfs still uses after a rename. */
  formerName: string | undefined;
  /** In the tailnet. */
  readonly address: string;
  /** Its bridge vmbr0 is connected to this LAN. */
  site = siteOf(1);
  isOn = true;
  bootedMs: number;
  private chosenIsland = 0;
  /** pmxcfs knows no cluster until it has reached corosync once since the boot. */
  private hasSeenCorosync = true;
  /** The connections that still work to and from other islands, as behind a stateful firewall. corosync stays split. */
  stillConnects: "in" | "out" | "both ways" | undefined;
  /** How far its clock is ahead. */
  clockErrorMs = 0;
  private readonly clockError = () => this.clockErrorMs;
  /** The files outside /etc/pve. */
  readonly files = new Map<string, string>();
  /** The directories of guests and their mirrors, which are not in `files`. */
  readonly trees = new Trees(this);
  db = new Database();
  /** What is left of `db` after a power failure. */
  durable = Object.assign(new Database(), { version: 0 });
  /** The corosync membership, which follows the network some seconds late. */
  ring: readonly SimNode[] = [this];
  private readonly seenRings = new Set<readonly SimNode[]>();
  /** Set by `pvecm expected`. */
  expectedVotes: number | undefined;
  ignoresQdevice = false;
  /** Set by `pmxcfs -l`, which needs no quorum. */
  isLocalMode = false;
  /** Those of Proxmox's own services that do not run, such as "corosync". The others are in `units`. */
  readonly stopped = new Set<string>();
  readonly units = new Map<string, Unit>();
  /** The owner of everything that ends only with the node's power. */
  system: Process = { isAlive: true };
  readonly processes = new Set([this.system]);
  readonly volumes = new Map<string, Volume>();
  /** The disks in its directory storages, by path. */
  readonly images = new Map<string, Volume>();
  /** The directory storages whose size a test has set, by path. */
  readonly fileSystems = new Map<string, Space>();
  /** Whether it has the installer's pool, "rpool". */
  hasZfsPool = true;
  /** Its other ZFS pools by name, and "rpool" if a test has set its size. */
  readonly zfsPools = new Map<string, Space>();
  /** By "GROUP/POOL". */
  readonly thinPools = new Map<string, ThinPool>();
  private readonly poolRecords = new Map<string, PoolRecord>();
  /** What it has sent from its ZFS pools. */
  zfsSentBytes = 0;
  /** The guests that run here, with the disks that they have open. */
  readonly running = new Map<string, readonly Volume[]>();
  /** The ports that each guest got when it last started here. */
  readonly plugged = new Map<string, readonly Port[]>();
  /** What a module remembers about this node until its next boot. */
  private readonly memory = new Map<unknown, unknown>();

  constructor(
    readonly world: World,
    private readonly number: number,
  ) {
    this.name = `pve${number}`;
    this.address = `100.64.0.${number}`;
    this.bootedMs = world.clock.now() - 86_400_000;
  }

  /** Nodes reach each other if they are on the same island. */
  get island(): number {
    return this.world.islandAt(this.site.id, this.chosenIsland);
  }

  set island(island: number) {
    this.chosenIsland = island % ISLANDS_PER_SITE;
  }

  get lanAddress(): string {
    return `${this.site.prefix}.${10 + this.number}`;
  }

  /** The ports of the guests that run here. */
  get ports(): Port[] {
    return [...this.running.keys()].flatMap((id) => this.plugged.get(id) ?? []);
  }

  get id(): number {
    return this.db.nodeIds.get(this.name) ?? this.number;
  }

  get isStandalone(): boolean {
    return !this.db.files.has(MASTER_CONF);
  }

  /** Whether pmxcfs runs. Without it, /etc/pve is empty. */
  get isMounted(): boolean {
    return !this.stopped.has("pve-cluster");
  }

  /** Stops one of Proxmox's own services. corosync tells the other nodes, so they notice at once. */
  stopService(name: string): void {
    this.stopped.add(name);
    if (name === "pve-cluster") this.sync();
    if (name !== "corosync") return;
    const { ring } = this;
    const others = ring.filter((node) => node !== this);
    for (const node of others) if (node.ring === ring) node.ring = others;
    Object.assign(this, { ring: [this], db: this.db.clone(), expectedVotes: undefined });
  }

  /** Starts one of Proxmox's own services. pve-cluster wants corosync, which needs its two files. */
  startService(name: string): void {
    if (name === "corosync" && !this.canStartCorosync) return;
    if (!this.stopped.delete(name)) return;
    if (name === "corosync") {
      this.remember(corosyncStart).conf = this.read(LOCAL_CONF);
      this.world.networkChanged();
    }
    if (name === "pve-cluster") this.startService("corosync");
  }

  private get canStartCorosync(): boolean {
    return this.files.has(LOCAL_CONF) && this.files.has(AUTHKEY) && !this.files.has(COROSYNC_MASK);
  }

  /** By the name of a ZFS pool, or by "GROUP/POOL". It outlasts a reboot. */
  recordOf(pool: string): PoolRecord {
    const record = this.poolRecords.get(pool) ?? { peak: 0, failedWrites: 0 };
    this.poolRecords.set(pool, record);
    return record;
  }

  notePeak(pool: string, share: number): void {
    const record = this.recordOf(pool);
    record.peak = Math.max(record.peak, Math.min(1, share));
  }

  remember<T>(create: () => T): T {
    if (!this.memory.has(create)) this.memory.set(create, create());
    return this.memory.get(create) as T;
  }

  /** Runs `work` with this node's clock. */
  atOwnTime<T>(work: () => T): T {
    return this.world.clock.wrongBy(this.clockError, work);
  }

  /** Whether this node can open a connection to the other one. */
  reaches(other: SimNode): boolean {
    const isLetThrough = (this.stillConnects ?? "in") !== "in" || (other.stillConnects ?? "out") !== "out";
    const isOnline = ({ isOn, site }: SimNode) => isOn && this.world.hasRouter(site.id);
    return this.hasLinkTo(other) || (isLetThrough && isOnline(this) && isOnline(other));
  }

  /** Whether corosync's packets pass in both directions. */
  hasLinkTo(other: SimNode): boolean {
    return this.isOn && other.isOn && this.island === other.island;
  }

  get ringVotes(): number {
    return this.db.votesOf(this.ring.map(({ name }) => name));
  }

  get votes(): { readonly present: number; readonly expected: number; readonly device: boolean } {
    const conf = this.db.files.get(MASTER_CONF) ?? "";
    const device = this.db.derive("device", () => conf.includes("device {")) && !this.ignoresQdevice;
    const hasVote = device && !this.stopped.has("corosync-qdevice") && this.world.hasQdeviceVote(this);
    const present = this.ringVotes + Number(hasVote);
    const expected = this.expectedVotes ?? this.db.votesOf(this.db.nodeNames) + Number(device);
    return { present, expected: Math.max(expected, present), device };
  }

  get isQuorate(): boolean {
    if (this.stopped.has("corosync") && !this.isStandalone) return false;
    const { present, expected } = this.votes;
    return this.isOn && 2 * present > expected;
  }

  /** Between a failure and the new membership, writes to /etc/pve wait. */
  get isSettled(): boolean {
    return this.ring.every((other) => other.ring === this.ring && this.hasLinkTo(other));
  }

  get canWrite(): boolean {
    return this.isMounted && (this.isLocalMode || (this.isQuorate && this.isSettled));
  }

  read(path: string): string | undefined {
    this.world.assertTimePasses();
    if (!this.isMounted && isInPve(path)) return undefined;
    if (path === DATABASE) return this.db.image;
    if (path === "/root/.ssh/authorized_keys") return this.read("/etc/pve/priv/authorized_keys");
    if (path === "/etc/pve/.members") return this.membersFile();
    if (path === "/etc/pve/.vmlist") return this.db.derive(path, () => guestList(this.db));
    if (path === "/proc/stat") return `btime ${Math.floor((this.bootedMs + this.clockErrorMs) / 1000)}\n`;
    if (path === "/proc/uptime") return `${(this.world.clock.trueNow() - this.bootedMs) / 1000} 0\n`;
    return isInPve(path) ? this.db.files.get(path) : (this.files.get(path) ?? this.trees.read(path));
  }

  /** Undefined deletes the file. Throws `Exit` in /etc/pve without quorum. */
  write(path: string, text: string | undefined): void {
    if (path === DATABASE && text !== undefined) {
      if (this.isMounted)
        throw new Error(`the database of ${this.name} was replaced while pmxcfs had it open`);
      [this.db, this.durable] = [Database.fromImage(text), Database.fromImage(text)];
      return;
    }
    if (isInPve(path)) {
      this.touchDatabase(path);
      for (const listener of this.world.onWrite) listener(this, path, text);
    } else if (this.trees.write(path, text)) return;
    const { files } = isInPve(path) ? this.db : this;
    if (text === undefined) files.delete(path);
    else files.set(path, text);
    if (path !== MASTER_CONF || text === undefined) return;
    for (const node of this.ring) {
      node.files.set(LOCAL_CONF, text);
      // The reload restores the QDevice's vote, and corosync then counts the node list again.
      if (node.ignoresQdevice) [node.ignoresQdevice, node.expectedVotes] = [false, undefined];
    }
  }

  /** Counts a write to /etc/pve. Throws `Exit` without quorum. */
  touchDatabase(path: string): void {
    if (!this.canWrite) throw new Exit(`${path}: Permission denied`);
    this.db.version += 1;
    this.db.writes.set(path, { version: this.db.version, writer: this.id });
    this.db.derived.clear();
  }

  /** Whether a file or a directory exists. */
  has(path: string): boolean {
    if (this.trees.inodeAt(path)) return true;
    return this.read(path) !== undefined || this.find(path.replace(/\/$/, "")).length > 0;
  }

  /** All files below a directory. */
  find(directory: string): string[] {
    if (!this.isMounted && isInPve(directory)) return [];
    const prefix = `${directory}/`;
    return [...(isInPve(directory) ? this.db.files : this.files).keys()].filter((path) =>
      path.startsWith(prefix),
    );
  }

  list(directory: string): string[] {
    if (!this.isMounted && isInPve(directory)) return [];
    if (directory === "/run/qemu-server") return [...this.running.keys()].map((id) => `${id}.pid`).sort();
    const made = isInPve(directory)
      ? [...this.db.directories.keys()].filter((path) => dirname(path) === directory)
      : [];
    const names = [...this.find(directory), ...made].map(
      (path) => path.slice(directory.length + 1).split("/")[0] ?? "",
    );
    names.push(...this.trees.list(directory));
    if (directory === "/sys/class/net") names.push(...this.ports.map(({ name }) => name));
    return [...new Set([...names, ...(directory === "/etc/pve" ? [".members", ".vmlist"] : [])])].sort();
  }

  sync(): void {
    if (this.durable.version !== this.db.version) this.durable = this.db.clone();
  }

  startProcess(): Process {
    const process = { isAlive: this.isOn };
    this.processes.add(process);
    return process;
  }

  /** A power failure. /etc/pve loses what has not reached the disk yet. */
  crash(): void {
    if (!this.isOn) return;
    this.isOn = false;
    for (const disk of [...this.running.values()].flat()) disk.header = (disk.header ?? 0) + 1;
    for (const { lv } of this.volumes.values()) if (lv) lv.isActive = false;
    for (const process of this.processes) process.isAlive = false;
    for (const collection of [this.processes, this.units, this.running, this.memory]) collection.clear();
    const devices = this.find("/sys/class/net").filter((path) => path.includes("tmx"));
    for (const path of [...this.find("/run"), ...devices]) this.files.delete(path);
    this.trees.losePower();
    this.db = this.durable.clone();
    this.ring = [this];
    this.expectedVotes = undefined;
    this.ignoresQdevice = false;
    this.world.networkChanged();
  }

  boot(): void {
    if (this.isOn) return;
    this.isOn = true;
    this.system = this.startProcess();
    this.bootedMs = this.world.clock.trueNow();
    this.stopped.clear();
    this.hasSeenCorosync = false;
    this.isLocalMode = false;
    if (!this.canStartCorosync) this.stopped.add("corosync");
    this.remember(corosyncStart).conf = this.read(LOCAL_CONF);
    for (const module of this.world.modules) module.boot?.(this);
    this.world.onBoot?.(this);
    this.world.networkChanged();
  }

  /** Returns whether pmxcfs has reached corosync, which at boot waits for the other nodes. */
  lookForCorosync(): boolean {
    this.hasSeenCorosync ||=
      !this.stopped.has("corosync") &&
      (this.ring.length > 1 ||
        this.isQuorate ||
        this.world.clock.trueNow() - this.bootedMs >= COROSYNC_WAIT_MS);
    return this.hasSeenCorosync;
  }

  private membersFile(): string {
    if (this.isStandalone || !this.lookForCorosync())
      return `{\n"nodename": "${this.formerName ?? this.name}",\n"version": 0\n}\n`;
    const nodes = this.world.nodes.filter(({ name }) => this.db.nodeNames.includes(name));
    const rows = nodes.map(
      (node) =>
        `  "${node.name}": { "id": ${node.id}, "online": ${Number(this.ring.includes(node))}, "ip": "${this.world.isOnLan ? node.lanAddress : node.address}"}`,
    );
    const cluster = `{ "name": "tailmox", "version": 1, "nodes": ${nodes.length}, "quorate": ${Number(this.isQuorate)} }`;
    return `{\n"nodename": "${this.name}",\n"version": ${this.seenRings.add(this.ring).size},\n"cluster": ${cluster},\n"nodelist": {\n${rows.join(",\n")}\n  }\n}\n`;
  }
}
