/** The bounded waits of commands for the network services of the nodes. */

import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import type { Reader } from "../host/host.ts";
import { pollUntil } from "../host/run.ts";
import { usableState } from "../host/state-file.ts";
import { type Card, isOnLan, type NetworkTable, readNetwork } from "../state/records/network.ts";
import { NETWORK_STATUS, NETWORK_UNIT, type NetworkStatus } from "../state/records/network-status.ts";
import { readTailnet } from "../tailnet/cli/tailnet.ts";
import { isRoutedTo } from "./routes.ts";

const WAIT_MS = 30_000;

/** A node that is alone may never hear of its own route, so a longer wait would only delay the command. */
export const ALONE_MS = 5_000;

async function readStatus(node: Reader): Promise<NetworkStatus | undefined> {
  return usableState(NETWORK_STATUS, await node.text(NETWORK_STATUS.path));
}

async function untilStatus(
  node: Reader,
  what: string,
  holds: (status: NetworkStatus) => boolean,
): Promise<void> {
  const isDone = (status: NetworkStatus | undefined) => status !== undefined && holds(status);
  const status = await pollUntil(WAIT_MS, 250, () => readStatus(node), isDone);
  if (isDone(status)) return;
  throw new UserError("E_NETWORK", `${node.name} has not ${what} after ${WAIT_MS / 1_000} s`, {
    likely: status?.error ?? (await whyLate(node)),
    fix: `on ${node.name}, read journalctl -u ${NETWORK_UNIT} and, unless it is only slow, run systemctl restart ${NETWORK_UNIT}; then run the same command again`,
  });
}

async function whyLate(node: Reader): Promise<string> {
  const state = (
    await node.run(["systemctl", "is-active", NETWORK_UNIT], { timeoutMs: 5_000 })
  ).stdout.trim();
  if (state === "") return `the node did not say whether ${NETWORK_UNIT} is running`;
  if (state === "active") return `${NETWORK_UNIT} is running there, but the node may be busy`;
  return `${NETWORK_UNIT} is ${state === "activating" ? "still starting" : "not running"} there`;
}

/** Waits until a node has the isolated bridges of the table, and reports no error. Throws E_NETWORK. */
export function untilServing(node: Reader, { lans }: NetworkTable): Promise<void> {
  const remote = lans.filter((lan) => !isOnLan(lan, node.name));
  return untilStatus(
    node,
    "set up the guests' network",
    ({ bridges, error }) => error === undefined && remote.every(({ id }) => bridges.includes(id)),
  );
}

/** Waits until a node can receive these cards, which the table must already list as offsite. Throws E_NETWORK. */
export async function untilPrepared(node: Reader, cards: readonly Pick<Card, "mac">[]): Promise<void> {
  if (cards.length === 0) return;
  await untilStatus(node, "prepared the guest's network", ({ prepared = [] }) =>
    cards.every(({ mac }) => prepared.includes(mac)),
  );
}

/**
 * Waits until the tailnet routes the addresses of these offsite cards to a node, and returns the cards for which that
 * was not seen in time. A route that is not approved causes no error anywhere (docs/dev/facts/guest-network.md#routes).
 */
export async function untilRouted<T extends Pick<Card, "address">>(
  cluster: Cluster,
  node: string,
  cards: readonly T[],
  waitMs = WAIT_MS,
): Promise<T[]> {
  const addresses = cards.flatMap(({ address }) => address ?? []);
  const routed = new Set<string | undefined>();
  const look = async () => {
    const nodes = (await readNetwork(cluster.here))?.nodes ?? {};
    // Headscale seldom tells a node about its own route, so a second node is asked too.
    const others = await othersOnline(cluster, node);
    const witness = others.includes(cluster.here.name) ? cluster.here.name : others[0];
    for (const name of witness === undefined ? [node] : [witness, node]) {
      if (addresses.every((address) => routed.has(address))) return;
      const reached = await cluster.tryNode(name);
      const tailnet = reached.kind === "host" ? await readTailnet(reached.host) : undefined;
      const devices = tailnet?.kind === "answers" ? [tailnet.status.self, ...tailnet.status.peers] : [];
      const device = devices.find(({ address }) => address === nodes[node]);
      for (const address of addresses) if (device && isRoutedTo(device, address)) routed.add(address);
    }
  };
  // The guest already runs, so a failure to look only leaves its route unconfirmed.
  const isDone = () => addresses.every((address) => routed.has(address));
  await pollUntil(waitMs, 500, () => look().catch(() => undefined), isDone);
  return cards.filter(({ address }) => !routed.has(address));
}

async function othersOnline(cluster: Cluster, node: string): Promise<string[]> {
  const names = Object.keys((await readNetwork(cluster.here))?.nodes ?? {}).filter((name) => name !== node);
  const online = await Promise.all(names.map(async (name) => ((await cluster.isOnline(name)) ? [name] : [])));
  return online.flat();
}

/** Whether this node is the only one online, and advertises all these addresses within a few seconds. */
export async function advertisesAlone(
  cluster: Cluster,
  cards: readonly Pick<Card, "address">[],
): Promise<boolean> {
  if ((await othersOnline(cluster, cluster.here.name)).length > 0) return false;
  const hasAll = (status: NetworkStatus | undefined) =>
    cards.every(({ address }) => status?.routes.some((route) => route.address === address));
  return hasAll(await pollUntil(ALONE_MS, 250, () => readStatus(cluster.here), hasAll));
}
