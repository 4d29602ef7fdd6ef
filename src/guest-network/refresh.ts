/**
 * Keeps the recorded LANs true after a new router, a new subnet, a renamed bridge, or a move to another site. A node
 * compares its own entries with what it sees, and a difference leads to the discovery of `network enable`. Nobody sees a
 * plan, so the result is recorded only if it takes no LAN away from any node. Everything else is reported.
 */

import { z } from "zod";
import type { Cluster } from "../cluster/cluster.ts";
import { clock } from "../host/clock.ts";
import { parseJson } from "../host/json.ts";
import type { PartPlan } from "../parts/part.ts";
import { attempt, forgetAttempts, type Retries, readAttempts, type Setback } from "../parts/runner.ts";
import type { Problem } from "../state/problem.ts";
import { ATTEMPTS_STATE } from "../state/records/attempts.ts";
import {
  editNetwork,
  gatewayNodeOf,
  isOnLan,
  type Lan,
  NETWORK_FILE,
  type NetworkTable,
  readNetwork,
  shareLan,
} from "../state/records/network.ts";
import { assertDistinct, withNewSubnets } from "./add-node.ts";
import { discoverLans, withLans, withLeftOut } from "./lans.ts";
import { askArp } from "./learn/arp.ts";
import {
  addressesOn,
  type Device,
  isSameSegment,
  ownDevicesOf,
  readDefaultRoutes,
  readDevices,
  type Segment,
  segmentName,
  waysInto,
} from "./learn/devices.ts";
import { plugsOf } from "./learn/plugs.ts";
import { isHostOf } from "./learn/subnet.ts";

/** A recorded LAN that is not what this node sees on its bridge. */
interface Difference {
  readonly lan: Lan;
  /** Such as "vmbr0 has left 192.168.1.0/24". */
  readonly what: string;
  /** Only its router is silent, which may be off for a while. */
  readonly isSilent?: true;
}

const TASK = "recording the LANs";
const RETRIES: Retries = {
  file: ATTEMPTS_STATE,
  pauseMs: (count) => Math.min(4 * 60_000 * 2 ** (count - 1), 3_600_000),
  countsKills: true,
};
/** A router that the node does not use itself is asked in the first minutes of each hour. */
const [HOUR_MS, DUE_MS] = [3_600_000, 7 * 60_000];
/** With the pauses above, a router has then been silent for about half an hour. */
const SILENT_ATTEMPTS = 4;

export async function planRefresh(cluster: Cluster, table: NetworkTable, node: string): Promise<PartPlan> {
  const { here } = cluster;
  const { count, isDue, error } = await readAttempts(here, TASK, RETRIES);
  const differences = await readDifferences(
    cluster,
    table,
    node,
    count > 0 || clock.now() % HOUR_MS < DUE_MS,
  );
  if (differences.length === 0) {
    const forget = { title: "forget that the LANs differed", do: () => forgetAttempts(here, TASK, RETRIES) };
    return { steps: count > 0 ? [forget] : [], isBookkeeping: true };
  }
  const isSure = count >= SILENT_ATTEMPTS || differences.some(({ isSilent }) => !isSilent);
  const step = {
    title: `record the LANs of ${node} again, because ${differences.map(({ what }) => what).join(", and ")}`,
    do: () => attempt(here, TASK, () => refresh(cluster, node), RETRIES),
  };
  return {
    steps: isDue ? [step] : [],
    isBookkeeping: !isSure,
    problems: isSure && error !== undefined ? [outdated(table, node, differences, error)] : [],
  };
}

async function readDifferences(
  cluster: Cluster,
  { lans }: NetworkTable,
  node: string,
  asksAll: boolean,
): Promise<Difference[]> {
  const { here } = cluster;
  const own = lans.filter((lan) => isOnLan(lan, node));
  if (own.length === 0) return [];
  const [devices, routes, neighbours] = await Promise.all([
    readDevices(here),
    readDefaultRoutes(here),
    here.run(["ip", "-json", "neigh", "show"], { timeoutMs: 15_000 }),
  ]);
  const known = neighboursJson.safeParse(parseJson(neighbours.stdout)).data ?? [];
  const differences: Difference[] = [];
  const doubtful = own.flatMap((lan) => {
    const segment = segmentOf(lan, node);
    const names = ownDevicesOf(devices, segment).map(({ name }) => name);
    const gateways = routes.flatMap(({ dev = "", gateway }) => (names.includes(dev) && gateway) || []);
    const what = compareAddresses(lan, node, devices, gateways);
    if (what !== undefined) differences.push({ lan, what });
    if (what !== undefined || gatewayNodeOf(lan) === node) return [];
    // The kernel keeps an entry current only while it uses it.
    const isUsed = gateways.includes(lan.gateway);
    const entry = known.find(({ dst, dev = "" }) => isUsed && dst === lan.gateway && names.includes(dev));
    const mac = entry?.lladdr?.toLowerCase();
    const isDue = isUsed ? mac !== undefined && mac !== lan.gatewayMac : asksAll || gateways.length > 0;
    return isDue ? { lan, segment, isUsed } : [];
  });
  if (doubtful.length === 0) return differences;
  // The router may be a guest.
  const plugs = (await cluster.guests.list(node)).flatMap(plugsOf);
  const questions = doubtful.map((one) => ({
    ...one,
    ...waysInto(devices, plugs, one.segment),
    from: addressesOn(devices, one.segment).find(({ address }) => isHostOf(one.lan.subnet, address))?.address,
    targets: [one.lan.gateway],
  }));
  const isNeeded = (segment: Segment) =>
    plugs.some((plug) => isSameSegment(plug, segment) && devices.some(({ name }) => name === plug.port));
  for (const { lan, segment, isUsed, wasSent, answers } of await askArp(here, questions, 1_200)) {
    const where = `${lan.gateway} on ${segmentName(segment)}`;
    if (answers.some(({ mac }) => mac === lan.gatewayMac)) continue;
    if (answers.length > 0) differences.push({ lan, what: `another router has the address ${where}` });
    // Without its own router the node has no internet, and a LAN without running guests may be switched off on purpose.
    else if (wasSent && !isUsed && isNeeded(segment))
      differences.push({ lan, what: `no router responds at ${where}`, isSilent: true });
  }
  return differences;
}

function segmentOf({ bridges, vlan }: Lan, node: string): Segment {
  return { bridge: bridges[node] ?? "", vlan };
}

const neighboursJson = z.array(
  z.object({ dst: z.string(), dev: z.string().optional(), lladdr: z.string().optional() }),
);

function compareAddresses(
  lan: Lan,
  node: string,
  devices: readonly Device[],
  gateways: readonly string[],
): string | undefined {
  const segment = segmentOf(lan, node);
  if (!devices.some(({ name }) => name === segment.bridge)) return `${segment.bridge} no longer exists`;
  const name = segmentName(segment);
  const all = addressesOn(devices, segment);
  const inside = all.filter(({ address }) => isHostOf(lan.subnet, address)).map(({ address }) => address);
  const recorded = lan.nodeAddresses?.[node];
  // The owner may have named a subnet in which the node has never had an address.
  const wasInside = recorded ? recorded.length > 0 : gateways.length > 0;
  if (inside.length === 0 && wasInside) return `${name} has left ${lan.subnet}`;
  // An address that comes and goes, such as one of keepalived, is no change of the LAN.
  const isNew = recorded && inside.length > 0 && !inside.some((address) => recorded.includes(address));
  return isNew ? `${name} has the new address ${inside[0]}` : undefined;
}

async function refresh(cluster: Cluster, node: string): Promise<string | Setback> {
  const { here } = cluster;
  const known = await readNetwork(here);
  if (!known) return "disabled meanwhile";
  const discovery = await discoverLans(cluster, known, []);
  const failed = (warning: string): Setback => ({ cause: "failed", warning });
  // A new router cannot be told from another site unless the node's former neighbours take part.
  const absent = discovery.unreached.find((name) => shareLan(known, node, name));
  if (absent !== undefined) return failed(`${absent} was on the same LAN, and cannot be reached`);
  assertDistinct(known, discovery, node);
  const countOf = (lans: readonly Lan[], name: string) => lans.filter((lan) => isOnLan(lan, name)).length;
  const loser = Object.keys(known.nodes).find(
    (name) => countOf(discovery.lans, name) < countOf(known.lans, name),
  );
  if (loser !== undefined) return failed(`${loser} would lose a LAN, which needs your consent`);
  await editNetwork(here, `record the LANs in ${NETWORK_FILE}`, (current) => {
    const isMoving = current.cards.some(({ offsite }) => offsite?.movingMs !== undefined);
    if (isMoving || !Bun.deepEquals(current.lans, known.lans)) return current;
    const noted = withLeftOut(current, discovery, (name) => !discovery.unreached.includes(name));
    return withNewSubnets(withLans(noted, discovery.lans, discovery.carried), known);
  });
  const left = await readDifferences(cluster, (await readNetwork(here)) ?? known, node, true);
  if (left.length === 0) return "recorded";
  const obstacle = discovery.skipped.find(
    (one) => one.node === node && left.some(({ lan }) => one.name === segmentName(segmentOf(lan, node))),
  );
  return failed(
    obstacle ? `${obstacle.why}; ${obstacle.fix}` : "nothing has been found to replace the entry",
  );
}

function outdated(
  { cards }: NetworkTable,
  node: string,
  differences: readonly Difference[],
  reason: string,
): Problem {
  const affected = cards.filter((card) => differences.some(({ lan }) => lan.id === card.lan));
  const guests = [...new Set(affected.map(({ guest }) => guest))];
  return {
    id: "lan-changed",
    level: guests.length > 0 ? "danger" : "advice",
    members: [node],
    guests,
    what: `the recorded LAN of ${node} is out of date: ${differences.map(({ what }) => what).join(", and ")}`,
    why: `After a failover, guests would get the addresses and the gateway of the old LAN. It was not recorded again, because ${reason}.`,
    fix: "remove that cause, then run: tailmox network enable",
  };
}
