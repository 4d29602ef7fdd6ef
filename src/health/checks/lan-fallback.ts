import { planLanFallbacks } from "../../cluster/access/lan-fallback.ts";
import type { InspectedCluster } from "../../cluster/inspection/inspected.ts";
import { inspectedSiteOf } from "../../cluster/inspection/sites.ts";
import { formatLanFallback, type LanFallback, ON_LAN_MARK } from "../../host/lan-fallback-file.ts";
import { inTailnetRange } from "../../ip.ts";
import type { Check, Finding, Repair } from "../finding.ts";

/**
 * Checks the LAN fallback, with which the nodes at one site keep working while the tailnet is unavailable
 * (src/cluster/access/lan-fallback.ts).
 */
export const lanFallbackChecks: readonly Check[] = [halfMoved, onLan, unknownLanAddresses];

function halfMoved({ members }: InspectedCluster): Finding[] {
  const to = members.find(({ here }) => here)?.movingTo;
  if (to === undefined || to === "unknown") return [];
  return [
    {
      id: "half-moved",
      level: "danger",
      members: [],
      what: `the cluster's move to the ${to === "lan" ? "LAN" : "tailnet"} is not finished`,
      why: "Until it is finished, no host can join, and nodes may not reach each other by name.",
      fix: `unless it is still in progress, run on any node: tailmox up${to === "lan" ? " --to-lan" : ""}`,
    },
  ];
}

function onLan({ members }: InspectedCluster): Finding[] {
  const names = members.filter(({ conf }) => ON_LAN_MARK.test(conf ?? "")).map(({ name }) => name);
  if (names.length === 0) return [];
  return [
    {
      id: "on-lan",
      level: "broken",
      members: [],
      what: `the tailnet is unavailable at the site of ${names.join(" and ")}, so corosync uses the LAN there`,
      why:
        "Guests start as usual if these nodes have quorum. " +
        "Nodes at other sites are unreachable, but may still be running. Migration and replication are paused.",
      fix:
        "restore the site's internet connection, and corosync switches back automatically. " +
        "If the connection works, run on each node at that site: tailscale status",
    },
  ];
}

/** The nodes joined with an older tailmox, or their LAN addresses have changed since. */
function unknownLanAddresses(facts: InspectedCluster): Finding[] {
  const { members } = facts;
  if (!members.every(({ address }) => inTailnetRange(address))) return [];
  const sites = members.map(({ name, address, lanFallback }): LanFallback & { readonly noted: string } => {
    return {
      name,
      address,
      site: inspectedSiteOf(facts, name),
      lan: lanFallback ? lanFallback.lan : "unknown",
      noted: lanFallback?.noted ?? "",
    };
  });
  const linesOf = (text: string) => text.split("\n").filter(Boolean);
  const compared = sites.map((member) => {
    const [wanted, noted] = [linesOf(formatLanFallback(member, sites, member.noted)), linesOf(member.noted)];
    const isLacking = wanted.length * 2 > members.length && wanted.some((line) => !noted.includes(line));
    // A router that is not known says nothing about where its node is.
    const isGone = (line: string) =>
      !wanted.includes(line) && sites.some(({ address, lan }) => lan && line.startsWith(`${address} `));
    return { name: member.name, isLacking, isOutdated: Boolean(member.lan) && noted.some(isGone) };
  });
  const lacking = compared.filter(({ isLacking }) => isLacking);
  const names = (lacking.length > 0 ? lacking : compared.filter(({ isOutdated }) => isOutdated)).map(
    ({ name }) => name,
  );
  if (names.length === 0) return [];
  const about = { members: names, repair: fallbackRepair(facts) };
  if (lacking.length === 0)
    return [
      {
        ...about,
        id: "former-lan-fallback",
        level: "advice",
        what: `the LAN fallback of ${names.join(" and ")} lists a node at an address that it has left`,
        why: "While the tailnet is down, corosync could be switched to a link that leads nowhere.",
        fix: "tailmox doctor --fix",
      },
    ];
  return [
    {
      ...about,
      id: "unknown-house",
      // The owner has been told that this site starts without internet.
      level: lacking.some(({ isOutdated }) => isOutdated) ? "danger" : "advice",
      what: `the nodes at the site of ${names.join(" and ")} do not know each other's LAN addresses`,
      why: "If they boot without an internet connection, they have no quorum until it returns, and only guests covered by start-without-quorum start.",
      fix: `tailmox doctor --fix, or on ${names[0]}: tailmox up`,
    },
  ];
}

function fallbackRepair(facts: InspectedCluster): Repair {
  return {
    title: "give the LAN fallback the nodes' present LAN addresses",
    usually: "usually 2 s",
    keepsHaArmed: true,
    async do(shellOf) {
      const nodes = facts.members.map(({ name, address, silent }) => ({
        name,
        address,
        site: inspectedSiteOf(facts, name),
        shell: silent === undefined ? shellOf(name) : undefined,
      }));
      const step = await planLanFallbacks(nodes);
      const shell = nodes.find((node) => node.shell)?.shell;
      return step && shell ? step.do(shell, () => undefined) : "nothing to do";
    },
  };
}
