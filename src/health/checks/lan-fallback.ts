import { formatLanFallback, type LanFallback, ON_LAN_MARK } from "../../host/lan-fallback-file.ts";
import { inTailnetRange } from "../../ip.ts";
import type { InspectedCluster } from "../../model/inspection/inspected.ts";
import { inspectedSiteOf } from "../../model/inspection/sites.ts";
import type { Check, Finding } from "../finding.ts";

/**
 * Checks the LAN fallback, with which the nodes at one site keep working while the tailnet is unavailable
 * (src/membership/steps/lan-fallback.ts).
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
  const names = sites.flatMap((member) => {
    const wanted = formatLanFallback(member, sites, member.noted).split("\n").filter(Boolean);
    const hasMajority = wanted.length * 2 > members.length;
    return hasMajority && wanted.some((line) => !member.noted.includes(`${line}\n`)) ? [member.name] : [];
  });
  if (names.length === 0) return [];
  return [
    {
      id: "unknown-house",
      level: "advice",
      members: names,
      what: `the nodes at the site of ${names.join(" and ")} do not know each other's LAN addresses`,
      why: "If they boot without an internet connection, they have no quorum until it returns, and only guests covered by start-without-quorum start.",
      fix: `on ${names[0]}: tailmox up`,
    },
  ];
}
