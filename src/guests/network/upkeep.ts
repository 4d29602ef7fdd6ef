/** The slow work of the network service, which runs beside its rounds and needs quorum: it keeps the table true. */

import { reasonOf } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import { publicAmong } from "../../ip.ts";
import type { Cluster } from "../../model/cluster.ts";
import {
  type Card,
  isOnLan,
  NETWORK_FILE,
  NETWORK_STATE,
  type NetworkTable,
} from "../../model/records/network.ts";
import { hasLostChanges } from "../../model/splits/online.ts";
import { learnCards, withLearned } from "./addresses.ts";
import { announceGateway, lansReturnedTo } from "./announce.ts";
import { Arrivals } from "./arrivals.ts";
import type { ClusterView } from "./derive-layout.ts";
import { readDevices } from "./learn/devices.ts";
import { repairCards } from "./rewire.ts";

const LEARN_MS = 30_000;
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
  /** When this node first saw each move. The time in the table comes from another node's clock. */
  private moves = new Map<number, number>();
  private errors: readonly string[] = [];
  private readonly arrivals: Arrivals;

  /** A move that is already recorded when the node has booted cannot be running any more. */
  constructor(
    private readonly cluster: Cluster,
    private hasBooted: boolean,
  ) {
    this.arrivals = new Arrivals(cluster);
  }

  /** `address` is this node's present tailnet address, if it is known. */
  startIfDue(view: ClusterView, address: string | undefined): void {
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
    const regular = isDue
      ? [
          ...this.arrivals.tasks(),
          () => this.publishAddresses(view.table, address),
          () => this.learn(view.table),
        ]
      : [];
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
    const probe = clock.monotonic() >= this.nextProbeMs;
    if (probe) this.nextProbeMs = clock.monotonic() + PROBE_MS;
    const learned = await learnCards(this.cluster.here, table, { probe });
    await this.edit("the guests' addresses", (current) => withLearned(current, learned));
    await this.arrivals.noticeRestores(table, learned.seen);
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
    const isOurs = (table: NetworkTable) =>
      !table.disabled && Object.hasOwn(table.nodes, this.cluster.here.name);
    return this.cluster
      .state(NETWORK_STATE)
      .update({ what: `record ${what} in ${NETWORK_FILE}`, undo: "nothing" }, (table) =>
        table && isOurs(table) ? edit(table) : table,
      );
  }
}
