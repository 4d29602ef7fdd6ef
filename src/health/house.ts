import { type Housed, houseText, ON_LAN_MARK } from "../cluster/house.ts";
import { inTailnetRange } from "../ip.ts";
import type { ClusterFacts } from "./facts.ts";
import type { Check, Finding } from "./finding.ts";

/** Members that share a LAN, and can use it while the tailnet is gone (src/steps/house.ts). */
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
      why: "Until it is, no host can join, and members may not find each other by their names.",
      fix: `unless it is under way: tailmox up${to === "lan" ? " --to-lan" : ""}`,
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
      what: `the tailnet is gone in the house of ${names.join(" and ")}, so corosync uses the LAN there`,
      why: "With a quorum guests start as usual. Members elsewhere are cut off, though they may run. Migration and replication wait.",
      fix: "bring the internet back, and this ends by itself; if it is there, on each member of the house: tailscale status",
    },
  ];
}

/** They joined with an older tailmox, or their addresses have changed since. */
function unknownHouse({ members }: ClusterFacts): Finding[] {
  if (!members.every(({ address }) => inTailnetRange(address))) return [];
  const housed = members.map(({ name, address, house }): Housed & { readonly noted: string } => {
    return { name, address, lan: house ? house.lan : "unknown", noted: house?.noted ?? "" };
  });
  const names = housed.flatMap((member) => {
    const wanted = houseText(member, housed, member.noted).split("\n").filter(Boolean);
    const hasMajority = wanted.length * 2 > members.length;
    return hasMajority && wanted.some((line) => !member.noted.includes(`${line}\n`)) ? [member.name] : [];
  });
  if (names.length === 0) return [];
  return [
    {
      id: "unknown-house",
      level: "advice",
      members: names,
      what: `the members in the house of ${names.join(" and ")} do not know each other's addresses on their LAN`,
      why: "If they boot without internet, they have no quorum and start no guest until it is back.",
      fix: `on ${names[0]}: tailmox up`,
    },
  ];
}
