/**
 * A guest that still runs on its original node cannot migrate there. With --undo, and always for a router, that instance
 * continues instead, and its node does the work (src/failover/return-router.ts).
 */

import type { Cluster } from "../../cluster/cluster.ts";
import { findNodeOrSite } from "../../cluster/sites/arguments.ts";
import { UserError } from "../../errors.ts";
import { startComparison } from "../../holds/install.ts";
import { assertUnmasked } from "../../host/mask.ts";
import { waitFor } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import { isActive } from "../../host/unit.ts";
import { hasVolume } from "../../migrate/failback.ts";
import { holdServicePart } from "../../parts/holds.ts";
import { partSteps } from "../../parts/steps.ts";
import { readOwner } from "../../pve/files/pve-files.ts";
import { type GuestSetup, readSetup, setupOf } from "../../pve/guests/guest.ts";
import { readGuestProcesses } from "../../pve/guests/processes.ts";
import { listRunning } from "../../pve/membership.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { readAdjustments } from "../../state/records/adjustments.ts";
import { readOpenFailovers } from "../../state/records/failover-file.ts";
import { FAILOVER_UNIT } from "../../state/records/failovers.ts";
import { COMPARE_UNIT } from "../../state/records/hold-units.ts";
import type { RouterRecord } from "../../state/records/routers.ts";
import { findCorrections, readReplicas, withCorrections } from "../../versions/outdated.ts";
import { isLeftRunning, readLastConfig } from "../instances.ts";
import { findObstacle } from "../return-router.ts";
import { isRouterOf, isSameRouter, putRouter, readRouters } from "../routers.ts";
import type { Returning, Selection, Staying } from "./find.ts";
import { readOriginalConfig } from "./original-config.ts";
import { type FailbackPlan, formatRoute, type Move } from "./plan.ts";

export async function planRunning(
  cluster: Cluster,
  returning: readonly Returning[],
  selection: Selection,
): Promise<FailbackPlan> {
  const moves: Move[] = [];
  const staying: Staying[] = [];
  const nodes: PveNode[] = [];
  const losses: string[] = [];
  for (const { guest, node } of await findRunning(cluster, returning, selection)) {
    const isRouter = await isRouterOf(cluster, node, guest.id);
    if (!isRouter && !selection.undo) {
      if (await isLeftRunning(cluster, node, guest.id)) staying.push(undecided(guest, node));
      continue;
    }
    const id = { guest: guest.id, node: node.name };
    const known = (await readRouters(cluster.here)).find((one) => isSameRouter(one, id));
    const router = known ?? {
      ...id,
      tool: guest.tool,
      config: (await readLastConfig(node, guest.id)) ?? (await rebuildConfig(cluster, guest, node)),
    };
    const obstacle = (await findObstacle(cluster, router)) ?? (await findMissingDisk(cluster, node, router));
    if (obstacle) staying.push({ guest: guest.id, ...obstacle });
    else {
      await assertUnmasked(node, [COMPARE_UNIT, FAILOVER_UNIT]);
      nodes.push(node);
      moves.push({ guest, target: node.name, way: "live", step: returnStep(cluster, guest, node, router) });
      losses.push(
        `!! ${guest.title} ${isRouter ? "is the router of" : "still runs on"} ${node.name}, and continues with the data and settings that it has there. ` +
          `Its instance on ${guest.home} is stopped, and the changes made there are saved, but not merged.`,
      );
    }
  }
  return { before: await partSteps(holdServicePart, nodes, nodes), after: [], moves, staying, losses };
}

function undecided({ id, home }: GuestSetup, { name }: PveNode): Staying {
  return {
    guest: id,
    why: `an instance of it still runs on ${name}`,
    fix: `to keep that instance: tailmox failback ${name} ${id} --undo. To continue with the data on ${home}, stop that instance as tailmox doctor describes`,
  };
}

/** Nothing records the origin of a guest that was moved by hand, so the user names both it and its node. */
async function findRunning(cluster: Cluster, returning: readonly Returning[], selection: Selection) {
  const config = await cluster.config();
  const named = selection.node === undefined ? [] : (await findNodeOrSite(config, selection.node)).nodes;
  const found: { guest: GuestSetup; node: PveNode }[] = [];
  for (const name of new Set([...named, ...returning.map(({ target }) => target)])) {
    // The ordinary failback reports a node that cannot be reached.
    const node = (await cluster.isOnline(name)) && (await cluster.node(name).catch(() => undefined));
    if (!node) continue;
    const isWanted = (id: string) =>
      (named.includes(name) && selection.guests.includes(id)) ||
      returning.some(({ guest, target }) => guest.id === id && target === name);
    for (const id of (await listRunning(node)).filter(
      (one) => isWanted(one) && config.homes.get(one) !== name,
    ))
      if ((await readGuestProcesses(node)).some((one) => one.id === id))
        found.push({ guest: await readSetup(config, id), node });
  }
  return found;
}

/** The configuration from before the failover, with only the snapshots that the node has. */
async function rebuildConfig(cluster: Cluster, guest: GuestSetup, node: PveNode): Promise<string> {
  const { here, storages } = await cluster.config();
  // The original settings stay on record if HA or the owner migrates a guest back, so they are used only
  // during an open failover, or for a router.
  const isFailedOver = (await readOpenFailovers(here, guest.id)).some(
    (one) => one.fromNode === node.name && one.cause === "failover",
  );
  const isCurrent = isFailedOver || (await isRouterOf(cluster, node, guest.id));
  const text = await readOriginalConfig(here, isCurrent ? await readAdjustments(here) : [], guest, node.name);
  const setup = setupOf(guest, text, storages);
  return withCorrections(text, findCorrections(setup, await readReplicas(node, storages, [setup])));
}

/** With a disk that its node lacks, the router would not start at the next boot. */
async function findMissingDisk(cluster: Cluster, node: PveNode, { guest, tool, config: text }: RouterRecord) {
  const config = await cluster.config();
  const { disks } = setupOf({ id: guest, tool, home: node.name, ha: undefined }, text, config.storages);
  for (const { slot, volid, storage } of disks)
    if (storage && !(await hasVolume(config, node, volid)))
      return {
        why: `its configuration names ${volid}, which ${node.name} does not have`,
        fix: `correct or remove ${slot} in the configuration of guest ${guest}, then run the same command again`,
      };
  return undefined;
}

function returnStep(cluster: Cluster, guest: GuestSetup, node: PveNode, router: RouterRecord): Step {
  return {
    name: `guest ${guest.id}`,
    title: `${formatRoute({ guest, target: node.name })}: keep the instance that runs there`,
    usually: "usually 20 s",
    async do(here) {
      await putRouter(cluster, { ...router, isReturning: true });
      const hasEnded = await waitFor(300_000, 1_000, async () => {
        if (!(await readRouters(here)).some((one) => isSameRouter(one, router))) return true;
        // A running service watches the record, but it may have been about to end when that was written.
        if (!(await isActive(node, COMPARE_UNIT))) await startComparison(node);
        return false;
      });
      if (hasEnded && (await readOwner(here, guest.id)) === node.name) return `running on ${node.name}`;
      throw notReturned(guest, node, `${COMPARE_UNIT} has not finished, or the guest has stopped there`);
    },
  };
}

function notReturned({ title }: GuestSetup, { name }: PveNode, likely: string): UserError {
  return new UserError("E_GUEST_FAILED", `${title} has not returned to ${name}`, {
    likely,
    fix: `do not reboot ${name}. See journalctl -u ${COMPARE_UNIT} there, then run the same command again`,
  });
}
