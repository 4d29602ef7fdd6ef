import type { Cluster } from "../../cluster/cluster.ts";
import { UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import { pollUntil } from "../../host/run.ts";
import { type ConfNode, firstLink, linkPort, parseCorosyncConf } from "../../pve/corosync/conf.ts";
import { type CorosyncState, readCorosyncState } from "../../pve/corosync/runtime.ts";
import { sameName } from "../../pve/types.ts";
import { type TotemSettings, totemTimers } from "../forecast/timers.ts";
import { isGuarded } from "./tune-guard.ts";

/** Lists the reasons why these nodes are not one healthy ring with this file, and with these timeouts if any are given. */
export function faults(
  states: readonly CorosyncState[],
  wanted: { readonly conf: string; readonly settings?: TotemSettings },
): string[] {
  const nodes = parseCorosyncConf(wanted.conf)?.nodes ?? [];
  // Nodes that are offline on purpose still count when corosync derives its timeouts.
  const hosts = Math.max(states.length, nodes.length);
  const timers = wanted.settings ? expectedRuntime(wanted.settings, hosts, firstLink(nodes)) : [];
  return withoutAbsentNodes(states, nodes).flatMap(({ name, conf, quorate, runtime, linksDown }) => {
    const joined = [...runtime].filter(
      ([key, value]) => /\.members\.\d+\.status$/.test(key) && value === "joined",
    );
    const wrong = [...timers].filter(([key, value]) => runtime.get(key) !== String(value));
    return [
      ...(conf === wanted.conf ? [] : [`${name} has a different corosync.conf`]),
      ...(quorate ? [] : [`${name} has no quorum`]),
      ...(joined.length >= states.length ? [] : [`${name} sees ${joined.length} of ${states.length} nodes`]),
      ...(linksDown.length === 0 ? [] : [`${name} has no corosync link to node ID ${linksDown.join(", ")}`]),
      ...wrong.map(([key, value]) => `${name}: ${key} is ${runtime.get(key) ?? "unknown"}, not ${value}`),
    ];
  });
}

/** Ignores the links to nodes that were not queried, because those are offline on purpose. */
function withoutAbsentNodes(states: readonly CorosyncState[], nodes: readonly ConfNode[]): CorosyncState[] {
  const off = nodes
    .filter((node) => !states.some(({ name }) => sameName(name, node.name)))
    .map(({ id }) => id);
  return states.map((one) => ({ ...one, linksDown: one.linksDown.filter((id) => !off.includes(id)) }));
}

/** Returns the cmap values that these settings must produce (docs/dev/facts/corosync.md#keys-and-limits). */
function expectedRuntime(settings: TotemSettings, hosts: number, link: number): Map<string, number> {
  // token_coefficient counts only the nodes on link 0.
  const timers = totemTimers(settings, link === 0 ? hosts : 0);
  return new Map([
    ["runtime.config.totem.token", timers.tokenMs],
    ["runtime.config.totem.consensus", timers.consensusMs],
    ["runtime.config.totem.token_retransmit", timers.retransmitMs],
    ["runtime.config.totem.knet_mtu", settings.knet_mtu],
    [`runtime.config.totem.interface.${link}.knet_ping_interval`, timers.pingIntervalMs],
    [`runtime.config.totem.interface.${link}.knet_ping_timeout`, timers.pingTimeoutMs],
  ]);
}

/**
 * Returns the corosync.conf that is in force on all nodes. It waits up to 15 s for all of them to be connected, except
 * for the `off` nodes that are offline on purpose. Throws E_CLUSTER_NOT_WHOLE, E_TUNE_DRIFT or E_TUNE_UNDERWAY.
 */
export async function commonConf(
  cluster: Cluster,
  hosts: ReadonlyMap<string, Host>,
  off: number,
): Promise<string> {
  const master = await cluster.corosync.read();
  const listed = master === undefined ? undefined : parseCorosyncConf(master);
  const isDisconnected = ({ quorate, linksDown }: CorosyncState) => !quorate || linksDown.length > 0;
  const read = async () =>
    withoutAbsentNodes(await Promise.all([...hosts.values()].map(readCorosyncState)), listed?.nodes ?? []);
  // With untuned settings, links go down now and then, and come back within seconds.
  const states = await pollUntil(15_000, 1_000, read, (all) => !all.some(isDisconnected));
  const disconnected = states.filter(isDisconnected);
  if (!master || !listed || listed.nodes.length !== states.length + off || disconnected.length > 0) {
    const reasons = disconnected.map(
      ({ name, quorate }) => `${name} ${quorate ? "has a link down" : "has no quorum"}`,
    );
    throw new UserError(
      "E_CLUSTER_NOT_WHOLE",
      `not all nodes are online: ${reasons.join(", ") || "the node list is missing or has changed"}`,
      {
        likely: `a node is powered off, or a firewall drops UDP ${linkPort(firstLink(listed?.nodes ?? []))}`,
        fix: "check tailmox status, and run tailmox tune again when all nodes are online",
      },
    );
  }
  const other = states.filter(({ conf }) => conf !== master).map(({ name }) => name);
  if (other.length > 0) {
    throw new UserError("E_TUNE_DRIFT", `corosync.conf on ${other.join(", ")} differs from the cluster's`, {
      likely: "a change is still being distributed, or the file was edited on that node only",
      fix: "on that node, compare /etc/pve/corosync.conf with /etc/corosync/corosync.conf, and try again when they are identical",
    });
  }
  const guarded = await Promise.all([...hosts.values()].map(isGuarded));
  if (guarded.includes(true)) {
    throw new UserError("E_TUNE_UNDERWAY", "another run of tailmox tune has not finished", {
      likely: "tailmox tune is running on another node, or was interrupted less than two minutes ago",
      fix: "wait until that run is confirmed or rolled back; to follow it on any node: journalctl -u tailmox-tune",
    });
  }
  return master;
}
