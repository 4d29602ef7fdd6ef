/** One node's work for the guests' addresses: it makes the kernel and the routes match a view, and writes the status. */

import { reasonOf } from "../errors.ts";
import { clock } from "../host/clock.ts";
import type { Host, Reader } from "../host/host.ts";
import { publicAmong } from "../ip.ts";
import { parseGuestConfig } from "../pve/guests/config.ts";
import { configPath } from "../pve/guests/guest.ts";
import { replaceState } from "../state/records/access.ts";
import { NETWORK_STATUS, type NetworkStatus } from "../state/records/network-status.ts";
import {
  type ClusterView,
  departedAddresses,
  deriveLayout,
  deriveRouting,
  proxiedCards,
  type Routing,
} from "./derive-layout.ts";
import { applyLayout, isIntact } from "./kernel/apply.ts";
import { forgetConnections } from "./kernel/connections.ts";
import type { Applied, Layout } from "./layout.ts";
import { advertiseRoutes, findStaleRoutes, isRoutedTo, seenRoutes, withdrawRoutes } from "./routes.ts";
import type { ClusterWatcher, Observation } from "./watch.ts";

/** How often the kernel is checked for damage, such as that of `ifreload` or a flushed firewall. */
const CHECK_MS = 5_000;
/** After a change, the pause between rounds doubles from the first value to the second, as the tailnet catches up. */
const [FIRST_PAUSE_MS, LAST_PAUSE_MS] = [1_000, 25_000];
/** On an idle node it doubles up to this value. Rounds then only guard against what no watched file shows. */
const IDLE_PAUSE_MS = 10 * 60_000;
/** An idle node still writes its status this often, which shows that the service is alive. */
const REPORT_MS = 30_000;
/** Without its firewall rules, a node would pass the tailnet to whatever has the guest's address on its own LAN. */
const BROKEN_KERNEL_MS = 10_000;

interface Goal {
  readonly view: ClusterView;
  readonly layout: Layout;
  readonly routing: Routing;
  readonly routes: readonly { readonly address: string; readonly lan: number; readonly replaces?: string }[];
}

const NOTHING = { bridges: [], routes: [], seenRoutes: [], proxied: [], conflicts: [] };

export class Rounds {
  /** This node's tailnet address, as tailscaled last reported it. */
  address: string | undefined;
  private status: NetworkStatus;
  private observation: Observation | undefined;
  private goal: Goal | undefined;
  /** The result of `findStaleRoutes`. */
  private stale: ReadonlyMap<string, string>;
  private applied: (Applied & { readonly layout: Layout; readonly atMs: number }) | undefined;
  private brokenSinceMs: number | undefined;
  private pauseMs = FIRST_PAUSE_MS;
  private nextRoundMs = 0;
  private nextCheckMs = 0;
  /** The watcher's count of changes when the kernel was last checked. */
  private checked = 0;
  /** Without contact to its control server, tailscaled may not know of a route that is left over. */
  private knowsRoutes = false;

  /** `before` is the status that an earlier run of the service has left since the boot. */
  constructor(
    private readonly here: Host,
    private readonly watcher: ClusterWatcher,
    before: NetworkStatus | undefined,
  ) {
    this.status = before ?? { schemaVersion: 1, atMs: 0, ...NOTHING };
    this.stale = new Map(
      this.status.routes.flatMap(({ address, replaces }) =>
        replaces === undefined ? [] : [[address, replaces]],
      ),
    );
  }

  /** No guest is offsite or moving, no route is left over, and nothing has failed. */
  get isIdle(): boolean {
    const { error, routes, seenRoutes } = this.status;
    const areAllHome = this.goal?.view.table.cards.every(({ offsite }) => !offsite) === true;
    const mayHaveRoutes = !this.knowsRoutes || routes.length + seenRoutes.length > 0;
    return areAllHome && !mayHaveRoutes && this.applied?.isUnused === true && error === undefined;
  }

  /** The monotonic time at which `follow` has work even if nothing changes. */
  get dueMs(): number {
    return Math.min(this.nextRoundMs, this.mayBeDamaged ? this.nextCheckMs : clock.monotonic() + REPORT_MS);
  }

  /** An idle node has only bridges, and the watcher sees whatever happens to those. */
  private get mayBeDamaged(): boolean {
    return !this.isIdle || this.checked !== this.watcher.changes;
  }

  /** Runs a round if the goal has changed, the kernel is damaged, or one is due. */
  async follow(observation: Observation): Promise<void> {
    const isNew = observation !== this.observation;
    if (!isNew && clock.monotonic() < this.dueMs) return this.mayBeDamaged ? undefined : this.report();
    this.observation = observation;
    const goal = observation.view && (await this.goalOf(observation.view));
    const isChanged = !Bun.deepEquals([goal?.layout, goal?.routing], [this.goal?.layout, this.goal?.routing]);
    const departed =
      isNew && this.goal && goal ? departedAddresses(this.goal.view, goal.view, this.here.name) : [];
    this.goal = goal;
    if (!isChanged && this.applied && clock.monotonic() >= this.nextCheckMs) {
      if (!(await isIntact(this.here, this.applied.layout).catch(() => false))) this.applied = undefined;
      if (!this.applied) this.nextRoundMs = 0;
    }
    if (clock.monotonic() >= this.nextCheckMs) {
      this.nextCheckMs = clock.monotonic() + CHECK_MS;
      this.checked = this.watcher.changes;
    }
    if (isChanged) this.pauseMs = FIRST_PAUSE_MS;
    else if (isNew) this.pauseMs = Math.min(this.pauseMs, LAST_PAUSE_MS);
    if (!isNew && !isChanged && clock.monotonic() < this.nextRoundMs)
      return this.isIdle ? this.report() : undefined;
    await this.run(observation, goal);
    await forgetConnections(this.here, departed).catch((error: unknown) => console.error(reasonOf(error)));
    const busyMs = this.status.error === undefined ? LAST_PAUSE_MS : CHECK_MS;
    this.pauseMs = Math.min(this.pauseMs, this.isIdle ? IDLE_PAUSE_MS : busyMs);
    this.nextRoundMs = clock.monotonic() + this.pauseMs;
    this.pauseMs *= 2;
  }

  private async goalOf(view: ClusterView): Promise<Goal | undefined> {
    const { name } = this.here;
    const layout = deriveLayout(view, name, await findOldInstances(this.here, view));
    if (!layout) return undefined;
    const routing = deriveRouting(view, name);
    const replacing = routing.atHome.flatMap(({ address, lan }) => {
      const [replaces, bridge] = [this.stale.get(address), lan.bridges[name]];
      return replaces === undefined || bridge === undefined
        ? []
        : [{ address, lan: lan.id, replaces, bridge }];
    });
    return {
      view,
      routing,
      layout: {
        ...layout,
        // A router takes a connection to its public address for one from its LAN, and may offer its settings there.
        closed: [...(layout.closed ?? []), ...(this.status.siteAddresses ?? [])],
        forwarded: replacing.map(({ address, bridge }) => ({ address, bridge })),
      },
      routes: [
        ...routing.hosted.map(({ address, lan }) => ({ address, lan: lan.id })),
        ...replacing.map(({ address, lan, replaces }) => ({ address, lan, replaces })),
      ],
    };
  }

  /** A route exists only while the kernel can serve it: it is withdrawn before a change, and advertised after it. */
  private async run({ view, mustWithdraw, problem }: Observation, goal: Goal | undefined): Promise<void> {
    const errors = problem === undefined ? [] : [problem];
    const attempt = (work: Promise<void>) =>
      work.catch((error: unknown) => void errors.push(reasonOf(error)));
    if (view && !goal) errors.push(`${this.here.name} is not in the network table`);
    if (view || mustWithdraw) await attempt(this.withdraw(goal?.routes ?? []));
    if (goal) {
      await attempt(this.applyKernel(goal));
      if (this.applied?.error !== undefined) errors.push(this.applied.error);
      const brokenMs = clock.monotonic() - (this.brokenSinceMs ?? clock.monotonic());
      if (this.brokenSinceMs === undefined) await attempt(this.advertise(goal));
      else if (brokenMs >= BROKEN_KERNEL_MS) await attempt(this.withdraw([]));
    }
    await attempt(this.watcher.saveCopy());
    const error = [...new Set(errors)].join("; ") || undefined;
    if (error !== undefined && error !== this.status.error) console.error(error);
    this.status = { ...this.status, duplicates: goal?.routing.duplicates ?? [], error };
    await this.report();
  }

  private async report(): Promise<void> {
    this.status.atMs = clock.now();
    await replaceState(this.here, NETWORK_STATUS, this.status);
  }

  private async withdraw(keep: Goal["routes"]): Promise<void> {
    const addresses = keep.map(({ address }) => address);
    await withdrawRoutes(this.here, addresses);
    this.status.routes = this.status.routes.filter(({ address }) => addresses.includes(address));
  }

  private async applyKernel({ layout, view }: Goal): Promise<void> {
    const { applied, status } = this;
    const isCurrent =
      applied && Bun.deepEquals(applied.layout, layout) && clock.monotonic() - applied.atMs < LAST_PAUSE_MS;
    if (!isCurrent || status.conflicts.length > 0 || applied.error !== undefined) {
      this.applied = undefined;
      this.brokenSinceMs ??= clock.monotonic();
      status.prepared = [];
      this.applied = { ...(await applyLayout(this.here, layout)), layout, atMs: clock.monotonic() };
      this.brokenSinceMs = undefined;
      status.proxied = [...this.applied.proxied];
      status.conflicts = [...this.applied.conflicts];
    }
    status.bridges = layout.remote.map(({ lan }) => lan.id);
    status.prepared = view.table.cards
      .filter(({ offsite, lan }) => offsite !== undefined && status.bridges.includes(lan))
      .map(({ mac }) => mac);
  }

  private async advertise({ view, routing, routes }: Goal): Promise<void> {
    const { status } = this;
    const tailnet = await advertiseRoutes(
      this.here,
      routes.map(({ address }) => address),
    );
    this.address = tailnet.self.address;
    this.knowsRoutes = tailnet.self.online;
    const outside = publicAmong((tailnet.endpoints ?? []).map((one) => one.replace(/:\d+$/, "")));
    // A tailscaled that has just started does not know them yet.
    if (outside.length > 0) status.siteAddresses = outside;
    status.seenRoutes = seenRoutes(view, tailnet);
    status.routes = routes.map((route) => ({
      ...route,
      state: isRoutedTo(tailnet.self, route.address) ? "active" : "unconfirmed",
      sinceMs: status.routes.find(({ address }) => address === route.address)?.sinceMs ?? clock.now(),
    }));
    const stale = findStaleRoutes(view, routing.atHome, tailnet, this.stale);
    if (!Bun.deepEquals(stale, this.stale)) this.pauseMs = FIRST_PAUSE_MS;
    this.stale = stale;
  }
}

/**
 * The offsite guests whose card is still plugged in on this node, because it was cut off when they were failed over. The
 * source of a live migration does not count: it is paused, and Proxmox takes several more seconds to end it.
 */
async function findOldInstances(here: Reader, view: ClusterView): Promise<string[]> {
  const cards = proxiedCards(view, here.name);
  const devices = cards.length === 0 ? [] : await here.list("/sys/class/net");
  const found = cards.map(async ({ card: { guest, key }, owner }) => {
    const suffix = `${guest}i${key.slice("net".length)}`;
    if (devices.includes(`veth${suffix}`)) return [guest];
    if (!devices.includes(`tap${suffix}`)) return [];
    const text = await here.text(configPath({ id: guest, tool: "qm" }, owner)).catch(() => undefined);
    return parseGuestConfig(text ?? "").settings.get("lock") === "migrate" ? [] : [guest];
  });
  return (await Promise.all(found)).flat();
}
