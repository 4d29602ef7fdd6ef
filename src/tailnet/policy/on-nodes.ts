/**
 * Checks the policy for the guest network without credentials. A node never sees the policy, but only the rules for
 * packets to its own addresses and routes (docs/dev/facts/guest-network.md#policy-and-routes).
 */

import { isIPv4 } from "node:net";
import { z } from "zod";
import type { Reader } from "../../host/host.ts";
import { parseJson } from "../../host/json.ts";
import { compareAddresses, contains } from "../../ip.ts";
import { parseStatus } from "../cli/tailnet.ts";
import { TUNNEL_PORT } from "./needs.ts";
import { formatRoutes, routesInto } from "./subnet-routers.ts";

interface PolicyNode {
  readonly name: string;
  /** Its tailnet address. */
  readonly address: string;
  readonly reader: Pick<Reader, "run">;
}

interface GuestPolicyCheck {
  /** The directions in which the policy drops the tunnel's packets. */
  readonly blocked: readonly { readonly from: string; readonly to: string }[];
  /** Sentences for the plan about what is in order, and what a node cannot know. */
  readonly lines: readonly string[];
  /** Sentences about what is wrong or could not be checked. */
  readonly warnings: readonly string[];
}

/** Asks each node's tailscaled, and changes nothing. A node that does not answer causes a warning. */
export async function checkGuestPolicy(
  nodes: readonly PolicyNode[],
  subnets: readonly string[],
): Promise<GuestPolicyCheck> {
  const views = await Promise.all(nodes.map(readView));
  const blocked = views.flatMap(({ node: to, rules }) =>
    nodes
      .filter(
        (from) =>
          from !== to &&
          rules &&
          !rules.some((rule) => admits(rule, from.address, to.address, UDP, TUNNEL_PORT)),
      )
      .map((from) => ({ from: from.name, to: to.name })),
  );
  const unread = views.flatMap(({ node, rules }) => (rules ? [] : node.name));
  const tags = views.flatMap(({ status }) => status?.self.tags ?? []);
  const routes = views
    .flatMap(({ status }) => (status ? [status.self, ...status.peers] : []))
    .flatMap((one) =>
      one.routes.map((route) => ({ device: one.name, tags: one.tags, route, isApproved: true })),
    );
  const served = subnets.flatMap((subnet) => routesInto(subnet, routes, tags));
  const port = `UDP ${TUNNEL_PORT}`;
  const ways = blocked.slice(0, 4).map(({ from, to }) => `from ${from} to ${to}`);
  const lines = [
    blocked.length + unread.length === 0 && `The tailnet policy allows ${port} between the nodes.`,
    "A node cannot see whether the policy approves the guests' routes, or who may reach them. To check that, run tailmox tailnet policy check --remote.",
  ];
  const warnings = [
    blocked.length > 0 &&
      `The tailnet policy blocks ${port} ${ways.join(", ")}${blocked.length > ways.length ? " and elsewhere" : ""}, so an offsite guest would be cut off from its home LAN. Afterwards, run tailmox tailnet policy apply.`,
    unread.length > 0 &&
      `The packet filter of ${unread.join(", ")} could not be read, so it is not known whether ${port} is allowed.`,
    served.length > 0 && `A policy rule for the guests' subnet also opens ${formatRoutes(served)}.`,
  ];
  const given = (all: readonly (string | false)[]) => all.filter((one) => one !== false);
  return { blocked, lines: given(lines), warnings: given(warnings) };
}

/** Whether a device's packet filter is known to keep one of these addresses from a TCP port. */
export async function blocksTcp(to: PolicyNode, sources: readonly string[], port: number): Promise<boolean> {
  const admitted = await admittedOnTcp(to, sources, port);
  return admitted !== undefined && admitted.length < sources.length;
}

/** Those of these addresses that a device's packet filter admits to a TCP port, or undefined if it cannot be read. */
export async function admittedOnTcp(
  to: PolicyNode,
  sources: readonly string[],
  port: number,
): Promise<string[] | undefined> {
  const { rules } = await readView(to);
  return rules && sources.filter((from) => rules.some((rule) => admits(rule, from, to.address, TCP, port)));
}

async function readView(node: PolicyNode) {
  const [netmap, status] = await Promise.all([
    node.reader.run(["tailscale", "debug", "netmap"], { timeoutMs: 15_000 }),
    node.reader.run(["tailscale", "status", "--json"], { timeoutMs: 15_000 }),
  ]);
  const parsed = netmapJson.safeParse(parseJson(netmap.stdout)).data;
  return { node, rules: parsed && (parsed.PacketFilterRules ?? []), status: parseStatus(status.stdout) };
}

const ruleJson = z.object({
  SrcIPs: z.array(z.string()).nullish(),
  DstPorts: z
    .array(z.object({ IP: z.string(), Ports: z.object({ First: z.number(), Last: z.number() }) }))
    .nullish(),
  IPProto: z.array(z.number()).nullish(),
});

/** The field is null if nothing is allowed. If it is absent, the format has changed. */
const netmapJson = z.object({ PacketFilterRules: z.array(ruleJson).nullable() });

const TCP = 6;
const UDP = 17;

/** A rule without protocols covers TCP, UDP and ICMP. */
function admits(
  { SrcIPs, DstPorts, IPProto }: z.output<typeof ruleJson>,
  from: string,
  to: string,
  protocol: number,
  port: number,
): boolean {
  return (
    (!IPProto?.length || IPProto.includes(protocol)) &&
    (SrcIPs ?? []).some((set) => isInSet(set, from)) &&
    (DstPorts ?? []).some(({ IP, Ports }) => isInSet(IP, to) && Ports.First <= port && port <= Ports.Last)
  );
}

/** A set is "*", an address, a network, or a range such as "100.64.0.1-100.64.0.3". */
function isInSet(set: string, address: string): boolean {
  const [low = "", high = ""] = set.split("-");
  if (isIPv4(low) && isIPv4(high))
    return compareAddresses(low, address) <= 0 && compareAddresses(address, high) <= 0;
  return set === "*" || contains(set, address);
}
