import { isIPv4 } from "node:net";
import { cleanTemplate, planRestoredHosts, restoreHostsFile } from "../../cluster/access/hosts-steps.ts";
import { hasLanFallback, removeLanFallback } from "../../cluster/access/lan-fallback.ts";
import { planLanRuleRemoval } from "../../cluster/access/lan-rule.ts";
import { type Cluster, openCluster } from "../../cluster/cluster.ts";
import { withNewAddress } from "../../cluster/hosts-file.ts";
import { lanAround, readOwnLan } from "../../cluster/own-lan.ts";
import { throwAll, UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import { lansOf, readAddresses, readLans } from "../../host/network.ts";
import { concurrently } from "../../host/run.ts";
import { ensureStep, type Step } from "../../host/step.ts";
import { agreed, type Consent } from "../../host/ui.ts";
import { inTailnetRange } from "../../ip.ts";
import { publishAddress } from "../../pve/publish-address.ts";
import type { ClusterStatus } from "../../pve/types.ts";
import { type LanRecord, readLanRecord, readLanState, writeLanRecord } from "../../state/records/lan-move.ts";
import { hasDropIn, removeDropIn } from "../steps/corosync-drop-in.ts";
import { linkEdits } from "../steps/link-edits.ts";
import {
  applyMove,
  type LanLayout,
  type LanNode,
  type LanUi,
  lanLinks,
  moveLinksStep,
  reachOnLan,
} from "./nodes.ts";
import { clusterObstacles } from "./obstacles.ts";
import { describeTimeouts } from "./timeouts.ts";
import { planVotes } from "./votes.ts";

/** The `result` of `tailmox up --to-lan --json`. */
export interface ToLanResult {
  readonly node: string;
  readonly outcome: "changed" | "nothing to do" | "dry run";
  /** Something was changed or, in a dry run, would be. */
  readonly changed: boolean;
}

/**
 * Moves a cluster back to the LAN from which tailmox moved it, even if that move is unfinished. See nodes.ts for the
 * states.
 */
export async function moveBackToLan(host: Host, options: Consent, ui: LanUi): Promise<ToLanResult> {
  const cluster = openCluster(host);
  const { here } = cluster;
  const node = here.name;
  const phase = ui.progress.phase("Cluster", "checking all nodes");
  const record = await readLanRecord(here);
  if (!record && (await readLanState(here, node)) === "on lan") {
    phase.ok("already on its LAN");
    return { node, outcome: "nothing to do", changed: false };
  }
  const [status, conf = ""] = await Promise.all([cluster.status(), cluster.corosync.read()]);
  if (!record) throw neverOnLan(status);
  const known = await withLaterNodes(cluster, status, await withPresentAddresses(cluster, status, record));
  const { nodes: members, obstacle } = await reachOnLan(cluster, status, known);
  throwAll([
    ...(await clusterObstacles(status, conf)),
    ...status.members.map(({ name }) => (known[name] ? undefined : notOnLan(name, status))),
    obstacle,
    ...(await Promise.all(members.map(lostAddress))),
  ]);
  phase.ok(members.map(({ name, lan }) => `${name} (${lan.link0})`).join(", "));
  const { links: restorable, lost } = await restorableLinks(members, record);
  const { timeouts } = record;
  const layout = { members: known, ...(timeouts && { timeouts }), ...(restorable && { links: restorable }) };
  const wanted = lanLinks(layout);
  const edits = record.moving ? 0 : linkEdits(conf, wanted.slice(0, 1)).length + wanted.length - 1;
  const links = moveLinksStep(cluster, members, { to: "lan", layout, edits, wanted: async () => wanted }, ui);
  const votes = await planVotes(cluster, conf, members);
  const steps = [links, namesToLan(members, record), ...votes.steps];
  const plan = {
    command: "up --to-lan",
    title: `Plan: move "${status.name}" back to its LAN`,
    steps,
    losses: [
      ...lost,
      ...(timeouts ? [describeTimeouts("lan")] : []),
      ...votes.losses,
      "Guests keep running. Tailscale and the web interface on the tailnet stay until you run tailmox undo on each node.",
    ],
  };
  if (!(await agreed(plan, options, ui))) return { node, outcome: "dry run", changed: true };
  await applyMove(cluster, status, members, steps, ui);
  return { node, outcome: "changed", changed: true };
}

/** A node that joined after the move is included if it has addresses in the same networks as this node's. */
async function withLaterNodes(
  cluster: Cluster,
  status: ClusterStatus,
  { members }: LanRecord,
): Promise<LanRecord["members"]> {
  const { here } = cluster;
  const lans = await readLans(here);
  const own = members[here.name];
  const all = status.members.map(async ({ name, link0: address }) => {
    const noted = members[name];
    if (noted) return [[name, noted] as const];
    const reached = await cluster.tryNode({ name, address });
    const theirs = reached.kind === "host" ? await readLans(reached.host) : [];
    const [link0, published] = [own?.link0, own?.published].map((mine) => {
      const network = lans.find((lan) => lan.address === mine)?.network;
      return theirs.find((lan) => lan.network === network)?.address;
    });
    return link0 !== undefined && published !== undefined ? [[name, { link0, published }] as const] : [];
  });
  return Object.fromEntries((await Promise.all(all)).flat());
}

function notOnLan(name: string, status: ClusterStatus): UserError {
  return new UserError("E_LAN_CLUSTER", `${name} has no known address on the LAN of "${status.name}"`, {
    likely: "it joined from another site after the cluster was moved to the tailnet",
    fix: `run tailmox leave on ${name}, then run the same command again on one of the original nodes`,
  });
}

async function lostAddress({ name, host, lan }: LanNode): Promise<UserError | undefined> {
  if ((await readAddresses(host)).some(({ address }) => address === lan.link0)) return undefined;
  return new UserError("E_LAN_CLUSTER", `${name} no longer has its address ${lan.link0}`, {
    likely: "its network configuration has changed since the cluster was moved to the tailnet",
    fix: "enter its current address in /etc/pve/tailmox-lan.json, then run the same command again",
  });
}

/**
 * Returns the former links on which every node has an address now, and a warning for each of the others. A node that
 * has joined since, or whose address has changed, takes part with its present address in that link's network.
 */
async function restorableLinks(nodes: readonly LanNode[], { links }: LanLayout) {
  const present = await Promise.all(
    nodes.map(async ({ name, host }) => {
      const all = await readAddresses(host);
      const tailnet = all.filter(
        ({ device, address }) => device.startsWith("tailscale") && inTailnetRange(address),
      );
      return {
        name,
        all,
        networks: [...lansOf(all), ...tailnet.map(({ address }) => ({ address, network: "tailnet" }))],
      };
    }),
  );
  const lost: string[] = [];
  const kept = links?.flatMap((link) => {
    const { addresses: before, number } = link;
    if (!before) return [link];
    const used = Object.values(before);
    const network = present
      .flatMap(({ networks }) => networks)
      .find(({ address }) => used.includes(address))?.network;
    const now = present.map(({ name, all, networks }) => {
      const found =
        all.find(({ address }) => address === before[name]) ??
        networks.find((one) => one.network === network);
      return [name, found?.address ?? ""] as const;
    });
    const lacking = now.flatMap(([name, address]) => (address === "" ? [name] : []));
    if (lacking.length === 0) return [{ ...link, addresses: Object.fromEntries(now) }];
    lost.push(
      `!! Link ${number} (${used.join(", ")}) is not restored, because there is no address for it on ${lacking.join(", ")}.`,
    );
    return [];
  });
  return { links: kept, lost };
}

function namesToLan(members: readonly LanNode[], before: LanRecord): Step {
  const readdressed = (hosts: string) =>
    members.reduce(
      (text, { name, lan }) =>
        withNewAddress(text, name, [before.members[name]?.published ?? ""], lan.published),
      hosts,
    );
  return {
    name: "hosts file",
    title: "on one node at a time: restore /etc/hosts, restart pve-cluster and renew the certificate",
    usually: "usually 15 s per node",
    do: async (here, onProgress) => {
      for (const { name, host, lan } of members) {
        const there = (message: string) => onProgress(`${name}: ${message}`);
        const hosts = await planRestoredHosts(host, name);
        if (hosts) await restoreHostsFile(name, { ...hosts, text: readdressed(hosts.text) }).do(host, there);
        await cleanTemplate(host);
        const address = hosts?.address ?? lan.published;
        await ensureStep(publishAddress({ node: name, address, renewCertificate: true }), host, there);
        // Until the node has published its LAN address, only this rule keeps it reachable over the LAN.
        for (const step of await planLanRuleRemoval(host, name)) await step.do(host, there);
        if (await hasLanFallback(host)) await removeLanFallback(host);
        if (await hasDropIn(host)) await removeDropIn(host);
      }
      await writeLanRecord(here, undefined);
      return "all nodes publish their LAN address";
    },
  };
}

function neverOnLan({ name }: ClusterStatus): UserError {
  return new UserError("E_LAN_CLUSTER", `"${name}" has no LAN to go back to`, {
    likely: "the cluster was created on the tailnet",
    fix: "to take a node out of the cluster, run tailmox leave on that node",
  });
}

/**
 * Replaces the recorded LAN addresses that the nodes no longer have by their successors, because nothing notices such a
 * change while the cluster runs on the tailnet. An address without a clear successor stays as it is.
 */
async function withPresentAddresses(
  cluster: Cluster,
  status: ClusterStatus,
  record: LanRecord,
): Promise<LanRecord> {
  // An unfinished move has begun to use the recorded addresses.
  if (record.moving) return record;
  const entries = await concurrently(Object.entries(record.members), async ([name, noted]) => {
    const address = status.members.find((member) => member.name === name)?.link0;
    const reached = address === undefined ? undefined : await cluster.tryNode({ name, address });
    if (reached?.kind !== "host") return [name, noted] as const;
    const { host } = reached;
    const [all, lans, own] = await Promise.all([readAddresses(host), readLans(host), readOwnLan(host, name)]);
    const now = (old: string) => {
      if (!isIPv4(old) || all.some((one) => one.address === old)) return old;
      return (lanAround(old, lans) ?? (old === noted.published ? own : undefined))?.address ?? old;
    };
    return [name, { ...noted, link0: now(noted.link0), published: now(noted.published) }] as const;
  });
  return { ...record, members: Object.fromEntries(entries) };
}
