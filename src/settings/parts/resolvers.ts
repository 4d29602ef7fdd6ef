/**
 * Finds a node that still asks the DNS server of a LAN that it has left. tailscaled finds its control server without
 * DNS, so the cluster works, but no alert leaves that node.
 */

import type { Host } from "../../host/host.ts";
import type { HomeLan } from "../../host/lan-fallback-file.ts";
import { parseResolvers, readLans, resolveName } from "../../host/network.ts";
import { contains, inTailnetRange, isPrivate } from "../../ip.ts";
import type { Problem } from "../../state/problem.ts";

/** Every node gets its Tailscale packages from there. */
const NEEDED_NAME = "pkgs.tailscale.com";

/** Nothing is sent unless every DNS server has a private address outside the node's own subnets. */
export async function resolverProblems(
  here: Host,
  node: string,
  lan: HomeLan | undefined,
): Promise<Problem[]> {
  const servers = parseResolvers((await here.text("/etc/resolv.conf")) ?? "");
  const areOutside = (networks: readonly string[]) =>
    servers.every(
      (one) => isPrivate(one) && !inTailnetRange(one) && !networks.some((net) => contains(net, one)),
    );
  if (!lan || servers.length === 0 || !areOutside([lan.network, "127.0.0.0/8"])) return [];
  if (!areOutside((await readLans(here)).map(({ network }) => network))) return [];
  const answers = await Promise.all(servers.map((server) => here.tryTcp(server, 53, 1_000)));
  if (answers.some(({ kind }) => kind === "open")) return [];
  // A firewall between VLANs may let only UDP through.
  if ((await resolveName(here, NEEDED_NAME)).length > 0) return [];
  return [
    {
      id: "dns-unreachable",
      level: "danger",
      members: [node],
      what: `${node} cannot resolve names: its DNS server ${servers.join(", ")} is outside its LAN ${lan.network}, and does not respond`,
      why: "No alert and no heartbeat leaves that node, and it gets no updates.",
      fix: `enter the DNS server of its present LAN, usually the router, under ${node} > System > DNS`,
    },
  ];
}
