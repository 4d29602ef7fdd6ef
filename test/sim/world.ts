import type { RunResult } from "../../src/host/run.ts";
import type { VirtualClock } from "./clock.ts";
import { type Database, MASTER_CONF } from "./database.ts";
import {
  AUTHKEY,
  Exit,
  ISLANDS_PER_SITE,
  LOCAL_CONF,
  type Module,
  type Process,
  type Program,
  SimNode,
} from "./node.ts";
import type { Space, Volume } from "./volumes.ts";

export * from "./node.ts";
export * from "./volumes.ts";

/** How long corosync takes to notice a change of the network. */
const MEMBERSHIP_MS = 8_000;
/** How long the kernel may keep a write in memory. */
const WRITEBACK_MS = 30_000;

/** The most files that may be read without any time passing. */
const MOST_READS = 500_000;

/** The nodes and the network between them. */
export class World {
  readonly nodes: readonly SimNode[];
  private chosenQdeviceIsland: number | undefined = 0;
  /** The site whose router the QDevice host needs. */
  qdeviceSite = 0;
  /** Whether Proxmox publishes the nodes' LAN addresses. */
  isOnLan = false;
  /** The disks on the shared storages, by volume ID. */
  readonly shared = new Map<string, Volume>();
  /** The shared storages whose size a test has set, by ID. */
  readonly exports = new Map<string, Space>();
  /** The address that each guest's card uses, by its MAC address. */
  readonly addresses = new Map<string, string>();
  /** The devices on the LANs that are neither routers, nodes nor guests. */
  readonly devices: { readonly site: number; readonly mac: string; address: string }[] = [];
  /** The routers that are guests, by the ID of their site (programs/routers.ts). */
  readonly routers = new Map<number, { readonly guest: string; wasRunning: boolean }>();
  /** How long a start without quorum takes after it has read the configuration, as with a slow hookscript. */
  slowStartMs = 0;
  onBoot: ((node: SimNode) => void) | undefined;
  onThinSnapshot: ((node: SimNode, origin: string, snapshot: string) => void) | undefined;
  onStartWithoutQuorum: ((node: SimNode, id: string) => void) | undefined;
  /** Each command that tailmox ran inside a change, and what Proxmox did by itself, as "NODE: ARGV". */
  readonly log: string[] = [];
  /** Each sees every command of tailmox as "NODE: ARGV" before it runs. The first result replaces the command. */
  readonly interceptors: ((line: string) => Partial<RunResult> | undefined)[] = [];
  /** Each sees every line of `log` that a process of tailmox causes. */
  readonly onChange: ((line: string, node: SimNode, process: Process) => void)[] = [];
  /** Each sees every write to /etc/pve just before it takes effect. */
  readonly onWrite: ((node: SimNode, path: string, text: string | undefined) => void)[] = [];
  /** Sees the database of each new membership, and those that its nodes had before. */
  onMerge: ((kept: Database, before: readonly Database[]) => void) | undefined;
  /** Errors in the simulator itself, such as a command that it does not know. They fail the test. */
  readonly defects: unknown[] = [];
  private readonly programs = new Map<string, readonly Program[]>();
  private reads = { atMs: 0, count: 0 };
  private serial = 0;
  private qdeviceChoice: SimNode | undefined;

  constructor(
    readonly clock: VirtualClock,
    readonly modules: readonly Module[],
    /** Runs a program that no process of tailmox has started. */
    readonly exec: (node: SimNode, process: Process, argv: readonly string[]) => Promise<string>,
    count: number,
  ) {
    this.nodes = Array.from({ length: count }, (_, index) => new SimNode(this, index + 1));
    const ticks = modules.flatMap(({ tick }) => tick ?? []);
    clock.every(2_000, () => {
      for (const node of this.nodes.filter(({ isOn }) => isOn)) {
        node.lookForCorosync();
        // Proxmox's services write their status all the time.
        if (node.canWrite && this.isTickOf(10_000)) node.db.version += 1;
        if (this.isTickOf(WRITEBACK_MS)) node.sync();
        node.atOwnTime(() => {
          for (const tick of ticks) tick(node);
        });
      }
    });
  }

  /** The programs that may answer to a name, in the order in which they are asked. */
  programsNamed(name: string): readonly Program[] {
    const found =
      this.programs.get(name) ??
      (["overrides", "programs"] as const).flatMap((key) =>
        this.modules.flatMap((one) => one[key]?.[name] ?? []),
      );
    this.programs.set(name, found);
    return found;
  }

  /** A loop that never waits would otherwise fill the memory, because no timeout can end it. */
  assertTimePasses(): void {
    const atMs = this.clock.monotonic();
    // Every later read fails too, because systemd would start the same loop again.
    if (atMs !== this.reads.atMs && this.reads.count < MOST_READS) this.reads = { atMs, count: 0 };
    if (++this.reads.count < MOST_READS) return;
    const error = new Error("a loop reads files without ever waiting");
    this.defects.push(error);
    throw error;
  }

  /** Whether the current tick is the one of a longer period. */
  isTickOf(periodMs: number): boolean {
    return this.clock.monotonic() % periodMs === 0;
  }

  get seconds(): number {
    return Math.floor(this.clock.now() / 1000);
  }

  nextSerial(): string {
    return String(++this.serial);
  }

  node(name: string): SimNode {
    const node = this.nodes.find((one) => one.name === name);
    if (!node) throw new Exit(`no such cluster node '${name}'`, 255);
    return node;
  }

  nodeAt(address: string): SimNode | undefined {
    return this.nodes.find((node) => [node.address, node.lanAddress, node.name].includes(address));
  }

  /** The QDevice votes for one membership only, and stays with it for as long as it can. */
  hasQdeviceVote(node: SimNode): boolean {
    const isReached = (one: SimNode | undefined) =>
      one?.isOn === true && !one.stopped.has("corosync") && one.island === this.qdeviceIsland;
    if (!isReached(this.qdeviceChoice)) {
      // Nodes that reach each other are about to merge, and it waits for that.
      const [first, ...others] = this.nodes.filter(isReached);
      this.qdeviceChoice = others.every(({ ring }) => ring === first?.ring) ? first : undefined;
    }
    return isReached(node) && node.ring === this.qdeviceChoice?.ring;
  }

  /** The island of the QDevice host; undefined while it is off. */
  get qdeviceIsland(): number | undefined {
    const chosen = this.chosenQdeviceIsland;
    return chosen === undefined ? undefined : this.islandAt(this.qdeviceSite, chosen);
  }

  set qdeviceIsland(island: number | undefined) {
    this.chosenQdeviceIsland = island && island % ISLANDS_PER_SITE;
  }

  /** A site whose router is off has islands of its own. */
  islandAt(site: number, island: number): number {
    return this.hasRouter(site) ? island : island + ISLANDS_PER_SITE * site;
  }

  /** Returns false while the site's router is a guest that runs on none of its nodes. */
  hasRouter(site: number): boolean {
    const router = this.routers.get(site);
    if (!router) return true;
    const isRunning = this.nodes.some((node) => node.site.id === site && node.running.has(router.guest));
    if (isRunning !== router.wasRunning) this.networkChanged();
    router.wasRunning = isRunning;
    return isRunning;
  }

  networkChanged(): void {
    this.clock.after(MEMBERSHIP_MS, () => this.formRings());
  }

  /** Gives each group of nodes that reach each other, and have the same key, one membership and one /etc/pve. */
  formRings(): void {
    const islands = Map.groupBy(
      this.nodes.filter((node) => node.isOn && !node.isStandalone && !node.stopped.has("corosync")),
      ({ island, files }) => `${island} ${files.get(AUTHKEY)}`,
    );
    for (const group of islands.values()) {
      // A node that was removed is not let in again, whatever its database says.
      const ring = group.filter(({ name }) => group.every(({ db }) => db.nodeNames.includes(name)));
      for (const members of [ring, ...group.filter((node) => !ring.includes(node)).map((node) => [node])]) {
        const [first] = members;
        if (
          !first ||
          (first.ring.length === members.length && members.every((node) => node.ring === first.ring))
        )
          continue;
        const db = members
          .reduce((best, node) => (node.db.version > best.db.version ? node : best))
          .db.clone();
        this.onMerge?.(
          db,
          members.map((node) => node.db),
        );
        // The highest number of expected votes wins, so a lowered one ends when another node returns.
        const lowered = members.map(({ expectedVotes }) => expectedVotes ?? Number.POSITIVE_INFINITY);
        const expectedVotes = lowered.every(Number.isFinite) ? Math.max(...lowered) : undefined;
        for (const node of members) {
          Object.assign(node, { ring: members, db, expectedVotes });
          node.files.set(LOCAL_CONF, db.files.get(MASTER_CONF) ?? "");
        }
      }
    }
  }
}
