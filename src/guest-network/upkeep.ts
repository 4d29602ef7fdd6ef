/** The slow work of the network service, which runs beside its rounds and needs quorum: it keeps the table true. */

import type { Cluster } from "../cluster/cluster.ts";
import { reasonOf } from "../errors.ts";
import { clock } from "../host/clock.ts";
import { publicAmong } from "../ip.ts";
import { hasLostChanges } from "../quorum/splits/online.ts";
import {
  type Card,
  editNetwork,
  isOnLan,
  NETWORK_FILE,
  type NetworkTable,
} from "../state/records/network.ts";
import { learnCards, withLearned } from "./addresses.ts";
import { announceGateway, lansReturnedTo } from "./announce.ts";
import { Arrivals } from "./arrivals.ts";
import type { ClusterView } from "./derive-layout.ts";
import { readDevices } from "./learn/devices.ts";
import { readHeard } from "./learn/listener.ts";
import { repairCards } from "./rewire.ts";
import type { Rounds } from "./rounds.ts";
import type { ClusterWatcher } from "./watch.ts";

const LEARN_MS = 30_000;
/** Learning continues for this long after any news, because a guest may still be booting or a task still ending. */
const AFTER_NEWS_MS = 2 * 60_000;
/** A probe sends packets on the LAN, so it is rare. */
const PROBE_MS = 10 * 60_000;
/** A move that has neither ended nor locked its guest after this time was killed. */
const ABANDONED_MS = 3 * 60_000;

export class Upkeep {
  /** The work that is in progress. It never rejects. */
  running: Promise<void> | undefined;
  private view: ClusterView | undefined;
  private nextLearnMs = 0;
  private nextProbeMs = 0;
  /** The LANs of this node at the last probe. */
  private probed = "";
  /** What learning depends on, and since when it has been the same. It is unset while something is unresolved. */
  private news: { readonly state: unknown; readonly atMs: number } | undefined;
  /** When this node first saw each move. The time in the table comes from another node's clock. */
  private moves = new Map<number, number>();
  private errors: readonly string[] = [];
  private readonly arrivals: Arrivals;

  /** A move that is already recorded when the node has booted cannot be running any more. */
  constructor(
    private readonly cluster: Cluster,
    private readonly watcher: ClusterWatcher,
    private readonly rounds: Rounds,
    private hasBooted: boolean,
  ) {
    this.arrivals = new Arrivals(cluster);
  }

  /** Returns the monotonic time at which it has to be called again. */
  follow(view: ClusterView): number {
    this.startIfDue(view);
    return view === this.view ? this.nextLearnMs : 0;
  }

  private startIfDue(view: ClusterView): void {
    this.arrivals.notice(view);
    const isDue = clock.monotonic() >= this.nextLearnMs;
    if (this.running || (!isDue && view === this.view)) return;
    const { here } = this.cluster;
    const returned = lansReturnedTo(this.view ?? view, view, here.name);
    this.view = view;
    if (isDue) this.nextLearnMs = clock.monotonic() + LEARN_MS;
    const repairs = [
      ...returned.map((lan) => () => announceGateway(here, lan)),
      ...this.guestsToRepair(view).map((guest) => () => this.repair(guest)),
    ];
    const regular = isDue ? [...this.arrivals.tasks(), () => this.learn(view.table)] : [];
    if (repairs.length + regular.length === 0) return;
    this.running = this.run([...repairs, ...regular]).finally(() => {
      this.running = undefined;
    });
  }

  private async run(tasks: readonly (() => Promise<unknown>)[]): Promise<void> {
    const errors: string[] = [];
    for (const task of tasks) await task().catch((error: unknown) => errors.push(reasonOf(error)));
    for (const error of errors) if (!this.errors.includes(error)) console.error(error);
    this.errors = errors;
    if (errors.length > 0) this.news = undefined;
  }

  /** After a split, the table is put back before the guest's configuration, so the guest only seems to have come home. */
  private async repair(guest: string): Promise<void> {
    if (!(await hasLostChanges(this.cluster))) await repairCards(this.cluster, guest);
  }

  /** This node's guests whose move was killed, and those that HA or an administrator has brought home. */
  private guestsToRepair({ table, owners }: ClusterView): string[] {
    const { name } = this.cluster.here;
    const nowMs = clock.monotonic();
    const firstSeenMs = this.hasBooted ? nowMs - ABANDONED_MS : nowMs;
    const moves = table.cards.flatMap(({ offsite }) => offsite?.movingMs ?? []);
    this.moves = new Map(moves.map((move) => [move, this.moves.get(move) ?? firstSeenMs]));
    this.hasBooted = false;
    const needsRepair = ({ guest, lan, offsite }: Card) => {
      if (!offsite || owners.get(guest) !== name) return false;
      if (offsite.movingMs !== undefined)
        return nowMs - (this.moves.get(offsite.movingMs) ?? nowMs) >= ABANDONED_MS;
      return table.lans.some((one) => one.id === lan && isOnLan(one, name));
    };
    return [...new Set(table.cards.filter(needsRepair).map(({ guest }) => guest))];
  }

  private async learn(table: NetworkTable): Promise<void> {
    const own = table.lans.filter((lan) => isOnLan(lan, this.cluster.here.name));
    const lans = own.map(({ id, subnet }) => `${id} ${subnet}`).join();
    // A new LAN begins without addresses, and a quiet guest would have none in a failover until the next probe.
    const probe = clock.monotonic() >= this.nextProbeMs || lans !== this.probed;
    this.probed = lans;
    if (!probe && this.rounds.isIdle && !(await this.hasNews())) return;
    if (probe) this.nextProbeMs = clock.monotonic() + PROBE_MS;
    await this.publishAddresses(table, this.rounds.address);
    const learned = await learnCards(this.cluster.here, table, { probe });
    // Nothing tells this node when the other device gives up an address.
    if (learned.seen.some(({ answered }) => answered.some(({ rival }) => rival))) this.news = undefined;
    await this.edit("the guests' addresses", (current) => withLearned(current, learned));
    await this.arrivals.noticeRestores(table, learned.seen);
  }

  /** The kernel sends no event when the listener notes an address, so this is the one program that an idle node runs. */
  private async hasNews(): Promise<boolean> {
    const { here } = this.cluster;
    const hasGuests = [...(this.view?.owners.values() ?? [])].includes(here.name);
    const heard = hasGuests ? await readHeard(here) : undefined;
    // A guest may return to an address that is still noted, which changes only their order.
    const addresses = heard?.addresses
      .toSorted((one, other) => one.ageS - other.ageS)
      .map(({ ageS: _, ...note }) => note);
    const byPort = addresses && Map.groupBy(addresses, ({ port }) => port);
    const state = [this.watcher.changes, this.rounds.address, byPort, new Set(heard?.dhcpPorts)];
    if (!this.news || !Bun.deepEquals(state, this.news.state)) this.news = { state, atMs: clock.monotonic() };
    return clock.monotonic() - this.news.atMs < AFTER_NEWS_MS;
  }

  private async publishAddresses(known: NetworkTable, address: string | undefined): Promise<void> {
    const { name } = this.cluster.here;
    if (address !== undefined && known.nodes[name] !== address)
      await this.edit("this node's tailnet address", (table) => ({
        ...table,
        nodes: { ...table.nodes, [name]: address },
      }));
    const devices = await readDevices(this.cluster.here);
    const own = publicAmong(devices.flatMap(({ addresses }) => addresses.map((one) => one.address)));
    if (!Bun.deepEquals(own, known.publicAddresses?.[name] ?? []))
      await this.edit("this node's public addresses", (table) => ({
        ...table,
        publicAddresses: { ...table.publicAddresses, [name]: own },
      }));
  }

  /** Writes only if something changes, and never to a table that this node has left meanwhile. */
  private edit(what: string, edit: (table: NetworkTable) => NetworkTable): Promise<void> {
    const { here } = this.cluster;
    return editNetwork(here, `record ${what} in ${NETWORK_FILE}`, (table) =>
      Object.hasOwn(table.nodes, here.name) ? edit(table) : table,
    );
  }
}
