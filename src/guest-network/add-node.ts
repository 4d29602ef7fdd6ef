/** A node adds itself to an enabled guest network. Nobody sees a plan, so what is recorded about other nodes stays. */

import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import { ensureStep, type StepResult } from "../host/step.ts";
import {
  editNetwork,
  isOnLan,
  type Lan,
  NETWORK_FILE,
  type NetworkTable,
  readNetwork,
} from "../state/records/network.ts";
import { checkNode, refusal } from "./enable-facts.ts";
import { describeSkipped } from "./enable-report.ts";
import { type Discovery, discoverLans, withLeftOut } from "./lans.ts";
import { installService } from "./unit.ts";
import { untilServing } from "./wait.ts";

/** The packages must be installed. The service learns the guests' addresses. Throws E_NETWORK_REFUSED or E_NETWORK. */
export async function addNode(cluster: Cluster, node: string): Promise<StepResult> {
  const { here } = cluster;
  const { node: ready, obstacles } = await checkNode(node, { kind: "host", host: here });
  if (!ready || obstacles.length > 0) throw refusal(obstacles);
  const known = await readNetwork(here);
  if (!known) return "disabled meanwhile";
  const discovery = await discoverLans(cluster, known, []);
  assertDistinct(known, discovery, node);
  const lans = withOwnLans(known.lans, discovery.lans, node);
  await editNetwork(here, `add ${node} to ${NETWORK_FILE}`, (current) => {
    // Another new node may have taken the same number for its LAN.
    if (!Bun.deepEquals(current.lans, known.lans)) return current;
    const nodes = { ...current.nodes, [node]: ready.address };
    const noted = withLeftOut(current, discovery, (name) => name === node);
    return withNewSubnets({ ...noted, nodes, lans }, known);
  });
  const table = await readNetwork(here);
  if (table?.nodes[node] !== ready.address || !Bun.deepEquals(table.lans, lans))
    return "postponed, because another node has just changed the table";
  for (const step of ready.programSteps) await ensureStep(step, here);
  await installService(here);
  await untilServing(here, table);
  const skipped = discovery.skipped.filter((one) => one.node === node);
  return skipped.length === 0 ? "started" : { warning: skipped.map(describeSkipped).join("\n") };
}

/** Notes the subnets that `before` lacks, because the tailnet policy may not cover them. */
export function withNewSubnets(table: NetworkTable, before: NetworkTable): NetworkTable {
  const added = table.lans.flatMap(({ subnet }) =>
    before.lans.some((lan) => lan.subnet === subnet) ? [] : subnet,
  );
  const newSubnets = [...new Set([...(table.newSubnets ?? []), ...added])];
  return newSubnets.length > 0 ? { ...table, newSubnets } : table;
}

/** One LAN would be recorded as two if the nodes that are already on it cannot answer. */
export function assertDistinct(known: NetworkTable, { lans, unreached }: Discovery, node: string): void {
  const added = lans.filter((lan) => isOnLan(lan, node) && !known.lans.some(({ id }) => id === lan.id));
  const [silent] = known.lans
    .filter((old) =>
      added.some(({ subnet, gatewayMac }) => subnet === old.subnet && gatewayMac === old.gatewayMac),
    )
    .map(({ bridges }) => Object.keys(bridges))
    .filter((names) => names.every((name) => unreached.includes(name)))
    .flat();
  if (silent === undefined) return;
  throw new UserError("E_NETWORK_REFUSED", `it is unknown whether ${node} is on the LAN of ${silent}`, {
    likely: `they seem to have the same router, but ${silent} cannot be reached`,
    fix: `bring ${silent} online, or remove it from the cluster`,
  });
}

function withOwnLans(known: readonly Lan[], discovered: readonly Lan[], node: string): Lan[] {
  const merged = <T>(old: Record<string, T> = {}, found: Record<string, T> = {}) =>
    Object.fromEntries([
      ...Object.entries(old).filter(([name]) => name !== node),
      ...Object.entries(found).filter(([name]) => name === node),
    ]);
  const kept = known.map((lan) => {
    const found = discovered.find(({ id }) => id === lan.id);
    if (!isOnLan(lan, node) && !(found && isOnLan(found, node))) return lan;
    const nodeAddresses = merged(lan.nodeAddresses, found?.nodeAddresses);
    return { ...lan, bridges: merged(lan.bridges, found?.bridges), nodeAddresses };
  });
  const added = discovered
    .filter((lan) => isOnLan(lan, node) && !known.some(({ id }) => id === lan.id))
    .map((lan) => ({ ...lan, bridges: merged({}, lan.bridges) }));
  return [...kept, ...added].toSorted((one, other) => one.id - other.id);
}
