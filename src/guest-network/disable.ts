/**
 * `tailmox network disable` first marks the table as disabled, and then removes the service from each node. The table ends
 * with the last node, so a node that is offline finds the mark when it returns, and removes its service by itself.
 */

import type { Cluster } from "../cluster/cluster.ts";
import { hasNetworkService } from "../cluster/guest-network/installed.ts";
import { homewardAdvice, readIsolatedGuests, snapshotWarnings } from "../cluster/guest-network/isolated.ts";
import { assertSameNodes } from "../cluster/membership.ts";
import { withShownLock } from "../cluster/shown-lock.ts";
import { afterChanges, UserError } from "../errors.ts";
import { counted, formatGuests } from "../format.ts";
import type { Host } from "../host/host.ts";
import { applySteps, type Step } from "../host/step.ts";
import { agreed, type Consent, type Ui } from "../host/ui.ts";
import type { ClusterStatus } from "../pve/types.ts";
import { NETWORK_FILE, NETWORK_STATE, type NetworkTable, withoutService } from "../state/records/network.ts";
import { NETWORK_UNIT } from "../state/records/network-status.ts";
import { uninstallNetwork } from "./unit.ts";

/** The `result` of `tailmox network disable --json`. */
export interface DisableResult {
  readonly outcome: "disabled" | "nothing to do" | "dry run";
  readonly warnings: readonly string[];
}

export async function disableNetwork(cluster: Cluster, options: Consent, ui: Ui): Promise<DisableResult> {
  const phase = ui.progress.phase("Cluster", "checking all nodes and guests");
  const [status, table] = await Promise.all([cluster.status(), cluster.state(NETWORK_STATE).read()]);
  const online = status.members.filter(({ online }) => online);
  const hosts = await cluster.nodes(online.map(({ name, link0 }) => ({ name, address: link0 })));
  const serving = await servingNodes(hosts, table);
  const offline = status.members
    .map(({ name }) => name)
    .filter((name) => !hosts.has(name) && (!table || Object.hasOwn(table.nodes, name)));
  const waiting = offline.map(
    (name) => `${name} is offline. It removes its service and its tailnet routes when it is back.`,
  );
  const isMarked = !table || (table.disabled && Object.keys(table.nodes).length === offline.length);
  if (serving.size === 0 && isMarked) {
    phase.ok(`the guest network of "${status.name}" is not enabled`);
    return { outcome: "nothing to do", warnings: table ? waiting : [] };
  }
  if (!status.quorate) throw noQuorum(status);
  const warnings = [...waiting, ...(await assertNoneOffsite(cluster, status, table))];
  phase.ok(`"${status.name}"; no guest is offsite`);
  const steps = [
    markStep(cluster, table, [...serving.keys(), ...offline]),
    ...(serving.size > 0 ? [removeStep(cluster, serving)] : []),
  ];
  const plan = {
    command: "network disable",
    title: `Plan to disable the guest network of "${status.name}"`,
    steps,
    losses: [AFTERWARDS, STAYS, ...warnings.map((warning) => `!! ${warning}`)].flatMap((text) => ["", text]),
  };
  if (!(await agreed(plan, options, ui))) return { outcome: "dry run", warnings };
  const lock = {
    purpose: "is disabling the guest network",
    nodes: status.members,
    reached: [...hosts.values()],
  };
  await withShownLock(cluster, ui.progress, lock, async () => {
    await assertSameNodes(cluster.here, status.members);
    await assertNoneOffsite(cluster, status, table);
    await applySteps(cluster.here, steps, ui.progress);
  });
  const left = await servingNodes(hosts, await cluster.state(NETWORK_STATE).read());
  if (left.size === 0) return { outcome: "disabled", warnings };
  throw new UserError("E_VERIFY_FAILED", `the network service remains on ${[...left.keys()].join(", ")}`, {
    likely: "somebody enabled the guest network at the same time",
    fix: "run tailmox network disable again",
  });
}

const AFTERWARDS =
  "Afterwards, a guest that moves to another site is connected to that site's LAN, where its address may not work. If you enable the guest network again, you have to repeat any --lan and --address.";
const STAYS =
  "The packages nftables, dnsmasq-base and conntrack, and the rules in the tailnet policy, are not removed.";

/** `tailmox network --uninstall` removes this node's service for `leave`, `undo` and apt. It needs no quorum. */
export async function uninstallHere(cluster: Cluster): Promise<void> {
  await uninstallNetwork(cluster.here);
  const membership = await cluster.membership().catch(() => undefined);
  if (membership?.kind !== "member" || !membership.cluster.quorate) return;
  // Other nodes must not rely on this one any more. If the table cannot be changed, doctor reports the missing service.
  await dropFromTable(cluster, await cluster.ownName()).catch((error: unknown) => {
    if (!(error instanceof UserError)) throw error;
  });
}

/** The nodes that have the service, or that the table still lists. */
async function servingNodes(
  hosts: ReadonlyMap<string, Host>,
  table: NetworkTable | undefined,
): Promise<Map<string, Host>> {
  const found = [...hosts].map(async ([name, host]) =>
    Object.hasOwn(table?.nodes ?? {}, name) || (await hasNetworkService(host)) ? [[name, host] as const] : [],
  );
  return new Map((await Promise.all(found)).flat());
}

/** Throws E_NETWORK_REFUSED if a guest is on an isolated bridge, and returns warnings about snapshots. */
async function assertNoneOffsite(
  { here }: Cluster,
  { members }: ClusterStatus,
  table: NetworkTable | undefined,
): Promise<string[]> {
  // A guest on its way home still runs on the isolated bridge, although its configuration no longer says so.
  if (table?.cards.some(({ offsite }) => offsite?.movingMs !== undefined)) throw isMoving();
  const guests = await readIsolatedGuests(
    here,
    members.map(({ name }) => name),
  );
  const offsite = guests.filter(({ isCurrent }) => isCurrent);
  if (offsite.length === 0) return snapshotWarnings(guests);
  const ids = formatGuests(offsite.map(({ id }) => id));
  throw new UserError("E_NETWORK_REFUSED", `${ids} would have no network any more`, {
    likely: offsite
      .map(({ title, node }) => `${title} is offsite, on an isolated bridge of ${node}`)
      .join("\n"),
    fix: offsite.map((guest) => homewardAdvice(table, guest)).join("\n"),
  });
}

function markStep(cluster: Cluster, planned: NetworkTable | undefined, names: readonly string[]): Step {
  // A disabled table needs only the names. If it is enabled again, each service records its own address.
  const nodes = Object.fromEntries(names.map((name) => [name, planned?.nodes[name] ?? "0.0.0.0"]));
  const moving = (table: NetworkTable | undefined) =>
    (table?.cards ?? []).flatMap(({ guest, offsite }) => (offsite ? [{ guest, ...offsite }] : []));
  return {
    name: "table",
    title: `delete the recorded LANs and addresses from ${NETWORK_FILE}`,
    usually: "usually 1 s",
    do: async () => {
      const change = { what: "disable the guest network", undo: "tailmox network enable" };
      await cluster.state(NETWORK_STATE).update(change, (current) => {
        // A move takes no cluster lock, but it records a card as offsite before it changes the guest's bridge.
        if (!Bun.deepEquals(moving(current), moving(planned))) throw isMoving();
        if (names.length === 0) return undefined;
        return { schemaVersion: 1, disabled: true, nodes, lans: [], cards: [] };
      });
      return "deleted";
    },
  };
}

function removeStep(cluster: Cluster, nodes: ReadonlyMap<string, Host>): Step {
  return {
    name: "service",
    title: `remove ${NETWORK_UNIT}, its bridges and its tailnet routes from ${[...nodes.keys()].join(", ")}`,
    usually: "usually 5 s",
    do: async (_, onProgress) => {
      for (const [name, host] of nodes) {
        onProgress(name);
        await uninstallNetwork(host).catch((error: unknown) => {
          throw afterChanges(error, "E_NETWORK");
        });
        await dropFromTable(cluster, name);
      }
      return `removed from ${counted(nodes.size, "node")}`;
    },
  };
}

function dropFromTable(cluster: Cluster, node: string): Promise<void> {
  const change = { what: `remove ${node} from ${NETWORK_FILE}`, undo: "tailmox network enable" };
  return cluster.state(NETWORK_STATE).update(change, (table) => withoutService(table, node));
}

export function noQuorum({ name, presentVotes, expectedVotes }: ClusterStatus): UserError {
  return new UserError(
    "E_NETWORK_REFUSED",
    `"${name}" has ${presentVotes} of ${expectedVotes} votes, and no quorum`,
    {
      likely: "other nodes are powered off or unreachable",
      fix: "bring more nodes online, then run the same command again",
    },
  );
}

function isMoving(): UserError {
  return new UserError("E_NETWORK_REFUSED", "a guest is moving to another node", {
    likely: "a migration or a failover is running, or was interrupted",
    fix: "wait until it has finished, then run the same command again. The guest's node cleans up an interrupted move after 3 minutes.",
  });
}
