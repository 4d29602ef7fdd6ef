/** Decides whether a node will reach the cluster again after a reboot (docs/facts/proxmox.md#reboots). */

import { UserError } from "../errors.ts";
import { lastLines } from "../format.ts";
import { needsTailnetForQuorum } from "../health/index.ts";
import type { Reader } from "../host/host.ts";
import { pingedNeighbours, readNetwork } from "../host/network.ts";
import { CONTROL_ADDRESSES, TRY_CONNECT } from "../host/programs.ts";
import { isSameLan } from "../host/same-lan.ts";
import {
  looksLikeRouter,
  type NeededGuest,
  neededGuests,
  parseControlAddresses,
  selfHosted,
} from "../pve/guests/boot-needs.ts";
import { isSet, macsOf } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import type { InspectedCluster } from "../pve/node-facts.ts";
import { inspectedSiteOf } from "../pve/sites/inspected.ts";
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
      "(System, Network) while you can reach the console. Then run tailmox upgrade again",
  });
}

/** Those of the running guests that this node needs to reach the cluster, or that another node uses as its gateway. */
export async function findNeededGuests(
  host: Reader,
  facts: InspectedCluster,
  running: readonly GuestSetup[],
): Promise<NeededGuest[]> {
  if (running.length === 0 || !needsTailnet(facts, host.name)) return [];
  const [network, resolved, tailnet] = await Promise.all([
    readNetwork(host),
    host.run(CONTROL_ADDRESSES, { timeoutMs: 30_000 }),
    readTailnet(host),
  ]);
  const controlAddresses = parseControlAddresses(resolved.stdout);
  const guests = new Map(
    running.map(({ id, settings }) => [id, [...settings].map((entry) => entry.join(": ")).join("\n")]),
  );
  const own = neededGuests({
    ...network,
    neighbours: await pingedNeighbours(host, network, controlAddresses),
    controlUrl: tailnet.kind === "answers" ? selfHosted(tailnet.prefs.loginServer) : "",
    controlAddresses,
    guests,
  });
  const routers = running.flatMap(({ id, title, name, settings }) => {
    if (own.some((guest) => guest.id === id && guest.isRouter)) return [];
    const macs = new Map(macsOf(id, { name, settings }));
    const user = facts.members.find(({ uplink }) => macs.has(uplink.router?.toLowerCase() ?? ""));
    if (user) return [{ id, reason: `guest ${id} is the gateway of ${user.name}`, isRouter: true }];
    return looksLikeRouter({ name, settings })
      ? [{ id, reason: `${title} looks like a router with its own network card`, isRouter: true }]
      : [];
  });
  return [...routers, ...own.filter(({ id }) => !routers.some((router) => router.id === id))];
}

/**
 * The risk of rebooting a node while these guests are on it. tailmox cannot stop or start them without cutting its own
 * connection, so it throws E_UPGRADE_REFUSED unless the node's own shutdown and boot take care of them.
 */
export function routerRisk(
  node: string,
  needed: readonly NeededGuest[],
  running: readonly GuestSetup[],
): UserError | undefined {
  if (needed.length === 0) return undefined;
  const what = `${node} may not come back from a reboot: ${needed.map(({ reason }) => reason).join("; ")}`;
  const move = `if another node is on the same LAN: tailmox upgrade --move ${needed.map(({ id }) => id).join(" ")}`;
  const unfit = running.find(
    (guest) =>
      needed.some(({ id }) => id === guest.id) && (guest.ha !== undefined || !isSet(guest, "onboot")),
  );
  if (unfit) {
    throw new UserError("E_UPGRADE_REFUSED", what, {
      likely: `${unfit.title} ${unfit.ha === undefined ? "does not start at boot" : "is managed by HA"}, and tailmox cannot stop or start it without losing its connection`,
      fix: `${move}. Otherwise see tailmox help upgrade`,
    });
  }
  return new UserError("E_RISK", what, {
    likely: "guests start only with quorum, and without this guest the node may not reach the cluster",
    fix: `${move}. If someone can reach the console of ${node}, accept this risk: --accept-risk router-guest`,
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
  const [name, port] = [
    url.hostname.replace(/^\[|\]$/g, ""),
    url.port || (url.protocol === "http:" ? "80" : "443"),
  ];
  const { exitCode, stderr } = await host.run([...TRY_CONNECT, name, port], { timeoutMs: 40_000 });
  return exitCode === 0 ? undefined : `a new connection to ${url.host} failed: ${lastLines(stderr, 1)}`;
}

function needsTailnet(facts: InspectedCluster, node: string): boolean {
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
