/** Decides whether a node will reach the cluster again after a reboot (docs/dev/facts/proxmox.md#reboots). */

import type { InspectedCluster } from "../cluster/inspection/inspected.ts";
import { inspectedSiteOf } from "../cluster/inspection/sites.ts";
import { UserError } from "../errors.ts";
import { lastLines } from "../format.ts";
import { needsTailnetForQuorum } from "../health/index.ts";
import { advised } from "../host/advised.ts";
import type { Reader } from "../host/host.ts";
import { TRY_CONNECT } from "../host/programs.ts";
import { isSameLan } from "../host/same-lan.ts";
import { endpointOf } from "../ip.ts";
import { readTailnet } from "../tailnet/cli/tailnet.ts";

const INTERFACES = "/etc/network/interfaces";

/** Throws E_UPGRADE_REFUSED if the next boot would apply a network configuration that nobody has tried. */
export async function assertNoPendingNetwork(host: Reader): Promise<void> {
  const [live, pending] = await Promise.all([host.text(INTERFACES), host.text(`${INTERFACES}.new`)]);
  if (pending === undefined || pending === live) return;
  throw new UserError("E_UPGRADE_REFUSED", `${host.name} has network changes that are not applied yet`, {
    likely: `a reboot would apply ${INTERFACES}.new, and a mistake in it would lock you out`,
    fix:
      `on ${host.name}, set them aside: mv ${INTERFACES}.new /root/; or apply them in the web interface ` +
      `(System, Network) while you can reach the console. Then run ${advised("upgrade")} again`,
  });
}

/** The risk of restarting tailscaled on a node that cannot reach the control server right now. */
export async function controlServerRisk(
  host: Reader,
  facts: InspectedCluster,
): Promise<UserError | undefined> {
  const likely = needsTailnet(facts, host.name) ? await whyNoControlServer(host) : undefined;
  if (likely === undefined) return undefined;
  const what = `${host.name} cannot reach Tailscale's control server, which it needs to rejoin the tailnet`;
  return new UserError("E_RISK", what, {
    likely,
    fix: "wait until it is reachable (tailscale status), or accept this risk: --accept-risk no-control-server",
  });
}

async function whyNoControlServer(host: Reader): Promise<string | undefined> {
  const tailnet = await readTailnet(host);
  if (tailnet.kind !== "answers") return "tailscaled does not respond";
  if (!tailnet.status.self.online) return "tailscaled is not connected to it";
  // tailscaled keeps an old connection for minutes after the server or DNS has gone, but a boot needs a new one.
  const url = URL.parse(tailnet.prefs.loginServer) ?? new URL("https://controlplane.tailscale.com");
  const [name, port] = endpointOf(url);
  const { exitCode, stderr } = await host.run([...TRY_CONNECT, name, String(port)], { timeoutMs: 40_000 });
  return exitCode === 0 ? undefined : `a new connection to ${url.host} failed: ${lastLines(stderr, 1)}`;
}

export function needsTailnet(facts: InspectedCluster, node: string): boolean {
  return facts.members.some((member) => member.name === node && needsTailnetForQuorum(facts, member));
}

/** The other nodes behind the same router. Only there can a router or a DNS server go on serving its site. */
export function nodesOnSameLan(facts: InspectedCluster, node: string): string[] {
  const all = facts.members.map(({ name, uplink, lanFallback }) => ({
    name,
    router: uplink.router,
    network: lanFallback?.lan?.network,
    site: inspectedSiteOf(facts, name),
  }));
  const own = all.find(({ name }) => name === node);
  return all.filter((other) => own && other !== own && isSameLan(own, other)).map(({ name }) => name);
}
