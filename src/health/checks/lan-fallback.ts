import { formatLanFallback, type LanFallback, ON_LAN_MARK } from "../../host/lan-fallback-file.ts";
import { inTailnetRange } from "../../ip.ts";
import type { ClusterFacts } from "../../pve/probes.ts";
import type { Check, Finding } from "../finding.ts";

/** Members that share a LAN, and can use it while the tailnet is gone (src/membership/steps/lan-fallback.ts). */
export const houseChecks: readonly Check[] = [halfMoved, onLan, unknownHouse];

function halfMoved({ members }: ClusterFacts): Finding[] {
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

function onLan({ members }: ClusterFacts): Finding[] {
  const names = members.filter(({ conf }) => conf?.startsWith(ON_LAN_MARK)).map(({ name }) => name);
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

/** They joined with an older tailmox, or their addresses have changed since. */
function unknownHouse({ members }: ClusterFacts): Finding[] {
  if (!members.every(({ address }) => inTailnetRange(address))) return [];
  const housed = members.map(({ name, address, house }): LanFallback & { readonly noted: string } => {
    return { name, address, lan: house ? house.lan : "unknown", noted: house?.noted ?? "" };
  });
  const names = housed.flatMap((member) => {
    const wanted = formatLanFallback(member, housed, member.noted).split("\n").filter(Boolean);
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
      why: "If they boot without an internet connection, they have no quorum and start no guests until it returns.",
      fix: `on ${names[0]}: tailmox up`,
    },
  ];
}
