/** The list of `tailmox network` for people: a row for each network card, the LANs, and the problems. */

import { alignColumns, wrap } from "../format.ts";
import { lanTitle } from "./enable-report.ts";
import type { CardRow, NetworkList } from "./list.ts";

export function networkLines({ enabled, lans, guests, problems }: NetworkList): string[] {
  const found = problems.flatMap(({ level, what, why, fix }) => [
    "",
    ...wrap(`${what}. ${why}`, level === "advice" ? "-- " : "!! ", "   "),
    ...wrap(fix, "   Fix: ", "        "),
  ]);
  if (!enabled) return problems.length > 0 ? found.slice(1) : NOT_ENABLED;
  const sites = lans.flatMap(({ subnet, vlan, gateway, nodes }) => {
    const title = lanTitle({ subnet, vlan: vlan ?? undefined });
    return wrap(`${title} on ${nodes.join(", ") || "no node"}, gateway ${gateway}`, "  ", "    ");
  });
  return [...cardLines(guests), "", "LANs:", ...sites, ...found];
}

const NOT_ENABLED = [
  "The guest network is not enabled, so a guest's address may not work at another",
  "site. To let guests keep their addresses: tailmox network enable",
];

function cardLines(rows: readonly CardRow[]): string[] {
  if (rows.length === 0) return ["No guest has a network card."];
  const [head = "", ...lines] = alignColumns([
    ["guest", "address", "home", "runs on", "reachable from"],
    ...rows.map((row) => cellsOf(row, rows.filter(({ guest }) => guest === row.guest).length > 1)),
  ]);
  return [
    head,
    ...rows.flatMap(({ note }, index) => [lines[index] ?? "", ...(note ? wrap(note, "    ", "    ") : [])]),
  ];
}

function cellsOf(row: CardRow, hasSeveral: boolean): string[] {
  const { guest, name, card, address, lan, home, node } = row;
  const suffix = hasSeveral ? ` ${card}` : "";
  const [first = "-", ...more] = home;
  return [
    `${`${guest} ${name ?? ""}`.slice(0, 20 - suffix.length).trimEnd()}${suffix}`,
    address ?? (lan === null ? "-" : "unknown"),
    more.length > 0 ? `${first} +${more.length}` : first,
    node,
    reachText(row),
  ];
}

function reachText({ running, lan, offsite, address, reachableFrom }: CardRow): string {
  if (running === false) return "stopped";
  if (running === null || lan === null) return "unknown";
  // A route may work although no other node is left to confirm it.
  return reachableFrom.join(", ") || (offsite && address !== null ? "unconfirmed" : "NOWHERE");
}
