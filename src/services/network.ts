/**
 * tailmox-network.service. In src/guest-network/, watch.ts follows the cluster, derive-layout.ts decides what this node
 * has to do, and rounds.ts does it. The service may be killed at any moment: bridges, gateways and routes outlive it, so
 * guests do not notice.
 */

import type { Cluster } from "../cluster/cluster.ts";
import { reasonOf } from "../errors.ts";
import { Rounds } from "../guest-network/rounds.ts";
import { withdrawRoutes } from "../guest-network/routes.ts";
import { removeOwnUnit, removeRoutesAndLayout } from "../guest-network/unit.ts";
import { Upkeep } from "../guest-network/upkeep.ts";
import { ClusterWatcher, type Observation } from "../guest-network/watch.ts";
import { clock } from "../host/clock.ts";
import { usableState } from "../host/state-file.ts";
import { NETWORK_STATE, withoutService } from "../state/records/network.ts";
import { NETWORK_STATUS } from "../state/records/network-status.ts";

/** A node that returns has quorum a moment before its /etc/pve is current, so one look is not enough to uninstall. */
const DISMISSAL_MS = 10_000;

/** Returns only after it has uninstalled itself, because the feature was disabled while this node was offline. */
export async function serveNetwork(cluster: Cluster): Promise<void> {
  const { here } = cluster;
  const before = await here.text(NETWORK_STATUS.path);
  const isBoot = before === undefined;
  // tailscaled remembers the routes, but their guests may have been failed over. The first round reports a failure.
  if (isBoot) await withdrawRoutes(here).catch(() => undefined);
  const watcher = new ClusterWatcher(here, isBoot);
  const rounds = new Rounds(here, watcher, usableState(NETWORK_STATUS, before));
  const upkeep = new Upkeep(cluster, watcher, rounds, isBoot);
  let leavesMs = Infinity;
  for (;;) {
    const observation = await watcher.observe();
    const isNeeded = !isDismissed(observation, here.name);
    leavesMs = isNeeded ? Infinity : Math.min(leavesMs, clock.monotonic() + DISMISSAL_MS);
    if (clock.monotonic() >= leavesMs) break;
    await rounds.follow(observation);
    const { view, problem } = observation;
    const upkeepMs = view?.isQuorate && problem === undefined && isNeeded ? upkeep.follow(view) : Infinity;
    await watcher.untilChange(Math.min(rounds.dueMs, upkeepMs, leavesMs), rounds.isIdle);
  }
  await upkeep.running;
  await removeRoutesAndLayout(here);
  const change = { what: `remove ${here.name} from the network table`, undo: "tailmox network enable" };
  await cluster.state(NETWORK_STATE).update(change, (table) => withoutService(table, here.name));
  await removeOwnUnit(here);
}

function isDismissed({ view, problem }: Observation, node: string): boolean {
  if (!view?.isQuorate || problem !== undefined) return false;
  return view.table.disabled === true || !Object.hasOwn(view.table.nodes, node);
}

/** A node that shuts down withdraws its routes, which it could not do once it is off. A mere restart keeps them. */
export async function afterServiceStop({ here }: Cluster): Promise<void> {
  const { stdout } = await here.run(["systemctl", "is-system-running"], { timeoutMs: 5_000 });
  if (stdout.trim() !== "stopping") return;
  await withdrawRoutes(here).catch((error: unknown) => console.error(reasonOf(error)));
}
