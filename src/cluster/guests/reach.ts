/** Whether a guest can be reached under its address on another node. src/placement/checks/network.ts decides it for each card. */

import { type Card, type Lan, refusalCode } from "../../state/records/network.ts";
import { about, type Remark, type Subject } from "./remarks.ts";

/**
 * - "home": the node is on the card's home LAN, possibly through a bridge with another name
 * - "offsite": the card keeps its address on the isolated bridge
 * - "unreachable": it is on the isolated bridge without a network, because its address is unknown or cannot be used
 * - "mapped": it is on a bridge that the user has chosen, where its address may not work
 * - "unmanaged": it keeps its bridge, which leads to no site's LAN, such as a VXLAN or a bridge without a port
 * - "disabled": it keeps its bridge, whatever LAN that is, because `tailmox network enable` has not been run
 */
export type ReachKind = "home" | "offsite" | "unreachable" | "mapped" | "unmanaged" | "disabled";

export interface CardReach {
  readonly key: string;
  readonly kind: ReachKind;
  /** The bridge into which it is plugged on the node. */
  readonly bridge: string;
  /** Whether its setting has to change for that. */
  readonly isRewired: boolean;
  readonly address?: string | undefined;
  /** It is set for every card that is known to be unreachable, whatever its kind. Such as "the address of net0 is not known". */
  readonly why?: string;
  readonly fix?: string;
  /** What a plan says about an unmanaged card. */
  readonly note?: string;
}

/** A card as --json shows it. */
export interface CardReport extends Pick<CardReach, "kind" | "bridge"> {
  readonly card: string;
  readonly address: string | null;
  readonly why: string | null;
  readonly fix: string | null;
}

export function cardReport({ key, kind, bridge, address, why, fix }: CardReach): CardReport {
  return { card: key, kind, bridge, address: address ?? null, why: why ?? null, fix: fix ?? null };
}

/** From the worst to the best. */
const KINDS: readonly ReachKind[] = ["unreachable", "mapped", "disabled", "offsite", "home", "unmanaged"];

/** The kind of the guest's worst card, or undefined if it has no card on a bridge. */
export function reachOf(cards: readonly CardReach[]): ReachKind | undefined {
  return KINDS.find((kind) => cards.some((card) => card.kind === kind));
}

/** Whether the guest can be reached under all of its addresses. It is undefined if tailmox cannot know. */
export function isReachable(cards: readonly CardReach[]): boolean | undefined {
  if (whyNotReached(cards) !== undefined) return false;
  const kind = reachOf(cards);
  return kind === "offsite" || kind === "home" ? true : undefined;
}

/** It is undefined unless the guest is known to be unreachable under one of its addresses. */
export function whyNotReached(cards: readonly CardReach[]): string | undefined {
  return cards.flatMap(({ why }) => why ?? []).join("; ") || undefined;
}

/** Why a card has no network at another site, or undefined if it keeps its address there. */
export function whyUnreachable(
  guest: string,
  key: string,
  entry: Card | undefined,
): Pick<Required<CardReach>, "why" | "fix"> | undefined {
  const fix = `tailmox network set ${guest} --card ${key} --address ADDRESS`;
  if (entry?.refusal !== undefined)
    return {
      why: `${key} cannot keep its address: ${entry.refusal}`,
      fix: `give the guest a free address of its LAN, then: ${fix}`,
    };
  return entry?.address === undefined ? { why: `the address of ${key} is not known`, fix } : undefined;
}

/** Such as "it is the router of 192.168.1.0/24". It is undefined for any other card. */
export function whyRouter(
  lans: readonly Lan[],
  mac: string | undefined,
  entry: Card | undefined,
): string | undefined {
  const routed = lans.find(
    (lan) => lan.gatewayMac === mac || (lan.id === entry?.lan && lan.gateway === entry.address),
  );
  if (routed) return `it is the router of ${routed.subnet}`;
  const code = refusalCode(entry);
  return code === "router" || code === "likelyRouter" ? entry?.refusal : undefined;
}

/** One line for each card that a plan has to mention. Those that the user may not expect begin with "!! ". */
export function formatCards(guest: Subject, node: string, cards: readonly CardReach[]): Remark[] {
  return cards.flatMap(({ key, kind, bridge, isRewired, address, why, fix, note }): Remark | [] => {
    if (note !== undefined) return about(guest, (who) => `${who}: ${note}`);
    if (why !== undefined && kind !== "unreachable")
      return {
        guest,
        say: (who) => `!! ${who} is not reachable at ${address} on ${node}, because ${why}.`,
        sayOfMany: (who) => `!! ${who} is unreachable at the address of ${key} on ${node}, because ${why}.`,
      };
    if (kind === "offsite")
      return {
        guest,
        say: (who) => `${who}: ${key} keeps the address ${address} on ${node}, isolated from that site's LAN`,
        sayOfMany: (who) => `${who}: ${key} keeps its address on ${node}, isolated from that site's LAN`,
      };
    if (kind === "unreachable")
      return `!! ${guest.title}: ${key} has no network on ${node}, because ${why}. Fix: ${fix}`;
    if (kind === "mapped")
      return about(
        guest,
        (who) => `!! ${who}: ${key} is plugged into ${bridge} of ${node}, where its address may not work`,
      );
    return kind === "home" && isRewired
      ? about(guest, (who) => `${who}: ${key} is on its home LAN, through ${bridge} of ${node}`)
      : [];
  });
}

/** What a plan says about cards of the kind "disabled". */
export const NOT_ENABLED =
  "Guests keep their network settings, which may not work at another site: there they are plugged into that site's LAN. " +
  "To let them keep their addresses instead: tailmox network enable";

/**
 * What a failover's plan says about these cards. `network enable` needs quorum, which may come only with the failover. The
 * policy comes first, because a new approver may not apply to a route that is already advertised.
 */
export function adviceWithoutNetwork(cards: readonly CardReach[]): string[] {
  const disabled = cards.filter(({ kind }) => kind === "disabled");
  const addresses = disabled.flatMap(({ why, address }) => (why && address) || []);
  if (addresses.length === 0) return disabled.length > 0 ? [NOT_ENABLED] : [];
  return [
    "To make the guests with a static address reachable after the failover, add the rules that the first command shows to the tailnet policy, and then run the second:",
    `  tailmox tailnet policy print --guest-subnet ${addresses.join(" ")}`,
    "  tailmox network enable",
  ];
}
