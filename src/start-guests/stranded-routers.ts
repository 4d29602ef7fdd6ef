/**
 * A failed-over router that runs at home returns there when the sites meet (src/failover/return-router.ts). If its node
 * reboots just before that, the site knows of the failover, and has no router through which the owner could undo it. This
 * starts the router again, if need be from the configuration in its record. It writes nothing to /etc/pve, so the return
 * then happens as it would have without the reboot.
 */

import type { Cluster } from "../cluster/cluster.ts";
import { readClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { withoutTaskLock } from "../config-merge/guest-config.ts";
import { reasonOf } from "../errors.ts";
import { clock } from "../host/clock.ts";
import type { Reader } from "../host/host.ts";
import { waitFor } from "../host/run.ts";
import { usableState } from "../host/state-file.ts";
import { because } from "../host/unattended.ts";
import { isRouter } from "../placement/routers.ts";
import { findSetup, type GuestSetup, setupOf } from "../pve/guests/guest.ts";
import { order } from "../pve/guests/guests.ts";
import { isCovered } from "../quorum/no-quorum/coverage.ts";
import { allowGuests, whyModuleUnfit, withModule, withStandIn } from "../quorum/no-quorum/module.ts";
import { readOpenFailovers } from "../state/records/failover-file.ts";
import { ROUTERS_STATE, type RouterRecord } from "../state/records/routers.ts";
import { START_WITHOUT_QUORUM } from "../state/settings/keys.ts";
import { readSettings } from "../state/settings/settings.ts";
import { readConnection } from "../tailnet/cli/tailnet.ts";
import { ROUTER_PATIENCE_MS, readProxmoxStart, runningAmong } from "./boot-order.ts";
import { unfitError } from "./fit.ts";
import { askNodes, whyNotNow } from "./witnesses.ts";

const RETRY_MS = 60_000;

/**
 * Returns once the node has internet, or no router is left to start. It waits first, because the site may have another
 * router by now. `withheld` has the guests that the boot has refused to start, and grows meanwhile. It never throws.
 */
export async function startStrandedRouters(cluster: Cluster, withheld: ReadonlySet<string>): Promise<void> {
  const { here } = cluster;
  const dueMs = clock.monotonic() + ROUTER_PATIENCE_MS;
  let off: Set<string> | undefined;
  for (;;) {
    try {
      off ??= new Set(await listRouters(cluster));
      // A router that the owner shuts down after it has run stays off.
      for (const id of await runningAmong(here, [...off])) off.delete(id);
      if (off.size === 0 || (await hasInternet(here))) return;
      if (clock.monotonic() < dueMs) {
        await clock.sleep(2_000);
        continue;
      }
      for (const id of off) {
        await startIfStranded(cluster, id, withheld.has(id));
        off.delete(id);
      }
    } catch (error) {
      console.error(`the router of ${here.name} may still be off: ${reasonOf(error)}`);
      if (await hasInternet(here)) return;
      await clock.sleep(RETRY_MS);
    }
  }
}

async function listRouters({ here, guests }: Cluster): Promise<string[]> {
  const facts = await readClusterFacts(here);
  const own = (await guests.list(here.name)).filter((guest) => isRouter(facts, guest));
  return [...own.map(({ id }) => id), ...(await readRecords(here)).map(({ guest }) => guest)];
}

async function readRecords(here: Reader): Promise<RouterRecord[]> {
  const routers = usableState(ROUTERS_STATE, await here.text(ROUTERS_STATE.path))?.routers ?? [];
  return routers.filter(({ node }) => node === here.name);
}

async function hasInternet(here: Reader): Promise<boolean> {
  return (await readConnection(here).catch(() => undefined))?.status?.self.online === true;
}

async function startIfStranded(cluster: Cluster, id: string, isWithheld: boolean): Promise<void> {
  const { here } = cluster;
  const stranded = await findStranded(cluster, id, isWithheld);
  if (!stranded) return;
  const { guest, standIn } = stranded;
  const mode = (await readSettings(here)).get(START_WITHOUT_QUORUM);
  if (!isCovered(mode, guest) || (await readProxmoxStart(here)) === "off") return;
  // A node that can be reached, and has the guest, is either this site's router now or proof that the site has one.
  const holder = (await askNodes(cluster)).find(
    ({ node, owners, running }) => owners.get(id) === node || running.includes(id),
  );
  const why = holder ? `${holder.node} has it` : await whyNotNow(here, guest, []);
  if (why) return console.error(`${guest.title} is not started on its old node, because ${why}`);
  const unfit = await whyModuleUnfit(here);
  if (unfit) throw unfitError(here.name, unfit);
  await allowGuests(here, [guest]);
  const start = () => order(here, withModule(guest, "start"));
  await because(
    `${here.name} has no internet without its router, and the setting start-without-quorum covers it`,
    () => (standIn === undefined ? start() : withStandIn(here, guest, standIn, start)),
  );
  if (!(await waitFor(10_000, 500, async () => (await runningAmong(here, [id])).length > 0)))
    throw new Error(`${guest.tool} reported success, but ${guest.title} is not running`);
}

/** `standIn` is the configuration of a router that this node's /etc/pve has lost. */
async function findStranded(
  cluster: Cluster,
  id: string,
  isWithheld: boolean,
): Promise<{ guest: GuestSetup; standIn?: string } | undefined> {
  const { here } = cluster;
  const config = await cluster.config();
  const known = await findSetup(config, id);
  if (known?.home === here.name) return isWithheld ? { guest: known } : undefined;
  const record = (await readRecords(here)).find(({ guest }) => guest === id);
  if (!record) return undefined;
  // Saving the router's changes takes its disks away. It begins only if the sites have met while the router was off here.
  const open = (await readOpenFailovers(here, id)).filter(({ fromNode }) => fromNode === here.name);
  const hasDisks = open.every(({ stage, obstacle }) => stage === "away" || obstacle?.kind === "router runs");
  if (!hasDisks || (open.length === 0 && !record.isReturning)) return undefined;
  const standIn = withoutTaskLock(record.config, undefined);
  const guest = setupOf({ id, tool: record.tool, home: here.name, ha: known?.ha }, standIn, config.storages);
  return { guest, standIn };
}
