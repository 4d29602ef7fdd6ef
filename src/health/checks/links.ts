import { FELT_LOSS } from "../../cluster/felt-loss.ts";
import type { InspectedCluster, InspectedNode, PingCount } from "../../cluster/inspection/inspected.ts";
import { counted } from "../../format.ts";
import { oneWayLoss, rttFigures } from "../../host/ping.ts";
import type { Link, Mesh } from "../../links/index.ts";
import {
  FOUNDERS_SETTINGS,
  GREEN_BELOW,
  perTime,
  ringOrder,
  roughChanges,
  type TotemSettings,
} from "../../links/index.ts";
import { firstLink, linkPort, parseCorosyncConf } from "../../pve/corosync/conf.ts";
import type { Check, Finding } from "../finding.ts";
import { settingsOf } from "./configuration.ts";

/** Checks the links between the nodes. */
export const linkChecks: readonly Check[] = [
  blockedUdp,
  blockedTcp,
  linkDown,
  bigPackets,
  lossy,
  restless,
  repeated,
  relayed,
];

/** Pings arrive and corosync runs on both nodes, but its link is down, so something drops its port. */
function blockedUdp(facts: InspectedCluster): Finding[] {
  const bad = pairsOf(facts).filter(
    ([from, to]) =>
      runsCorosync(from) &&
      runsCorosync(to) &&
      from.links?.get(to.id)?.connected === false &&
      arePingsFine(from, to),
  );
  const nodes = parseCorosyncConf(bad[0]?.[0].conf ?? "")?.nodes ?? [];
  return blocked(bad, `UDP ${linkPort(firstLink(nodes))}`, "corosync needs this port to form a cluster.");
}

function runsCorosync({ units }: InspectedNode): boolean {
  return units.get("corosync") === "active";
}

/** Only a silent port indicates a firewall. A refused connection means that the service is not running. */
function blockedTcp(facts: InspectedCluster): Finding[] {
  const isSilent = (port: number) =>
    pairsOf(facts).filter(
      ([from, to]) => from.ports.get(to.id)?.get(port) === "silent" && arePingsFine(from, to),
    );
  return [
    ...blocked(isSilent(22), "TCP 22", "Migration, replication and consoles need this port."),
    ...blocked(isSilent(8006), "TCP 8006", "The web interface needs this port to show the other node."),
  ];
}

function arePingsFine(from: InspectedNode, to: InspectedNode): boolean {
  const { sent, rttMs } = from.echoes.get(to.id) ?? { sent: 0, rttMs: [] };
  return rttMs.length > sent / 2;
}

/** Returns one finding for a port. It names a single node if that node is part of every blocked pair. */
function blocked(pairs: readonly Pair[], port: string, why: string): Finding[] {
  const [first] = pairs;
  if (!first) return [];
  const common = first.filter((member) => pairs.every((pair) => pair.includes(member)));
  const [one] = common;
  const others = namesIn(pairs).filter((name) => name !== one?.name);
  const isOne = common.length === 1 && one !== undefined;
  return [
    {
      id: "blocked-port",
      level: "broken",
      members: isOne ? [one.name] : namesIn(pairs),
      ...(isOne && { dependsOn: others }),
      what: `${port} is blocked between ${isOne ? `${one.name} and ${others.join(", ")}` : formatPairs(pairs)}, although pings get through`,
      why: `${why} Either a firewall on one of the nodes drops it, or the tailnet policy does not allow it.`,
      fix: "run tailmox tailnet policy check --remote, and on both nodes: nft list ruleset",
    },
  ];
}

/** Both nodes are running, but neither corosync nor pings get from one to the other. */
function linkDown(facts: InspectedCluster): Finding[] {
  return pairsOf(facts)
    .filter(
      ([from, to]) =>
        isOnline(from) &&
        isOnline(to) &&
        from.links?.get(to.id)?.connected === false &&
        !arePingsFine(from, to),
    )
    .map(([from, to]) => ({
      id: "link-down",
      level: "broken",
      members: [from.name, to.name],
      what: `the corosync link from ${from.name} to ${to.name} is down`,
      why: "A single broken link is enough to cause repeated membership changes in the whole cluster.",
      fix: `on ${from.name}: tailmox check ${to.name}`,
    }));
}

function isOnline({ quorum, id }: InspectedNode): boolean {
  return quorum?.presentIds.includes(id) ?? false;
}

/**
 * On a path that silently drops large packets, quorum and links look healthy, but /etc/pve hangs
 * (docs/dev/facts/corosync.md#mtu).
 */
function bigPackets(facts: InspectedCluster): Finding[] {
  const bad = pairsOf(facts).filter(([from, to]) => {
    const echoes = from.echoes.get(to.id);
    return echoes !== undefined && echoes.big === 0 && echoes.rttMs.length > echoes.sent / 2;
  });
  if (bad.length === 0) return [];
  return [
    {
      id: "big-packets",
      level: "broken",
      members: namesIn(bad),
      what: `packets of 1280 bytes are lost between ${formatPairs(bad)}, although small ones arrive`,
      why: "Quorum and links look healthy, but changes to /etc/pve hang.",
      fix: "set an MTU of at least 1360 along the path between these nodes; see tailmox help ports",
    },
  ];
}

/** Finds links with packet loss, and uses the forecast to say how much it matters (docs/howto/links.md). */
function lossy(facts: InspectedCluster): Finding[] {
  const online = facts.members.filter(isOnline);
  // Both ends measure the same link. The worse result counts, as on the monitoring dashboard.
  const share = ([a, b]: Pair) => Math.max(...endsOf(a, b).map(({ sent, lost }) => lost / sent));
  const bad = pairsOf({ ...facts, members: online })
    .filter(([a, b]) => a.id < b.id && lossBetween(a, b).lost >= FEWEST_LOST)
    // A link that loses most of its packets is down rather than lossy.
    .filter((pair) => share(pair) >= FELT_LOSS && share(pair) < 0.5)
    .sort((a, b) => share(b) - share(a));
  const [worst] = bad;
  if (!worst) return [];
  const settings = settingsOf(facts.members);
  const mesh = meshOf(online);
  const changes = (timers: TotemSettings | undefined) =>
    timers && mesh ? roughChanges(mesh, ringOrder(mesh), timers, FORECAST) : 0;
  const perDay = changes(settings);
  const isTolerated = perDay < 10 * GREEN_BELOW;
  const losses = bad.map((pair) => `${Math.round(100 * share(pair))} % between ${formatPairs([pair])}`);
  return [
    {
      id: "lossy",
      level: isTolerated ? "advice" : "danger",
      members: namesIn(bad),
      what: `packet loss is ${losses.join(", and ")}${isTolerated ? "" : ", which is more than the corosync timeouts tolerate"}`,
      why: isTolerated
        ? "The corosync timeouts tolerate this, so the cluster is stable. " +
          "Lost packets are sent again, which slows down changes to /etc/pve, migration and replication."
        : `With this loss, expect at least ${perTime(perDay)}. Each one blocks configuration changes for several seconds.`,
      fix: [
        ...(!isTolerated && changes(FOUNDERS_SETTINGS) < perDay / 2
          ? ["tailmox tune sets timeouts that tolerate this loss. To improve the link itself"]
          : []),
        lossAdvice(worst),
      ].join(": "),
    },
  ];
}

const FORECAST = { seed: 1, fastDataUp: true, losses: "low" } as const;

/** Of about 80 pings, fewer than this are lost by chance even on a healthy link. */
const FEWEST_LOST = 5;

function lossAdvice([a, b]: Pair): string {
  if (isByRelay(a, b) || isByRelay(b, a)) {
    return "the link uses a DERP relay, so allow incoming UDP 41641 on the router at one of the sites; see tailmox help ports";
  }
  return (
    "if backups or uploads saturate the link, tailmox bandwidth reserves capacity for the cluster. " +
    "Otherwise check for Wi-Fi or a mobile network on the path"
  );
}

/** Returns each end's count: corosync's pings if a monitor has counted them, or else the pings of this inspection. */
function endsOf(a: InspectedNode, b: InspectedNode): PingCount[] {
  return [[a, b] as const, [b, a] as const].flatMap(([from, to]) => {
    const { sent = 0, rttMs = [] } = from.echoes.get(to.id) ?? {};
    const seen = from.pings.get(to.id) ?? { sent, lost: sent - rttMs.length };
    return seen.sent > 0 ? [seen] : [];
  });
}

function lossBetween(a: InspectedNode, b: InspectedNode): { sent: number; lost: number; loss: number } {
  const ends = endsOf(a, b);
  const sent = ends.reduce((sum, end) => sum + end.sent, 0);
  const lost = ends.reduce((sum, end) => sum + end.lost, 0);
  return { sent, lost, loss: sent === 0 ? 0 : oneWayLoss(sent, lost) };
}

/** Returns undefined if the round-trip time of any pair is unknown. */
function meshOf(members: readonly InspectedNode[]): Mesh | undefined {
  const links = members.map((from) =>
    members.map((to): Link | undefined => {
      const rttMs = rttFigures(
        [from, to].flatMap((end) => end.echoes.get((end === from ? to : from).id)?.rttMs ?? []),
      );
      if (from === to || !rttMs) return undefined;
      return { rttMs: rttMs.median, oneWayMs: rttMs.median / 2, jitterMs: 0, ...lossBetween(from, to) };
    }),
  );
  const isComplete = links.every((row, from) => row.every((link, to) => from === to || link));
  return isComplete && members.length > 1
    ? { hosts: members.map(({ name, id }) => ({ name, nodeid: id })), links }
    : undefined;
}

/**
 * Finds repeated link failures and token timeouts within the last hour. A reboot causes one of each. Those of a node
 * that is marked as away do not count.
 */
function restless({ members }: InspectedCluster): Finding[] {
  const bad = members.flatMap(({ name, lastHour, awayAddresses }) => {
    if (!lastHour) return [];
    const downOf = (isSpare: boolean) =>
      members
        .filter(({ address }) => awayAddresses.includes(address) === isSpare)
        .map(({ id }) => lastHour.linksDown.get(id) ?? 0);
    const linksDown = Math.max(0, ...downOf(false));
    const ringsBroken = downOf(true).reduce((left, down) => Math.max(0, left - down), lastHour.ringsBroken);
    // Each node of a site that fails may cause a timeout of its own.
    const others = downOf(false).reduce((sum, down) => sum + down, 0) - linksDown;
    return linksDown >= MANY || ringsBroken - others >= MANY ? [{ name, linksDown, ringsBroken }] : [];
  });
  if (bad.length === 0) return [];
  const phrases = bad.map(
    ({ name, linksDown, ringsBroken }) =>
      `${name} logged ${counted(linksDown, "link failure")} and ${counted(ringsBroken, "token timeout")}`,
  );
  return [
    {
      id: "restless",
      level: "danger",
      members: bad.map(({ name }) => name),
      what: `the cluster is unstable: in the last hour, ${phrases.join(", ")}`,
      why:
        "Each membership change blocks configuration changes for several seconds. " +
        "Either a link fails intermittently, or the corosync timeouts are too short for its packet loss.",
      fix: "tailmox tune measures the links and sets suitable timeouts",
    },
  ];
}

const MANY = 4;

/** Finds nodes that had to retransmit many messages (docs/dev/facts/corosync.md#cmap). */
function repeated({ members }: InspectedCluster): Finding[] {
  const bad = members.flatMap(({ name, messages }) =>
    messages !== undefined && messages.sent >= 1_000 && messages.repeated / messages.sent > 0.05
      ? [{ name, share: Math.round((100 * messages.repeated) / messages.sent) }]
      : [],
  );
  if (bad.length === 0) return [];
  return [
    {
      id: "repeated",
      level: "danger",
      members: bad.map(({ name }) => name),
      what: `corosync had to retransmit many messages: ${bad.map(({ name, share }) => `${name} ${share} %`).join(", ")}`,
      why: "Packets are being lost, or the MTU is too small for large ones. Every change to /etc/pve takes longer.",
      fix: "tailmox latency shows which links are affected",
    },
  ];
}

/** Both ends must report the relay, because one of them may just be switching to a direct path. */
function relayed(facts: InspectedCluster): Finding[] {
  const bad = pairsOf(facts).filter(
    ([from, to]) => isOnline(from) && isOnline(to) && isByRelay(from, to) && isByRelay(to, from),
  );
  if (bad.length === 0) return [];
  return [
    {
      id: "relayed",
      level: "advice",
      members: namesIn(bad),
      what: `${formatPairs(bad)} reach each other only through a DERP relay`,
      why: "A relay adds latency and limits throughput, so migration and replication are slow.",
      fix: "allow incoming UDP 41641 on the router at one of the sites; see tailmox help ports",
    },
  ];
}

function isByRelay({ tailnet }: InspectedNode, { address }: InspectedNode): boolean {
  return tailnet?.peers.find((peer) => peer.address === address)?.path.kind === "DERP";
}

type Pair = readonly [InspectedNode, InspectedNode];

/** Returns every ordered pair, because the two ends of a link may see it differently. */
function pairsOf({ members }: InspectedCluster): Pair[] {
  return members.flatMap((from) => members.filter((to) => to !== from).map((to): Pair => [from, to]));
}

function namesIn(pairs: readonly Pair[]): string[] {
  return [...new Set(pairs.flat().map(({ name }) => name))];
}

/** Lists each pair once, as in "pve1 and pve2, pve1 and pve3". */
function formatPairs(pairs: readonly Pair[]): string {
  const phrases = pairs.map(([from, to]) =>
    from.id < to.id ? `${from.name} and ${to.name}` : `${to.name} and ${from.name}`,
  );
  return [...new Set(phrases)].join(", ");
}
