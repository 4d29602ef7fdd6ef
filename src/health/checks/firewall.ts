import { ensureStep } from "../../host/step.ts";
import { inTailnetRange } from "../../ip.ts";
import { lockedOut } from "../../pve/firewall.ts";
import { admitCommand, planLanRule } from "../../pve/lan-rule.ts";
import type { InspectedCluster, InspectedNode } from "../../pve/node-facts.ts";
import type { Finding, Repair } from "../finding.ts";

/** Finds the nodes that the Proxmox firewall closes to their LAN, now or as soon as it is enabled (src/pve/lan-rule.ts). */
export function lanLockedOut({ members }: InspectedCluster): Finding[] {
  const nodes = members.filter(({ address }) => inTailnetRange(address));
  const outdated = nodes.filter(({ lanAccess }) => lanAccess?.kind === "outdated");
  const restricted = nodes.flatMap((node) =>
    node.lanAccess?.kind === "restricted" && isBlocked(node, node.lanAccess.network)
      ? [finding([node], `to admit the whole LAN, run: ${admitCommand(node.name, [node.lanAccess.network])}`)]
      : [],
  );
  if (outdated.length === 0) return restricted;
  const isWritable = outdated.every(({ quorum }) => quorum?.quorate);
  const found = finding(outdated, `${isWritable ? "" : "once the nodes have quorum: "}tailmox doctor --fix`);
  return [{ ...found, ...(isWritable && { repair: repairOf(outdated) }) }, ...restricted];
}

function finding(nodes: readonly InspectedNode[], fix: string): Finding {
  const names = nodes.map(({ name }) => name);
  const isOn = nodes.some((node) => isBlocked(node, networkOf(node)));
  return {
    id: "lan-locked-out",
    level: "advice",
    members: names,
    what: isOn
      ? `the Proxmox firewall blocks logins to ${names.join(", ")} from the local LAN`
      : `enabling the Proxmox firewall would block logins to ${names.join(", ")} from the local LAN`,
    why: "If Tailscale then fails there, you can log in only at the console.",
    fix,
  };
}

function repairOf(nodes: readonly InspectedNode[]): Repair {
  const each = nodes.map((node) => `${node.name} to ${networkOf(node)}`);
  return {
    title: `add a firewall rule to each node that keeps SSH and the web interface open: ${each.join(", ")}`,
    usually: "usually 2 s",
    keepsHaArmed: true,
    do: async (shellOf) => {
      for (const { name } of nodes)
        for (const step of await planLanRule(shellOf(name), name)) await ensureStep(step, shellOf(name));
      return "added";
    },
  };
}

function networkOf({ lanAccess }: InspectedNode): string {
  return lanAccess?.kind === "outdated" || lanAccess?.kind === "restricted" ? lanAccess.network : "";
}

/** Whether a node's firewall, as it is set now, blocks logins from an address or network. */
export function isBlocked({ firewall, prefs }: InspectedNode, from: string): boolean {
  const settings = { ...firewall, tailscaleFirst: prefs?.filtersPackets ?? true };
  return lockedOut(settings, [{ who: from, from }]).length > 0;
}
