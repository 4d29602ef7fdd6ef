/** When `up` adds the rules of src/cluster/access/tailnet-rules.ts, and when `undo` removes them. */

import { editRules } from "../../cluster/access/lan-rule.ts";
import {
  admitPeersAdvice,
  formatOpenings,
  readFirewall,
  tailnetAccessOf,
  tailnetRuleSteps,
  withoutTailnetRules,
} from "../../cluster/access/tailnet-rules.ts";
import { UserError } from "../../errors.ts";
import type { Reader } from "../../host/host.ts";
import type { Step } from "../../host/step.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import {
  CLUSTER_FIREWALL,
  type Firewall,
  hostFirewallPath,
  lockedOut,
  parseFirewall,
} from "../../pve/firewall.ts";
import { type TailnetFacts, withTag } from "../../tailnet/cli/tailnet.ts";
import { importedHostFirewall, mergeFirewall } from "../import/firewall-settings.ts";
import { readAdministrators } from "./lockout.ts";

interface FirewallPlan {
  readonly steps: readonly Step[];
  /** What stays closed because of the owner's rules. */
  readonly warnings: readonly string[];
}

/**
 * Plans the rules of nodes whose files `host` has. In a join, `member` is a node of the cluster whose settings will apply.
 * All nodes are taken to have this host's netfilter mode. Where Tailscale accepts everything first, a rule does no harm.
 */
export async function planTailnetRules(
  host: Reader,
  tailnet: TailnetFacts,
  nodes: readonly { readonly name: string; readonly link0?: string }[],
  tag: string,
  member?: Reader,
): Promise<FirewallPlan> {
  const status = tailnet.kind === "answers" ? tailnet.status : undefined;
  const tagged = status
    ? [status.self, ...withTag(status.peers, tag)].flatMap(({ address }) => address ?? [])
    : [];
  const plans = await Promise.all(
    nodes.map(async ({ name, link0 = status?.self.address }) => {
      const own = await readFirewall(host, name, isTailscaleFirst(tailnet));
      const firewall = member ? await afterJoin(own, name, member) : own;
      const peers = tagged.filter((address) => address !== link0);
      return { steps: tailnetRuleSteps(name, firewall, peers), warnings: warningsOf(name, firewall, peers) };
    }),
  );
  return { steps: plans.flatMap(({ steps }) => steps), warnings: plans.flatMap(({ warnings }) => warnings) };
}

/** A new installation of Tailscale has its own rules. */
function isTailscaleFirst(tailnet: TailnetFacts): boolean {
  return tailnet.kind !== "answers" || tailnet.prefs.filtersPackets;
}

async function afterJoin(own: Firewall, node: string, member: Reader): Promise<Firewall> {
  const merged = mergeFirewall(own.cluster.text, (await readPveFile(member, CLUSTER_FIREWALL)) ?? "", node);
  const host = parseFirewall(importedHostFirewall(own.host.text, merged));
  return { ...own, cluster: parseFirewall(merged.text), host };
}

function warningsOf(node: string, firewall: Firewall, peers: readonly string[]): string[] {
  const { restricted } = tailnetAccessOf(firewall, peers);
  if (restricted.length === 0 || peers.length === 0 || !firewall.cluster.enabled) return [];
  return [
    `!! The Proxmox firewall of ${node} may drop ${formatOpenings(restricted)} from the other hosts, and tailmox does not ` +
      `override your rules. Fix: ${admitPeersAdvice(node, restricted, peers)}`,
  ];
}

/** Throws E_NOT_AGREED if somebody who is logged in could not log in again without the rules. */
export async function planTailnetRuleRemoval(
  host: Reader,
  node: string,
  tailnet: TailnetFacts,
  mayLoseSsh: boolean,
): Promise<Step[]> {
  const text = (await host.text(hostFirewallPath(node))) ?? "";
  const bare = withoutTailnetRules(text);
  if (bare === text) return [];
  const firewall = await readFirewall(host, node, isTailscaleFirst(tailnet));
  const sessions = (await readAdministrators(host)).map((from) => ({ who: from, from }));
  const before = lockedOut(firewall, sessions);
  const lost = lockedOut({ ...firewall, host: parseFirewall(bare) }, sessions).find(
    (one) => !before.includes(one),
  );
  if (lost && !mayLoseSsh) {
    throw new UserError("E_NOT_AGREED", `removing tailmox's firewall rules would lock out ${lost.from}`, {
      likely:
        "someone is logged in from that tailnet address, and no other rule of the Proxmox firewall admits it",
      fix: "log in over the LAN or at the console; or accept this risk: tailmox undo --accept-risk lose-ssh",
    });
  }
  const step: Step = {
    name: "firewall rules",
    title: `remove tailmox's rules for the tailnet from the firewall of ${node}`,
    why: "afterwards, only your own rules admit tailnet devices",
    usually: "usually 1 s",
    do: (there) => editRules(there, node, withoutTailnetRules),
  };
  return [step];
}
