import { coveredLanFix, coveredLans, type Routing, readRouting } from "../../cluster/access/subnet-routes.ts";
import type { Finding, Obstacle } from "../../cluster/peers.ts";
import { advised } from "../../host/advised.ts";
import { CHECK_TIME_SERVICE, type ClockSkew } from "../../host/clock-skew.ts";
import type { Reader, TcpAnswer } from "../../host/host.ts";
import { type Lan, readLans } from "../../host/network.ts";
import { type Echoes, type PacketSizes, rttFigures } from "../../host/ping.ts";
import type { Path, Prefs, TailnetStatus } from "../../tailnet/cli/tailnet.ts";

/** This many pings give a median and a first estimate of loss. `tailmox latency` can send more. */
export const ECHOES = 20;

/** If a quarter of so few pings are lost, the real loss is above 8 %, and corosync would keep losing its token. */
const MOST_LOST = 0.25;

/**
 * Reports that no ping or too few were answered. At 8 % loss, only 2 tests in 100 lose 5 or more of 20 pings
 * (docs/dev/facts/corosync.md#simulation).
 */
export function icmpObstacles({ sent, rttMs, refusal }: Echoes): Obstacle[] {
  const common = { check: "icmp", code: "E_PEER_UNREACHABLE" } as const;
  const lost = sent - rttMs.length;
  if (rttMs.length === 0) {
    return refusal === undefined
      ? [
          {
            ...common,
            what: `ping: no reply to any of ${sent} packets`,
            likely: "the tailnet policy or a firewall drops ICMP",
            fix: findDrop(),
          },
        ]
      : [
          {
            ...common,
            what: `ping: refused (${refusal})`,
            likely: "a firewall on one of the two hosts rejects pings",
            fix: `check the firewall on both hosts: nft list ruleset. ${openFirewall()}`,
          },
        ];
  }
  if (lost / sent < MOST_LOST) return [];
  return [
    {
      ...common,
      check: "loss",
      what: `${lost} of ${sent} pings were lost`,
      likely: "the internet connection of one of the two hosts is saturated or faulty",
      fix: "measure the packet loss of each link: tailmox latency --duration 60s",
    },
  ];
}

/** Even a geostationary satellite is faster, so packets that take this long have waited in a queue. */
const SATURATED_MS = 1_000;

export const PAUSE_TRANSFERS =
  "pause large uploads and downloads at both sites, or turn on the router's queue management (SQM or QoS)";

/** On a saturated link the other tests run out of time, so their failures say nothing about firewalls or the MTU. */
export function saturation({ rttMs }: Echoes): Obstacle | undefined {
  const median = rttFigures(rttMs)?.median ?? 0;
  if (median <= SATURATED_MS) return undefined;
  return {
    check: "delay",
    code: "E_PEER_UNREACHABLE",
    what: `replies take ${(median / 1000).toFixed(1)} s, which is too long to test the ports`,
    likely: "the internet connection of one of the two hosts is saturated, and its router queues the packets",
    fix: `${PAUSE_TRANSFERS}; then try again`,
  };
}

/** That firewall drops pings even from the set "management" (docs/dev/facts/proxmox.md#the-nftables-firewall). */
const openFirewall = () =>
  `If that host uses the Proxmox firewall, run ${advised("up")} there, which adds the missing rules`;
const findDrop = () => `run tailmox tailnet policy check --remote. ${openFirewall()}`;

/** Warns if a few pings were lost. The sample is too small to say how serious that is. */
export function icmpWarnings({ sent, rttMs }: Echoes): Finding[] {
  const lost = sent - rttMs.length;
  if (lost === 0 || lost / sent >= MOST_LOST) return [];
  return [
    {
      check: "loss",
      what: `${lost} of ${sent} pings ${lost === 1 ? "was" : "were"} lost`,
      likely: `chance or a lossy link; ${sent} pings are too few to tell which`,
      fix: "run tailmox latency --duration 60s, then tailmox forecast",
    },
  ];
}

/** Hosts cannot form a cluster without these ports (docs/dev/facts/proxmox.md#ports-and-services). */
export const NEEDED_PORTS = [22, 8006] as const;
/** `tailscale serve` offers the web interface on this port. A cluster does not depend on it. */
export const WEB_PORT = 443;

/** Linux sends each host one ICMP rejection per second, and the pings have used them up. */
export const REJECTS = "the firewall that rejects the pings blocks this as well";

const SERVICES = { 22: "sshd", 8006: "pveproxy" } as const;
const UNITS = { 22: "ssh", 8006: "pveproxy" } as const;

/** Reports each required port that is not open. A refusal and a timeout have different causes and fixes. */
export function tcpObstacles(ports: ReadonlyMap<number, TcpAnswer>, pingsRefused: boolean): Obstacle[] {
  return NEEDED_PORTS.flatMap((port) => {
    const answer = ports.get(port);
    const common = { check: `tcp ${port}`, code: "E_PEER_UNREACHABLE" } as const;
    switch (answer?.kind) {
      case "open":
        return [];
      case "refused":
        return {
          ...common,
          what: `TCP ${port}: connection refused`,
          likely: `${SERVICES[port]} is not running on that host, or its firewall rejects the connection`,
          fix: `on that host: systemctl status ${UNITS[port]}; nft list ruleset`,
        };
      case "silent":
        return {
          ...common,
          what: `TCP ${port}: no response within ${answer.afterMs / 1000} s`,
          likely: pingsRefused ? REJECTS : "the packets are dropped, usually by the tailnet policy",
          fix: pingsRefused ? "check the firewall on both hosts: nft list ruleset" : findDrop(),
        };
      default:
        return {
          ...common,
          what: `TCP ${port}: ${answer?.reason ?? "not tested"}`,
          likely: "a firewall on one of the two hosts rejects the connection",
          fix: "check the firewall on both hosts: nft list ruleset",
        };
    }
  });
}

/**
 * The packet sizes to test: Tailscale's MTU, the knet_mtu for paths that drop that size, and the size with which knet
 * starts (docs/dev/facts/corosync.md#mtu).
 */
export const LADDER = [1280, 1200, 576] as const;
const [WHOLE, ENOUGH] = LADDER;

const LIKELY = "a network between the hosts has an MTU below 1360, and its router does not report it";

/**
 * If tokens get through but the data of /etc/pve does not, the cluster is quorate and hangs
 * (docs/dev/facts/corosync.md#mtu). A join also needs SSH, which hangs if packets of the tunnel's full size vanish.
 */
export function mtuObstacles(
  { largest, ownMtu }: PacketSizes,
  pingsPass: boolean,
  isNode = false,
): Obstacle[] {
  const needed = isNode || ownMtu !== undefined ? ENOUGH : WHOLE;
  if (!pingsPass || (largest !== undefined && largest >= needed)) return [];
  const own = ownMtu !== undefined && ownMtu < ENOUGH;
  return [
    {
      check: "mtu",
      code: "E_MTU",
      what: own
        ? `packets of ${ENOUGH} bytes cannot leave this host: tailscale0 has an MTU of ${ownMtu}`
        : `packets of ${needed} bytes ${largest === undefined ? "and smaller are" : "are"} dropped between the hosts`,
      likely: own ? "TS_DEBUG_MTU is set in /etc/default/tailscaled" : LIKELY,
      fix: own
        ? "remove that setting on this host, then run systemctl restart tailscaled"
        : "raise the MTU of the path between the two hosts to at least 1360; see tailmox help ports",
    },
  ];
}

export function mtuWarnings({ largest, ownMtu }: PacketSizes): Finding[] {
  if (largest === undefined || largest < ENOUGH || largest >= WHOLE) return [];
  const why =
    ownMtu === undefined ? "are dropped between the hosts" : `cannot leave this host (MTU ${ownMtu})`;
  return [
    {
      check: "mtu",
      what: `packets of ${WHOLE} bytes ${why}; packets of ${largest} bytes get through`,
      likely: ownMtu === undefined ? LIKELY : "TS_DEBUG_MTU is set in /etc/default/tailscaled",
      fix: `run tailmox tune on any cluster node; it sets knet_mtu to ${ENOUGH}`,
    },
  ];
}

/**
 * A synchronised clock is accurate to well under a second, so this skew means that one is not synchronised. Proxmox
 * refuses logins from another node at a skew of five minutes, and judges HA's locks by file times.
 */
const MOST_SKEW_MS = 5_000;

/** Warns only about a difference that is larger than the error of its measurement. */
export function clockWarnings(skew: ClockSkew | undefined): Finding[] {
  if (!skew || Math.abs(skew.aheadMs) - skew.accuracyMs <= MOST_SKEW_MS) return [];
  const seconds = (ms: number) => `${(Math.abs(ms) / 1000).toFixed(0)} s`;
  return [
    {
      check: "clock",
      what: `its clock is ${seconds(skew.aheadMs)} ${skew.aheadMs > 0 ? "ahead of" : "behind"} this host's`,
      likely:
        "one of the two clocks is not synchronized; if it drifts further, logins between the nodes will fail",
      fix: `run timedatectl on both hosts; on the one that is not synchronized, ${CHECK_TIME_SERVICE}`,
    },
  ];
}

/** Proxmox supports nodes with different major versions only during an upgrade. */
export function versionWarnings(own: string, peer: string | undefined): Finding[] {
  if (peer === undefined || major(own) === major(peer)) return [];
  return [
    {
      check: "version",
      what: `it runs Proxmox VE ${peer}, but this host runs ${own}`,
      likely: "one host has not been upgraded; Proxmox supports mixed major versions only during an upgrade",
      fix: "upgrade the host with the older version when you can",
    },
  ];
}

function major(version: string): string {
  return version.split(".")[0] ?? "";
}

/** A relayed path works, and the forecast says whether it is good enough (docs/dev/facts/tailscale.md#paths). */
export function pathWarnings(name: string, path: Path): Finding[] {
  if (path.kind !== "DERP") return [];
  const region = path.region === "" ? "" : ` (${path.region})`;
  return [
    {
      check: "path",
      what: `reachable only through a DERP relay${region}, which is slower`,
      likely: "the routers at both sites block direct UDP connections",
      fix: `open UDP 41641 on the router of ${name} or of this host; see tailmox help ports`,
    },
  ];
}

/**
 * First contact uses a relay, so up to this many Tailscale pings wait for a direct path
 * (docs/dev/facts/tailscale.md#paths).
 */
export const WAKING_PINGS = 3;

/** The control server lists the peer as offline, and it does not answer a ping either. */
export function offline(): Obstacle {
  return {
    code: "E_PEER_UNREACHABLE",
    check: "online",
    what: "offline",
    likely: "the host is powered off, or tailscaled is not running on it",
    fix: "power on that host, then check on it: systemctl status tailscaled",
  };
}

/** If the two daemons cannot reach each other, nothing else can. */
export function noPong(name: string): Obstacle {
  return {
    code: "E_PEER_UNREACHABLE",
    check: "online",
    what: `no reply to ${WAKING_PINGS} Tailscale pings`,
    likely: "the host has just gone offline, or a saturated connection delays its replies by more than 2 s",
    fix: `on this host: tailscale ping ${name}; on ${name}: tailscale netcheck`,
  };
}

/** A host with its tailnet name and, if known, its node name. */
export interface Named {
  readonly name: string;
  readonly address: string;
  readonly node: string | undefined;
}

/**
 * Reports other hosts with the same node name or address, which is typical of clones. Names are compared without regard
 * to case, because /etc/hosts does not distinguish PVE1 from pve1.
 */
export function nameObstacles(one: Named, others: readonly Named[]): Obstacle[] {
  const common = { check: "name", code: "E_SAME_NAME" } as const;
  return others.flatMap((other): Obstacle[] => {
    if (other.address === one.address) {
      return [
        {
          ...common,
          what: `it has the same address as ${other.name}, ${one.address}`,
          likely: "one host was cloned from the other, including /var/lib/tailscale",
          fix: `on the clone: tailscale logout, then ${advised("up")}`,
        },
      ];
    }
    if (one.node === undefined || one.node.toLowerCase() !== other.node?.toLowerCase()) return [];
    return [
      {
        ...common,
        what: `it has the same node name as ${other.name} (${other.address}): ${one.node}`,
        likely: "one host was cloned from the other, or both have the installer's default name",
        fix: "run tailmox setup on each host; it offers to rename the one that joins",
      },
    ];
  });
}

/**
 * Warns about accepted subnet routes that overlap this host's own networks. Tailscale's routing table takes priority
 * over the main one, so packets for the LAN would go into the tunnel (docs/dev/facts/tailscale.md#settings-that-hurt).
 */
export function routeWarnings(
  { acceptRoutes }: Pick<Prefs, "acceptRoutes">,
  { peers }: Pick<TailnetStatus, "peers">,
  lans: readonly Lan[],
  routing?: Routing,
): Finding[] {
  if (!acceptRoutes) return [];
  return lans.flatMap(({ network, device }) =>
    coveredLans(peers, [network], routing).map((covered) => ({
      check: "routes",
      what: `traffic for the local network ${network} (${device}) is routed to ${covered.peer.name}, which advertises ${covered.route}`,
      likely: "accept-routes is on, and both networks use the same addresses",
      fix: coveredLanFix("this host", [covered], peers, routing),
    })),
  );
}

/** Problems with this host's own routes concern no particular peer, and are only warnings. */
export async function readRouteWarnings(
  host: Reader,
  { status, prefs }: { status: TailnetStatus; prefs: Prefs },
): Promise<Finding[]> {
  const routing = prefs.acceptRoutes ? await readRouting(host) : undefined;
  return routeWarnings(prefs, status, await readLans(host), routing);
}
