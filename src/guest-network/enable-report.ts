/** The paragraphs below the plan of `tailmox network enable`. */

import { OPEN_TUNNEL } from "../cluster/guest-network/services.ts";
import { whyRouter, whyUnreachable } from "../cluster/guests/reach.ts";
import { formatGuests } from "../format.ts";
import { type Detail, detail } from "../host/plan.ts";
import { SPLIT_TRUNKS } from "../placement/checks/site-bound.ts";
import {
  type Card,
  gatewayNodeOf,
  type Lan,
  type NetworkTable,
  refusalCode,
  TUNNEL_PORT,
} from "../state/records/network.ts";
import type { EnableFacts } from "./enable-facts.ts";
import { describeStaying } from "./enable-late.ts";
import type { Discovery } from "./lans.ts";

/** Such as "192.168.20.0/24 (VLAN 20)". */
export function lanTitle({ subnet, vlan }: Pick<Lan, "subnet" | "vlan">): string {
  return vlan === undefined ? subnet : `${subnet} (VLAN ${vlan})`;
}

export function describeLans({ lans, cards }: NetworkTable): string[] {
  const lines = lans.map((lan) => {
    const nodes = Object.keys(lan.bridges).join(", ") || "no node";
    const kept = guestsOf(cards.filter((card) => card.lan === lan.id && card.address && !card.refusal));
    const router = gatewayNodeOf(lan);
    return `  ${lanTitle(lan)} on ${nodes}, gateway ${lan.gateway}${router ? ` (${router} itself)` : ""}${kept && `: ${kept}`}`;
  });
  return ["LANs, and the guests that will keep their address:", ...lines];
}

export function subnetsWithGuests({ lans, cards }: NetworkTable): string[] {
  return [
    ...new Set(lans.filter(({ id }) => cards.some(({ lan }) => lan === id)).map(({ subnet }) => subnet)),
  ];
}

export function describeReach({ lans }: NetworkTable): Detail {
  const subnets = [...new Set(lans.map(({ subnet }) => subnet))].join(", ");
  return detail(
    `While a guest is offsite, its address is advertised on the tailnet. Every device that the tailnet policy allows to reach that address can then connect to the guest, which sees it as its own gateway. No other address of ${subnets} is advertised.`,
    "An offsite guest's address is advertised on the tailnet, so every device that the policy allows can connect to the guest.",
  );
}

export function warningsOf({
  status,
  nodes,
  table,
  discovery,
  absent,
  impact,
  policy,
}: EnableFacts): string[] {
  const { cards } = table;
  const usable = cards.filter(({ refusal }) => refusal === undefined);
  const unknown = guestsOf(usable.filter(({ address, mappedOn }) => address === undefined && !mappedOn));
  const servers = guestsOf(usable.filter(({ isDhcpServer }) => isDhcpServer));
  const several = guestsOf(usable.filter(({ hasMoreAddresses }) => hasMoreAddresses));
  const filtering = nodes.flatMap(({ name, blocksTunnel }) => (blocksTunnel ? name : [])).join(", ");
  const offline = status.members.filter(({ name, online }) => !online && !Object.hasOwn(table.nodes, name));
  return [
    ...cards.flatMap((card) => describeRefused(table, card)),
    ...discovery.skipped.map(describeSkipped),
    ...impact,
    ...describeStaying(table, absent),
    unknown &&
      `No address is known yet for ${unknown}. It is learned while a guest runs, or you can give it: tailmox network set VMID --address ADDRESS`,
    several && `Only one address of each network card is kept, and more were seen for ${several}.`,
    servers &&
      `The home LAN gets no DHCP service from ${servers} while offsite, because broadcasts stay at their site.`,
    ...offline.map(({ name }) => `${name} is offline. It adds itself when it is back.`),
    filtering &&
      `The Proxmox firewall of ${filtering} drops UDP ${TUNNEL_PORT}, so an offsite guest would be cut off from its home LAN.\nFix: ${OPEN_TUNNEL}`,
    ...policy.warnings,
  ].filter((warning) => warning !== "");
}

function describeRefused({ lans }: NetworkTable, card: Card): string[] {
  const { guest, key, mac, refusal } = card;
  if (refusal === undefined) return [];
  const what = `Guest ${guest} cannot keep the address of ${key}: ${refusal}.`;
  if (whyRouter(lans, mac, card)) return [what];
  if (refusalCode(card) === "trunks") return [`${what} Fix: ${SPLIT_TRUNKS}`];
  return [`${what} The card has no network at another site. Fix: ${whyUnreachable(guest, key, card)?.fix}`];
}

export function describeSkipped({ node, name, guests, why, fix }: Discovery["skipped"][number]): string {
  const affected = guests.length === 0 ? "" : `, and with it ${formatGuests(guests)}`;
  return `${name} on ${node} is left out${affected}: ${why}. Fix: ${fix}`;
}

/** Such as "guests 100, 104", or "" without cards. */
function guestsOf(cards: readonly Card[]): string {
  const ids = [...new Set(cards.map(({ guest }) => guest))].sort((a, b) => Number(a) - Number(b));
  return ids.length === 0 ? "" : formatGuests(ids);
}
