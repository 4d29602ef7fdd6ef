import { basename } from "node:path";
import type { Database } from "../database.ts";
import { pausedGuests } from "../programs/guests.ts";
import type { Simulator } from "../simulator.ts";
import type { SimNode, Volume } from "../world.ts";
import type { Splits } from "./splits.ts";

interface Choice {
  readonly what: string;
  /** The newest write of the chosen history, on the guest's first disk. */
  tip: string;
  /** The nodes that can know of the choice, because they were in a membership with one that could. */
  readonly informed: Set<SimNode>;
}

interface Announcement {
  readonly what: string;
  readonly nodes: readonly SimNode[];
  /** The instances that already ran there without their configuration. One counts as new when it gets that. */
  readonly strays: readonly (readonly Volume[])[];
  /** If this is set, the instance has to contain one of these writes. */
  readonly tips?: readonly string[];
}

/**
 * Follows the history of each guest that the owner chose last. It looks only at what runs and at what is on the disks,
 * never at tailmox's records. A choice counts from the moment at which the guest starts because of it. A migration or a
 * reboot continues a history, because the new instance has its newest write.
 */
export class Choices {
  /** There are several if nothing says which of them the owner prefers. */
  private readonly valid = new Map<string, readonly Choice[]>();
  private readonly announced = new Map<string, readonly Announcement[]>();
  /** The writes that no later one on the same node has followed. */
  private readonly lastWrites = new Map<string, SimNode>();
  private readonly seen = new WeakSet<readonly Volume[]>();

  constructor(
    private readonly sim: Simulator,
    private readonly ids: readonly string[],
    private readonly splits: Splits,
  ) {
    for (const id of ids) this.add(id, sim.nodes);
  }

  add(id: string, informed: readonly SimNode[]): void {
    this.valid.set(id, [{ what: "first start", tip: "empty", informed: new Set(informed) }]);
  }

  /** The next instance that starts on one of these nodes is the chosen one. */
  announce(id: string, what: string, nodes: readonly SimNode[], tips?: readonly string[]): void {
    // HA's recovery is noticed only when the configuration has moved.
    const strays = this.instances()
      .filter((one) => one.id === id && (what === BY_HA || !owns(one.node, id)))
      .map(({ disks }) => disks);
    this.announced.set(id, [
      { what, nodes, strays, ...(tips && { tips }) },
      ...(this.announced.get(id) ?? []),
    ]);
  }

  /**
   * The guest is to continue a history that ended on its original node, with all that it wrote there. If HA had put it on
   * a node where it never ran, the data that it had there is that node's replica, which has been saved since.
   */
  announceUndo(id: string, origin: SimNode): void {
    const written = [...this.lastWrites].flatMap(([write, node]) => (node === origin ? write : []));
    const saved = [...origin.volumes].flatMap(([name, { data }]) =>
      basename(name).startsWith(`kept-${id}-`) ? data.slice(-1) : [],
    );
    const tips = written.some((write) => write.endsWith(`of ${id} on ${origin.name}`)) ? written : saved;
    this.announce(
      id,
      UNDO,
      [origin],
      tips.filter((write) => !this.instances().some(({ disks }) => disks[0]?.data.includes(write))),
    );
  }

  /** The guest is to continue with the instance or the disk that another node has. */
  announceSwitch(id: string, command: string, node: SimNode): void {
    this.announce(id, `${command} to its other instance`, [node]);
  }

  /** Returns a function that takes back what this command announces from now on. */
  checkpoint(command: string): () => void {
    const earlier = new Set([...this.announced.values()].flat());
    return () => {
      for (const [id, all] of this.announced)
        this.announced.set(
          id,
          all.filter((one) => one.what !== command || earlier.has(one)),
        );
    };
  }

  isUndoPending(id: string): boolean {
    return this.announced.get(id)?.[0]?.what === UNDO;
  }

  /** HA acts for the owner, unless it recovers an instance that the owner has already replaced. */
  announceByHa(id: string, node: SimNode): void {
    const isAnnounced = this.announced.get(id)?.some(({ nodes, tips }) => nodes.includes(node) && !tips);
    if (!isAnnounced && this.isKnownTo(id, node)) this.announce(id, BY_HA, [node]);
  }

  /** Chooses the instance that runs on a node. With `mayLose`, the earlier choices stay valid too. */
  choose(id: string, what: string, node: SimNode, mayLose = false): void {
    const rivals = mayLose ? this.validOf(id) : [];
    const tip = node.running.get(id)?.[0]?.data.at(-1) ?? "";
    this.valid.set(id, [...rivals, { what: `${what} on ${node.name}`, tip, informed: new Set(node.ring) }]);
    if (DECISIONS.test(what)) this.splits.noteForGood(node, { kind: "decision", guest: id });
    this.sim.log.push(`-- (the history of ${id} is now that of the ${what} on ${node.name})`);
  }

  /**
   * Chooses the disk that a database names for the guest, as plain Proxmox does when that database survives. An instance
   * that already runs on that node continues with the disk that it has open, until it is restarted.
   */
  chooseAsIn(db: Database, id: string, mayLose: boolean, by = "surviving configuration"): void {
    const { node, path = "" } = db.guests.get(id) ?? {};
    const name = /^(?:scsi0|rootfs): local-\w+:([\w-]+)/m.exec(db.files.get(path) ?? "")?.[1];
    const volumes = node === undefined ? [] : [...this.sim.node(node).volumes];
    const tip = volumes.find(([one]) => basename(one) === name)?.[1].data.at(-1);
    const running = node === undefined ? undefined : this.sim.node(node).running.get(id)?.[0]?.data.at(-1);
    const runsOnOther = tip !== undefined && running !== undefined && running !== tip;
    if (runsOnOther) this.chooseTip(id, `instance that runs on ${node}`, running, mayLose);
    this.chooseTip(id, `${by} on ${node}`, tip, mayLose || runsOnOther);
  }

  private chooseTip(id: string, what: string, tip: string | undefined, mayLose: boolean): void {
    if (tip === undefined) return;
    this.valid.set(id, [
      ...(mayLose ? this.validOf(id) : []),
      { what, tip, informed: new Set(this.sim.nodes) },
    ]);
    this.sim.log.push(`-- (the history of ${id} ${mayLose ? "may be" : "is now"} that of the ${what})`);
  }

  /** The failover stays valid too, until `confirmUndo` says that the command is complete. */
  beginOfflineUndo(id: string, origin: SimNode): void {
    // Its own side may have migrated the guest. Otherwise it has learnt of the failover in an earlier contact.
    if (origin.ring.some((node) => owns(node, id))) this.chooseAsIn(origin.db, id, true, UNDO);
    else {
      const tip = [...this.lastWrites.keys()].findLast((write) =>
        write.endsWith(`of ${id} on ${origin.name}`),
      );
      this.chooseTip(id, `${UNDO} on ${origin.name}`, tip, true);
    }
  }

  confirmUndo(id: string): void {
    if (this.validOf(id).at(-1)?.what.startsWith(UNDO)) this.confirm(id);
  }

  /** Whether the owner has confirmed a command that has yet to start the guest. */
  isAwaited(id: string): boolean {
    return this.announced.get(id)?.some(({ what }) => DECISIONS.test(what) || what === "restore") === true;
  }

  isFailedOverTo(id: string, node: SimNode): boolean {
    const { what = "" } = this.validOf(id).at(-1) ?? {};
    return what.startsWith("failover") && what.endsWith(` on ${node.name}`) && owns(node, id);
  }

  isKnownTo(id: string, node: SimNode): boolean {
    return this.validOf(id).some(({ informed }) => informed.has(node));
  }

  /** Ends the validity of all choices but the last one, of which every node has learnt. */
  confirm(id: string): void {
    this.valid.set(
      id,
      this.validOf(id)
        .slice(-1)
        .map((one) => ({ ...one, informed: new Set(this.sim.nodes) })),
    );
  }

  hasNewInstance(): boolean {
    return this.instances().some(({ disks }) => !this.seen.has(disks));
  }

  /** Call this each time after every instance has written once. */
  follow(): void {
    for (const { id, node, disks } of this.instances()) {
      if (node.remember(pausedGuests).has(id)) continue;
      const [before = "", write = ""] = disks[0]?.data.slice(-2) ?? [];
      const announced = this.announced.get(id) ?? [];
      const choice = announced.find(
        ({ nodes, strays, tips }) =>
          (!this.seen.has(disks) || (strays.includes(disks) && owns(node, id))) &&
          nodes.includes(node) &&
          tips?.some((tip) => disks[0]?.data.includes(tip)) !== false,
      );
      this.seen.add(disks);
      if (this.lastWrites.get(before) === node) this.lastWrites.delete(before);
      this.lastWrites.set(write, node);
      if (choice) {
        this.announced.set(id, announced.slice(0, announced.indexOf(choice)));
        this.choose(id, choice.what, node);
      } else for (const one of this.validOf(id)) if (one.tip === before) one.tip = write;
    }
  }

  spreadNews(): void {
    for (const { informed } of [...this.valid.values()].flat())
      for (const { ring, canWrite } of informed) if (canWrite) for (const node of ring) informed.add(node);
  }

  /** Describes what is wrong if the guest runs on this node with another history. */
  violation(id: string, node: SimNode): string | undefined {
    const data = node.running.get(id)?.[0]?.data ?? [];
    if (this.validOf(id).some(({ tip }) => data.includes(tip))) return undefined;
    const { what, tip } = this.validOf(id).at(-1) ?? {};
    return `guest ${id} runs on ${node.name} without the history of the ${what}: it lacks ${tip}`;
  }

  private validOf(id: string): readonly Choice[] {
    return this.valid.get(id) ?? [];
  }

  private instances() {
    return this.sim.nodes.flatMap((node) =>
      [...node.running].filter(([id]) => this.ids.includes(id)).map(([id, disks]) => ({ id, node, disks })),
    );
  }
}

function owns({ db, name }: SimNode, id: string): boolean {
  return db.guests.get(id)?.node === name;
}

const UNDO = "failback --undo";
const DECISIONS = /^(?:failover|failback|recover)\b/;
const BY_HA = "recovery by HA";
