import { UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import { readAddresses, readLans } from "../../host/network.ts";
import type { Step } from "../../host/step.ts";
import { ensureStep } from "../../host/step.ts";
import type { Consent } from "../../host/ui.ts";
import { agreed } from "../../host/ui.ts";
import type { Cluster } from "../../pve/cluster.ts";
import { openCluster } from "../../pve/cluster.ts";
import { withNewAddress } from "../../pve/hosts-file.ts";
import { cleanTemplate, planRestoredHosts, restoreHostsFile } from "../../pve/hosts-steps.ts";
import { planLanRuleRemoval } from "../../pve/lan-rule.ts";
import { publishAddress } from "../../pve/publish-address.ts";
import { type LanRecord, readLanRecord, readLanState, writeLanRecord } from "../../pve/state/lan-move.ts";
import type { ClusterStatus } from "../../pve/types.ts";
import { hasDropIn, removeDropIn } from "../steps/corosync-drop-in.ts";
import { hasLanFallback, removeLanFallback } from "../steps/lan-fallback.ts";
import { withPresentAddresses } from "./changed-addresses.ts";
import {
  applyMove,
  type LanNode,
  type LanUi,
  lanLinks,
  moveLinksStep,
  reachOnLan,
  readMovable,
} from "./nodes.ts";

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
  const status = await readMovable(cluster, Boolean(record?.moving));
  if (!record) throw neverOnLan(status);
  const known = await withLaterNodes(cluster, status, await withPresentAddresses(cluster, status, record));
  const members = await reachOnLan(cluster, known);
  await Promise.all(members.map(assertStillThere));
  phase.ok(members.map(({ name, lan }) => `${name} (${lan.link0})`).join(", "));
  const origin = new Map(status.members.map(({ name, link0 }) => [name, link0]));
  const links = moveLinksStep(cluster, members, { to: "lan", origin, wanted: async () => lanLinks(members) });
  const steps = [links, namesToLan(members, record)];
  const plan = {
    command: "up --to-lan",
    title: `Plan: move "${status.name}" back to its LAN`,
    steps,
    losses: [
      "Guests keep running. Tailscale and the web interface on the tailnet stay until you run tailmox undo on each node.",
    ],
  };
  if (!(await agreed(plan, options, ui))) return { node, outcome: "dry run", changed: true };
  await applyMove(cluster, status, members, steps, ui);
  return { node, outcome: "changed", changed: true };
}

/** A node that joined after the move needs addresses in the same networks as this node's. Throws E_LAN_CLUSTER. */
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
    if (noted) return [name, noted] as const;
    const reached = await cluster.tryNode({ name, address });
    const theirs = reached.kind === "host" ? await readLans(reached.host) : [];
    const [link0, published] = [own?.link0, own?.published].map((mine) => {
      const network = lans.find((lan) => lan.address === mine)?.network;
      return theirs.find((lan) => lan.network === network)?.address;
    });
    if (link0 !== undefined && published !== undefined) return [name, { link0, published }] as const;
    throw new UserError("E_LAN_CLUSTER", `${name} has no known address on the LAN of "${status.name}"`, {
      likely: "it joined from another site after the cluster was moved to the tailnet",
      fix: `run tailmox leave on ${name}, then run the same command again on one of the original nodes`,
    });
  });
  return Object.fromEntries(await Promise.all(all));
}

async function assertStillThere({ name, host, lan }: LanNode): Promise<void> {
  if ((await readAddresses(host)).some(({ address }) => address === lan.link0)) return;
  throw new UserError("E_LAN_CLUSTER", `${name} no longer has its address ${lan.link0}`, {
    likely: "its network configuration has changed since the cluster was moved to the tailnet",
    fix: "enter its current address in /etc/pve/tailmox-lan.json, then run the same command again",
  });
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
