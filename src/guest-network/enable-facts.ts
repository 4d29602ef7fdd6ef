/** Everything that `tailmox network enable` reads before its plan. Nothing here changes a node. */

import type { Cluster } from "../cluster/cluster.ts";
import { dropsTunnel } from "../cluster/guest-network/facts.ts";
import { readIsolatedGuests } from "../cluster/guest-network/isolated.ts";
import { readClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { reasonOf, UserError } from "../errors.ts";
import { counted, formatGuests } from "../format.ts";
import { advised } from "../host/advised.ts";
import type { Host, Reader } from "../host/host.ts";
import { packageSteps } from "../host/packages.ts";
import { programSteps } from "../host/program.ts";
import type { Step } from "../host/step.ts";
import type { Progress } from "../host/ui.ts";
import { unix } from "../host/unix-text.ts";
import { partSteps } from "../parts/steps.ts";
import { parseFirewall } from "../pve/firewall.ts";
import type { Reached } from "../pve/ssh.ts";
import type { ClusterStatus } from "../pve/types.ts";
import { NETWORK_COPY, NETWORK_FILE, type NetworkTable, readNetwork } from "../state/records/network.ts";
import { readTailnet } from "../tailnet/cli/tailnet.ts";
import { checkGuestPolicy } from "../tailnet/policy/on-nodes.ts";
import { type Learned, learnCards, withLearned } from "./addresses.ts";
import { readImpact } from "./enable-impact.ts";
import { type AbsentGuest, readAbsentGuests, withAbsentGuests, withRecordedLans } from "./enable-late.ts";
import { type Discovery, discoverLans, withLans, withLeftOut } from "./lans.ts";
import { segmentName } from "./learn/devices.ts";
import type { GivenLan } from "./learn/segments.ts";
import { networkServicePart } from "./unit.ts";

/**
 * dnsmasq-base has no unit, and installing nftables neither enables nor starts nftables.service, which would flush the
 * ruleset (docs/dev/facts/guest-network.md#packages).
 */
export const PACKAGES = ["nftables", "dnsmasq-base", "conntrack"];

interface ReadyNode {
  readonly name: string;
  readonly host: Host;
  /** Its tailnet address. */
  readonly address: string;
  readonly programSteps: readonly Step[];
  readonly needsService: boolean;
  /** The Proxmox firewall drops the tunnels' packets, as far as tailmox can tell. */
  readonly blocksTunnel: boolean;
}

/** What goes into the table. */
interface Findings {
  /** The nodes that are online. */
  readonly nodes: readonly ReadyNode[];
  readonly discovery: Discovery;
  readonly absent: readonly AbsentGuest[];
  readonly learned: readonly Learned[];
}

export interface EnableFacts extends Findings {
  readonly status: ClusterStatus;
  readonly known: NetworkTable | undefined;
  /** The table as it will be. */
  readonly table: NetworkTable;
  /** The steps that install packages and tailmox itself. */
  readonly installing: readonly Step[];
  /** The warnings about guests that the table keeps from starting at another site. */
  readonly impact: readonly string[];
  readonly policy: Awaited<ReturnType<typeof checkGuestPolicy>>;
}

interface Obstacle {
  readonly what: string;
  readonly fix: string;
}

/** Throws E_NETWORK_REFUSED, with all obstacles at once. */
export async function readEnableFacts(
  cluster: Cluster,
  given: readonly GivenLan[],
  progress: Progress,
): Promise<EnableFacts> {
  const checking = progress.phase("Cluster", "checking all nodes");
  const [status, known] = await Promise.all([cluster.status(), readNetwork(cluster.here)]);
  const online = status.members.filter(({ online }) => online);
  const logins = await cluster.tryNodes(online.map(({ name, link0 }) => ({ name, address: link0 })));
  const checked = await Promise.all([...logins].map(([name, login]) => checkNode(name, login)));
  const nodes = checked.flatMap(({ node }) => node ?? []);
  checking.ok(`"${status.name}", ${online.length} of ${counted(status.members.length, "node")} online`);

  const looking = progress.phase("LANs", "looking for each site's LANs and guests (usually 5 s)");
  const discovery = withRecordedLans(
    await discoverLans(cluster, known, given),
    await readClusterFacts(cluster.here),
  );
  const names = status.members.map(({ name }) => name);
  const absent = await readAbsentGuests(cluster, names, discovery);
  const obstacles = [
    ...(status.quorate ? [] : [noQuorum(status)]),
    ...(known ? [] : await lostTable(cluster, status)),
    ...checked.flatMap(({ obstacles }) => obstacles),
    ...missingLans(discovery, given),
  ];
  if (obstacles.length > 0) throw refusal(obstacles);
  const bare = withFacts(known, { nodes, discovery, absent, learned: [] });
  const learned = await Promise.all(
    nodes.map(({ name, host }) => learnCards({ ...host, name }, bare, { probe: true, listen: false })),
  );
  const table = withFacts(known, { nodes, discovery, absent, learned });
  const subnets = [...new Set(table.lans.map(({ subnet }) => subnet))];
  looking.ok(
    `${counted(table.lans.length, "LAN")}, ${counted(table.cards.length, "network card")} of guests`,
  );

  const readers = nodes.map(({ name, address, host }) => ({ name, address, reader: host }));
  const [policy, packages, impact] = await Promise.all([
    checkGuestPolicy(readers, subnets),
    packageSteps(new Map(nodes.map(({ host }) => [host, PACKAGES])), "E_NETWORK"),
    readImpact(cluster, table, names, nodes),
  ]);
  const installing = [...packages, ...nodes.flatMap((node) => node.programSteps)];
  return { status, known, nodes, discovery, absent, learned, table, installing, impact, policy };
}

/** Of a disabled table, only the nodes that have not yet removed their service are left, and they keep it. */
export function withFacts(current: NetworkTable | undefined, findings: Findings): NetworkTable {
  const addresses = Object.fromEntries(findings.nodes.map(({ name, address }) => [name, address]));
  const {
    lans = [],
    cards = [],
    nodes = {},
    publicAddresses,
    leftOut,
    approvedSubnets,
    postponedSubnets,
  } = current ?? {};
  const table: NetworkTable = {
    schemaVersion: 1,
    nodes: { ...nodes, ...addresses },
    ...(publicAddresses && { publicAddresses }),
    ...(leftOut && { leftOut }),
    ...(approvedSubnets && { approvedSubnets }),
    ...(postponedSubnets && { postponedSubnets }),
    lans,
    cards,
  };
  const { discovery, absent, learned } = findings;
  const noted = withLeftOut(table, discovery, (node) => !discovery.unreached.includes(node));
  const located = withAbsentGuests(withLans(noted, discovery.lans, discovery.carried), absent);
  return learned.reduce(withLearned, located);
}

export async function checkNode(
  name: string,
  login: Reached<Host>,
): Promise<{ node?: ReadyNode; obstacles: Obstacle[] }> {
  if (login.kind !== "host") {
    const what = `${name} is online, but cannot be reached over SSH: ${login.why}`;
    return { obstacles: [{ what, fix: "run tailmox doctor on this node" }] };
  }
  const { host } = login;
  const [tailnet, interfaces = "", program, serviceSteps] = await Promise.all([
    readTailnet(host),
    host.text("/etc/network/interfaces"),
    programSteps(host).catch(asObstacle),
    partSteps(networkServicePart, [host]),
  ]);
  const isUp = tailnet.kind === "answers" && tailnet.status.state === "Running";
  const address = isUp ? tailnet.status.self.address : undefined;
  const taken = unix(/^\s*iface\s+(tmx\d+)\s/m).exec(interfaces)?.[1];
  const obstacles = [
    address === undefined && {
      what: `${name} is not connected to the tailnet`,
      fix: `run ${advised("up")} on ${name}`,
    },
    taken !== undefined && {
      what: `${name} has an interface ${taken} in /etc/network/interfaces, and tailmox needs that name for a bridge`,
      fix: `rename ${taken} on ${name}`,
    },
    !Array.isArray(program) && program,
  ].filter((one) => one !== false);
  if (address === undefined || !Array.isArray(program)) return { obstacles };
  const needsService = serviceSteps.length > 0;
  const blocksTunnel = await isTunnelFiltered(host, name, isUp && tailnet.prefs.filtersPackets);
  return { node: { name, host, address, programSteps: program, needsService, blocksTunnel }, obstacles };
}

async function isTunnelFiltered(host: Reader, name: string, tailscaleFirst: boolean): Promise<boolean> {
  const paths = ["/etc/pve/firewall/cluster.fw", `/etc/pve/nodes/${name}/host.fw`];
  const [cluster = "", own = ""] = await Promise.all(paths.map((path) => host.text(path)));
  return dropsTunnel({ cluster: parseFirewall(cluster), host: parseFirewall(own), tailscaleFirst });
}

function asObstacle(error: unknown): Obstacle {
  if (!(error instanceof UserError)) throw error;
  return { what: reasonOf(error), fix: error.fix };
}

function noQuorum({ name, presentVotes, expectedVotes }: ClusterStatus): Obstacle {
  const what = `"${name}" has ${presentVotes} of ${expectedVotes} votes, and no quorum`;
  return { what, fix: "bring more nodes online" };
}

/** A new table would number the LANs differently, and would not know the homes of the guests that are offsite. */
async function lostTable({ here }: Cluster, { members }: ClusterStatus): Promise<Obstacle[]> {
  const guests = await readIsolatedGuests(
    here,
    members.map(({ name }) => name),
  );
  const ids = guests.flatMap(({ id, isCurrent }) => (isCurrent ? id : []));
  if (ids.length === 0) return [];
  const what = `${NETWORK_FILE} is missing, but an isolated bridge is still used by ${formatGuests(ids)}`;
  const hasCopy = (await here.text(NETWORK_COPY)) !== undefined;
  const fix = hasCopy
    ? `restore this node's copy of the table: cp ${NETWORK_COPY} ${NETWORK_FILE}`
    : `choose another bridge for ${formatGuests(ids)} in the web interface`;
  return [{ what, fix }];
}

/** A LAN that is left out is only a warning, unless the user has named it or there is no other. */
function missingLans({ lans, skipped }: Discovery, given: readonly GivenLan[]): Obstacle[] {
  if (lans.length + skipped.length > 0)
    return skipped
      .filter(
        ({ node, name }) =>
          lans.length === 0 || given.some((one) => one.node === node && segmentName(one) === name),
      )
      .map(({ node, name, why, fix }) => ({
        what: `${name} on ${node} cannot be used: ${why}`,
        fix,
      }));
  const fix = "name a LAN by its gateway, as in: tailmox network enable --lan pve1:vmbr0=192.168.1.1/24";
  return [{ what: "no node has a bridge that leads to a LAN with an IPv4 gateway", fix }];
}

export function refusal(obstacles: readonly Obstacle[]): UserError {
  return new UserError("E_NETWORK_REFUSED", "the guest network cannot be enabled", {
    likely: obstacles.map(({ what }) => what).join("\n"),
    fix: [...new Set(obstacles.map(({ fix }) => fix))].join("\n"),
  });
}
