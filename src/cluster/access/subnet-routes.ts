/**
 * With accept-routes, a subnet route of the tailnet takes precedence over a host's own LAN
 * (docs/dev/facts/tailscale.md#settings-that-hurt). This finds such routes, and a way out that keeps the other routes.
 */

import { z } from "zod";
import { type Answer, gather, type Probe } from "../../host/gather.ts";
import type { Reader } from "../../host/host.ts";
import { parseJson } from "../../host/json.ts";
import { unix } from "../../host/unix-text.ts";
import { contains, parsePrefix } from "../../ip.ts";
import { LOCAL_CONF } from "../../pve/corosync/files.ts";
import { type RemoteServer, remoteServersIn } from "../../pve/remote-servers.ts";
import type { TailnetStatus } from "../../tailnet/cli/tailnet.ts";
import { resolveIn } from "../hosts-file.ts";

export interface Routing {
  /** The networks for which a routing rule prefers the main table to Tailscale's. */
  readonly preferred: readonly string[];
  /** Names are resolved only through /etc/hosts, so this list never proves that a route is unused. */
  readonly servers: readonly RemoteServer[];
}

/** A route that captures traffic for one of the host's own networks. */
interface CoveredLan {
  readonly lan: string;
  readonly route: string;
  readonly peer: TailnetStatus["peers"][number];
}

export function coveredLans(
  peers: TailnetStatus["peers"],
  lans: readonly string[],
  routing: Routing | undefined,
): CoveredLan[] {
  const isPreferred = (network: string) => routing?.preferred.some((one) => contains(one, network));
  return subnetRoutes(peers).flatMap(({ peer, route }) =>
    lans
      .filter(
        (lan) => (contains(route, lan) || contains(lan, route)) && !isPreferred(lan) && !isPreferred(route),
      )
      .map((lan) => ({ lan, route, peer })),
  );
}

/** Advises turning accept-routes off only if no route leads anywhere else, because even the owner's login may use one. */
export function coveredLanFix(
  host: string,
  covered: readonly CoveredLan[],
  peers: TailnetStatus["peers"],
  routing: Routing | undefined,
): string {
  const lans = [...new Set(covered.map(({ lan }) => lan))];
  const isLocal = (network: string) => lans.some((lan) => contains(lan, network));
  const routes = [...new Set(subnetRoutes(peers).map(({ route }) => route))];
  const routed = (routing?.servers ?? []).filter(({ server }) =>
    routes.some((route) => contains(route, server)),
  );
  // Two sites may use the same addresses, and either fix sends all of them to the LAN.
  const ambiguous = routed.filter(({ server }) => isLocal(server));
  const first =
    ambiguous.length > 0
      ? `check that this LAN, and not another site with the same addresses, has ${formatServers(ambiguous)}. A server elsewhere needs its tailnet address first. Then, `
      : "";
  const off = "tailscale set --accept-routes=false";
  const others = routes.filter((route) => !isLocal(route));
  if (others.length === 0) return `${first}on ${host}: ${off}`;
  const needed = routed.filter(({ server }) => !isLocal(server));
  const rules = lans.map((lan) => `ip rule add to ${lan} priority ${RULE_PRIORITY} lookup main`);
  // ifreload runs these lines again, and a rule that exists already is an error.
  const lines = rules.map((rule) => `"post-up ${rule} || true"`);
  return (
    `${first}on ${host}: ${rules.join("; ")}. ` +
    `To keep that after a reboot, add ${lines.join(" and ")} to the LAN's interface in /etc/network/interfaces. ` +
    (needed.length > 0
      ? `Leave accept-routes on, because ${host} needs it for ${formatServers(needed)}`
      : `Or, if neither ${host} nor your own login needs the route to ${others.join(", ")}: ${off}`)
  );
}

/** It comes after the rules of the guest network, which would otherwise be bypassed, and before Tailscale's. */
const RULE_PRIORITY = 5200;
const TAILSCALE_PRIORITY = 5270;

/** A default route belongs to an exit node, and is used only if that exit node is selected. */
export function subnetRoutes(peers: TailnetStatus["peers"]): Omit<CoveredLan, "lan">[] {
  return peers.flatMap((peer) =>
    peer.routes.flatMap((route) => (parsePrefix(route)?.bits ? { peer, route } : [])),
  );
}

function formatServers(servers: readonly RemoteServer[]): string {
  return servers.map(({ what, server }) => `${what} (${server})`).join(", ");
}

/** Other options of storages and mounts may contain passwords, and the monitor passes on what it reads. */
export const ROUTING_PROBES = {
  routingRules: { argv: ["ip", "-json", "rule", "show"], seconds: 6 },
  storageHosts: {
    argv: [
      "grep",
      "-E",
      "^\\w+:|^\\s+(nodes|disable|\\w*(host|server2?|portals?|address))\\b[^@]*$",
      "/etc/pve/storage.cfg",
    ],
    seconds: 5,
  },
  mountHosts: {
    argv: ["grep", "-E", "-o", "^\\s*(//[a-zA-Z0-9.-]+|[a-zA-Z0-9.-]+:)/\\S*\\s+\\S+", "/etc/fstab"],
    seconds: 5,
  },
} as const satisfies Record<string, Probe>;

/** An inspection reads these under the same names. */
const FILE_PROBES = {
  hosts: { argv: ["cat", "--", "/etc/hosts"], seconds: 5 },
  resolver: { argv: ["cat", "--", "/etc/resolv.conf"], seconds: 5 },
  conf: { argv: ["cat", "--", LOCAL_CONF], seconds: 5 },
} as const satisfies Record<string, Probe>;

type ProbeName = keyof typeof ROUTING_PROBES | keyof typeof FILE_PROBES;

export async function readRouting(host: Reader): Promise<Routing> {
  const gathered = await gather(host, { ...ROUTING_PROBES, ...FILE_PROBES }, 10_000);
  return parseRouting(host.name, (probe) => gathered?.answers.get(probe));
}

/** If the rules are unknown, a route that overlaps the LAN is still reported. */
export function parseRouting(node: string, answer: (probe: ProbeName) => Answer | undefined): Routing {
  const text = (probe: ProbeName) => answer(probe)?.stdout ?? "";
  const files = {
    // grep has dropped the empty lines that separate the sections.
    storages: text("storageHosts").replace(unix(/^(?=\w)/gm), "\n"),
    fstab: text("mountHosts"),
    resolver: text("resolver"),
    corosync: text("conf"),
  };
  const rules = parseJson(text("routingRules"));
  return {
    preferred: (Array.isArray(rules) ? rules : []).flatMap((row) => {
      const rule = mainTableRule.safeParse(row).data;
      return !rule ? [] : rule.dst === undefined ? "0.0.0.0/0" : `${rule.dst}/${rule.dstlen}`;
    }),
    servers: remoteServersIn(files, node).map(({ what, server }) => ({
      what,
      server: resolveIn(text("hosts"), server)[0] ?? server,
    })),
  };
}

/** A rule with any other selector, such as Tailscale's own for marked packets, applies only to some of the traffic. */
const mainTableRule = z.strictObject({
  priority: z.number().lt(TAILSCALE_PRIORITY),
  src: z.literal("all"),
  dst: z.string().optional(),
  dstlen: z.number().default(32),
  table: z.enum(["main", "254"]),
  suppress_prefixlen: z.literal(0).optional(),
  protocol: z.string().optional(),
});
