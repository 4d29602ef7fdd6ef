/**
 * Connects the guests that HA or the web interface has moved to this node. Only a move that the service has witnessed
 * counts: a guest that has been on another site's LAN for long may have an address there, and would lose it.
 */

import { isRecent } from "../ages.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { whyUnreachable } from "../cluster/guests/reach.ts";
import { isIsolated, knownCards, misplacedCards } from "../cluster/guests/wiring.ts";
import { clock } from "../host/clock.ts";
import { readSetup } from "../pve/guests/guest.ts";
import { readListedTasks } from "../pve/guests/task-lists.ts";
import { hasLostChanges } from "../quorum/splits/online.ts";
import { isOnLan, isolatedBridge, type NetworkTable, readNetwork } from "../state/records/network.ts";
import type { ClusterView } from "./derive-layout.ts";
import { isRecordOf, type Observation } from "./learn/observe.ts";
import { repairCards, replugStrays } from "./rewire.ts";

/** The start that follows a move has usually ended by then. */
const SETTLED_MS = 20_000;
/** A guest is checked for this long after it was last busy or wrong, because a start may overlap with the repair. */
const WATCHED_MS = 5 * 60_000;
const GOING_BACK = ["qmrestore", "vzrestore", "qmrollback", "vzrollback"];

export class Arrivals {
  private owners: ClusterView["owners"] | undefined;
  /** When each guest arrived, or was last found busy or wrong. */
  private readonly since = new Map<string, number>();

  constructor(private readonly cluster: Cluster) {}

  /** A move by tailmox is in the table before the guest arrives. */
  notice({ owners, table }: ClusterView): void {
    const { name } = this.cluster.here;
    if (owners === this.owners) return;
    for (const { guest, offsite } of table.cards) {
      if (owners.get(guest) !== name || offsite?.movingMs !== undefined) this.since.delete(guest);
      else if ((this.owners?.get(guest) ?? name) !== name) this.since.set(guest, clock.monotonic());
    }
    this.owners = owners;
  }

  /** A backup or a snapshot brings back the bridge of the site at which it was taken, which is like a move from there. */
  async noticeRestores({ cards }: NetworkTable, seen: readonly Observation[]): Promise<void> {
    for (const card of cards.filter(({ guest }) => !this.since.has(guest))) {
      const plug = seen.find((one) => isRecordOf(card, one));
      if (!plug || (plug.bridge === isolatedBridge({ id: card.lan })) === (card.offsite !== undefined))
        continue;
      const tasks = await readListedTasks(this.cluster.here, card.guest, GOING_BACK);
      if (tasks.some(({ end }) => end !== undefined && isRecent(1000 * end, clock.now(), WATCHED_MS)))
        this.since.set(card.guest, clock.monotonic());
    }
  }

  tasks(): (() => Promise<void>)[] {
    return [...this.since]
      .filter(([, sinceMs]) => clock.monotonic() - sinceMs >= SETTLED_MS)
      .map(([id, sinceMs]) => async () => {
        if (!(await this.connect(id))) this.since.set(id, clock.monotonic());
        else if (clock.monotonic() - sinceMs >= WATCHED_MS) this.since.delete(id);
      });
  }

  /** Returns true if its configuration needs no change that the service may make. */
  private async connect(id: string): Promise<boolean> {
    const { cluster } = this;
    const [table, config] = await Promise.all([readNetwork(cluster.here), cluster.config()]);
    if (!table || config.homes.get(id) !== cluster.here.name) return true;
    const guest = await readSetup(config, id);
    const cards = knownCards(table, guest);
    if (guest.settings.has("lock") || cards.some(({ entry }) => entry?.offsite?.movingMs !== undefined))
      return false;
    const misplaced = misplacedCards(table, guest);
    // On the isolated bridge, such a card would have no network at all. That stays a finding.
    if (
      misplaced.some(({ problem, key, entry }) => problem === "foreign LAN" && whyUnreachable(id, key, entry))
    )
      return true;
    const isolated = cards.filter(({ value, lan }) => isIsolated(value) && !isOnLan(lan, guest.home));
    if (misplaced.length === 0 && isolated.every(({ entry }) => entry?.offsite)) {
      await replugStrays(cluster.here, guest, isolated);
      return true;
    }
    // After a split, the guest may only seem to have moved.
    if (!(await hasLostChanges(cluster))) await repairCards(cluster, id);
    return false;
  }
}
