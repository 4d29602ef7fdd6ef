import type { Cluster } from "../../cluster/cluster.ts";
import { UserError } from "../../errors.ts";
import { advised } from "../../host/advised.ts";
import type { Host } from "../../host/host.ts";
import { timeWrite } from "../../pve/files/probes.ts";
import { readUplinks } from "../../state/records/bandwidth.ts";
import { onlyOf, type Uplinks } from "../../state/uplinks.ts";
import { type Roster, readRoster } from "../latency/roster.ts";
import { isShaped, type NodeUplink, readNodeUplink } from "./shaper.ts";

/** What is known before anything is changed. */
export interface BandwidthFacts {
  readonly roster: Roster;
  readonly nodes: readonly NodeUplink[];
  readonly uplinks: Uplinks;
}

/** Throws E_NOTHING_TO_MEASURE, E_MEMBER_UNREACHED, or E_USAGE if `wanted` is not the name of a node. */
export async function readBandwidthFacts(cluster: Cluster, wanted?: string): Promise<BandwidthFacts> {
  const roster = await readClusterRoster(cluster);
  const names = roster.hosts.map(({ name }) => name);
  if (wanted !== undefined && !names.includes(wanted)) {
    throw new UserError("E_USAGE", `"${wanted}" is not a node of this cluster`, {
      likely: "a typo, or you gave the tailnet name instead of the node name",
      fix: `use one of: ${names.join(", ")}`,
    });
  }
  const reached = await cluster.nodes(roster.hosts);
  const nodes = await readNodes(roster, (name) => reached.get(name));
  return { roster, nodes, uplinks: onlyOf(names, await readUplinks(cluster.here)) };
}

/** The facts for `undo`, whose `nodes` lack those that are offline. Without quorum, all nodes must be reached. */
export async function readUndoFacts(cluster: Cluster): Promise<BandwidthFacts> {
  const roster = await readClusterRoster(cluster);
  const { quorate, members } = await cluster.status();
  const offline = members.flatMap(({ name, online }) => (online || !quorate ? [] : name));
  const reached = await cluster.nodes(roster.hosts.filter(({ name }) => !offline.includes(name)));
  const nodes = await readNodes(roster, (name) => reached.get(name));
  return { roster, nodes, uplinks: await readUplinks(cluster.here) };
}

/** Builds the `result` of `tailmox bandwidth show --json`. Unreachable nodes are listed as such. */
export async function readOverview(cluster: Cluster) {
  const roster = await readClusterRoster(cluster);
  const reached = await cluster.tryNodes(roster.hosts);
  const uplinks = onlyOf([...reached.keys()], await readUplinks(cluster.here));
  const nodes = await readNodes(roster, (name) => {
    const node = reached.get(name);
    return node?.kind === "host" ? node.host : undefined;
  });
  return { writeMs: (await timeWrite(cluster.here)) ?? null, members: nodeRows(roster, nodes, uplinks) };
}

async function readClusterRoster({ here }: Cluster): Promise<Roster> {
  const roster = await readRoster(here, "tag:tailmox");
  if (roster.scope.kind === "members") return roster;
  throw new UserError("E_NOTHING_TO_MEASURE", "this host is not in a cluster", {
    likely: `${advised("up")} has not been run on this host yet`,
    fix: `run ${advised("up")} on this host`,
  });
}

function readNodes({ hosts }: Roster, hostOf: (name: string) => Host | undefined): Promise<NodeUplink[]> {
  return Promise.all(
    hosts.flatMap(({ name, address }) => {
      const host = hostOf(name);
      return host ? [readNodeUplink(host, address)] : [];
    }),
  );
}

/** One node as `--json` prints it. Unknown values are null. */
export interface NodeRow {
  readonly name: string;
  readonly up: number | null;
  readonly down: number | null;
  readonly how: "measured" | "given" | null;
  readonly time: string | null;
  /**
   * The state of the traffic shaping. "shared" means that it is on, and "outdated" that the rates have changed since.
   */
  readonly set: "shared" | "outdated" | "nothing" | "not reached" | "no tc" | `${string}, not by tailmox`;
}

export function nodeRows({ hosts }: Roster, nodes: readonly NodeUplink[], uplinks: Uplinks): NodeRow[] {
  return hosts.map(({ name }) => {
    const { up = null, down = null, how = null, time = null } = uplinks.lines[name] ?? {};
    const node = nodes.find(({ host }) => host.name === name);
    return { name, up, down, how, time, set: shapingState(node, uplinks) };
  });
}

function shapingState(node: NodeUplink | undefined, uplinks: Uplinks): NodeRow["set"] {
  if (!node) return "not reached";
  const { shaping } = node;
  if (typeof shaping === "object") return `${shaping.foreign}, not by tailmox`;
  if (shaping !== "ours") return shaping;
  return isShaped(node.host.name, node, uplinks) ? "shared" : "outdated";
}
