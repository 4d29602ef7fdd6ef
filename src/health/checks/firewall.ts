import { admitCommand, planLanRule } from "../../cluster/access/lan-rule.ts";
import {
  admitPeersAdvice,
  formatOpenings,
  readFirewall,
  tailnetAccessOf,
  tailnetRuleSteps,
} from "../../cluster/access/tailnet-rules.ts";
import { firewallOf, type InspectedCluster, type InspectedNode } from "../../cluster/inspection/inspected.ts";
import { ensureStep } from "../../host/step.ts";
import { inTailnetRange } from "../../ip.ts";
import { lockedOut } from "../../pve/firewall.ts";
import type { Finding, Repair } from "../finding.ts";

/** Finds the nodes that the Proxmox firewall closes to their LAN, now or as soon as it is enabled (src/cluster/access/lan-rule.ts). */
export function lanLockedOut({ members }: InspectedCluster): Finding[] {
  const nodes = members.filter(({ address }) => inTailnetRange(address));
  const outdated = (isWanted: boolean) =>
    nodes.filter(({ lanAccess }) => lanAccess?.kind === "outdated" && lanAccess.isWanted === isWanted);
  const restricted = nodes.flatMap((node) =>
    node.lanAccess?.kind === "restricted" && isBlocked(node, node.lanAccess.network)
      ? [
          finding(
            [node],
            `to admit the whole LAN, which overrides the datacenter's restrictions on this node, run: ${admitCommand(node.name, [node.lanAccess.network])}`,
          ),
        ]
      : [],
  );
  const lacking = outdated(true);
  const each = lacking.map((node) => `${node.name} (${networkOf(node)})`).join(", ");
  const title = `add a firewall rule that keeps SSH and the web interface open to the LAN of ${each}`;
  return [
    ...(lacking.length > 0 ? [{ ...finding(lacking, ""), ...remedy(lacking, title) }] : []),
    ...restricted,
    ...nodes.filter(({ lanAccess }) => lanAccess?.kind === "overriding").map(overriding),
    ...outdated(false).map(
      (node): Finding => ({
        id: "former-lan-rule",
        level: "advice",
        members: [node.name],
        what: `the firewall of ${node.name} still has tailmox's rule for its former LAN`,
        why: "The rule opens SSH and the web interface to a network that the node has left.",
        ...remedy([node], `${node.name}: remove the firewall rule for its former LAN`),
      }),
    ),
  ];
}

function overriding(node: InspectedNode): Finding {
  const { name } = node;
  return {
    id: "lan-rule-overrides",
    level: "advice",
    members: [name],
    what: `tailmox's firewall rule admits all of ${networkOf(node)} to ${name}, although the datacenter's firewall restricts access`,
    why: "A node's rules come first, so the restriction does not apply to SSH, the web interface and the consoles.",
    fix:
      `under ${name} > Firewall, narrow the source of the rule. Or disable it, after which you may need the console ` +
      "whenever Tailscale fails. To keep the rule, change its comment",
  };
}

function finding(nodes: readonly InspectedNode[], fix: string): Finding {
  const names = nodes.map(({ name }) => name);
  const isOn = nodes.some((node) => isBlocked(node, networkOf(node)));
  return {
    id: "lan-locked-out",
    // The owner has relied on tailmox's rule so far.
    level:
      isOn && nodes.some(({ lanAccess }) => lanAccess?.kind === "outdated" && lanAccess.hasMoved)
        ? "danger"
        : "advice",
    members: names,
    what: isOn
      ? `the Proxmox firewall blocks logins to ${names.join(", ")} from the local LAN`
      : `enabling the Proxmox firewall would block logins to ${names.join(", ")} from the local LAN`,
    why: "If Tailscale then fails there, you can log in only at the console.",
    fix,
  };
}

function remedy(nodes: readonly InspectedNode[], title: string): Pick<Finding, "fix" | "repair"> {
  if (!nodes.every(({ quorum }) => quorum?.quorate))
    return { fix: "once the nodes have quorum: tailmox doctor --fix" };
  const repair: Repair = {
    title,
    usually: "usually 2 s",
    keepsHaArmed: true,
    do: async (shellOf) => {
      for (const { name } of nodes)
        for (const step of await planLanRule(shellOf(name), name)) await ensureStep(step, shellOf(name));
      return "done";
    },
  };
  return { fix: "tailmox doctor --fix", repair };
}

function networkOf({ lanAccess }: InspectedNode): string {
  return lanAccess && "network" in lanAccess ? lanAccess.network : "";
}

/** Whether a node's firewall, as it is set now, blocks logins from an address or network. */
function isBlocked(node: InspectedNode, from: string): boolean {
  return lockedOut(firewallOf(node), [{ who: from, from }]).length > 0;
}

/** Finds the nodes whose firewall drops the other nodes' traffic (src/cluster/access/tailnet-rules.ts). */
export function tailnetFiltered({ members }: InspectedCluster): Finding[] {
  const nodes = members.filter(({ address }) => inTailnetRange(address));
  // `lanAccess` is set only if both firewall files were read.
  return nodes
    .filter(({ lanAccess }) => lanAccess)
    .flatMap((node): Finding[] => {
      const { name, quorum } = node;
      const peers = peersOf(node, nodes);
      const { missing, restricted } = tailnetAccessOf(firewallOf(node), peers);
      const about = (openings: typeof missing) => ({
        id: "tailnet-filtered",
        level: "advice" as const,
        members: [name],
        what: `the Proxmox firewall of ${name} does not admit ${formatOpenings(openings)} from the other nodes`,
        why: "Whenever it is enabled, it also filters the tailnet. Joins, migrations and the monitor need this traffic.",
      });
      if (missing.length > 0) {
        return quorum?.quorate
          ? [{ ...about(missing), fix: "tailmox doctor --fix", repair: openToTailnet(node, nodes) }]
          : [{ ...about(missing), fix: "once the nodes have quorum: tailmox doctor --fix" }];
      }
      if (restricted.length === 0 || peers.length === 0) return [];
      return [
        {
          ...about(restricted),
          fix: `to override your own rules ${admitPeersAdvice(name, restricted, peers)}`,
        },
      ];
    });
}

function peersOf(node: InspectedNode, nodes: readonly InspectedNode[]): string[] {
  return nodes.filter((other) => other !== node).map(({ address }) => address);
}

/** If this node shuts the others out, those that do not answer probably do the same. */
function openToTailnet(node: InspectedNode, nodes: readonly InspectedNode[]): Repair {
  const targets = [node, ...nodes.filter(({ isRead }) => node.here && !isRead)];
  return {
    title: `open the cluster's ports to the tailnet in the Proxmox firewall of ${targets.map(({ name }) => name).join(", ")}`,
    usually: "usually 1-12 s per node",
    keepsHaArmed: true,
    do: async (shellOf) => {
      const host = shellOf(node.name);
      for (const target of targets) {
        const firewall = await readFirewall(host, target.name, firewallOf(node).tailscaleFirst);
        for (const step of tailnetRuleSteps(target.name, firewall, peersOf(target, nodes)))
          await ensureStep(step, host);
      }
      return "done";
    },
  };
}
