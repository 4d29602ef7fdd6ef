import type { ClockSkew } from "../host/clock-skew.ts";
import type { Answer, Gathered } from "../host/gather.ts";
import type { HomeLan } from "../host/lan-fallback-file.ts";
import { homeLanOf, lansOf, parseAddresses, parseGateways } from "../host/network.ts";
import { parseEchoes } from "../host/ping.ts";
import { usableState } from "../host/state-file.ts";
import { inTailnetRange } from "../ip.ts";
import { type Prefs, parsePrefs, parseStatus, type TailnetStatus } from "../tailnet/cli/tailnet.ts";
import { type KnetStats, knetStats, parseCmap } from "./corosync/cmap.ts";
import { countUnrest, type Unrest } from "./corosync/unrest.ts";
import { boundNetworks, describeUnfitMigration } from "./datacenter.ts";
import { parseGuestNumbers } from "./files/pve-files.ts";
import { parseSections } from "./files/section-file.ts";
import { type FirewallFile, parseFirewall } from "./firewall.ts";
import { type ProbedNeeds, parseBootNeeds } from "./guests/probed-needs.ts";
import { type GuestProcess, parseGuestProcesses } from "./guests/processes.ts";
import { stuckServices } from "./ha/stuck.ts";
import { resolveIn } from "./hosts-file.ts";
import { admittedLans, type LanAccess, lanAccessOf } from "./lan-rule.ts";
import { parseMembers } from "./membership.ts";
import type { ProbeName } from "./node-probes.ts";
import { ownLanOf } from "./own-lan.ts";
import { hasFailedToWrite, hasLeftGroup, isRejoining, parseGroup, waitingMs } from "./pmxcfs.ts";
import { migrationsIn, type UnfinishedMigration, type UnreadableFile, unreadableIn } from "./probed-state.ts";
import { type PvecmStatus, parsePvecmStatus } from "./quorum.ts";
import { jobsOf, type ReplicaId } from "./replication/jobs.ts";
import {
  type FailedCopy,
  failedCopies,
  type LateCopy,
  lateCopies,
  untriedJobs,
} from "./replication/state.ts";
import { parseSettings, type Settings } from "./settings/settings.ts";
import { APPLIED_STATE, type Applied } from "./state/applied.ts";
import { parseShaping, type Shaping } from "./state/bandwidth.ts";
import { type Conflict, parseConflicts } from "./state/conflicts.ts";
import { type FailoverRecords, parseFailovers } from "./state/failovers.ts";
import { type Protection, protectionOf } from "./state/holds.ts";
import { initialSyncs, type SyncProgress } from "./state/initial-syncs.ts";
import { movingTo } from "./state/lan-move.ts";
import { LOGIN_STATE, type Login } from "./state/login.ts";
import { NETWORK_STATE, type NetworkTable } from "./state/network.ts";
import { NETWORK_STATUS, type NetworkStatus } from "./state/network-status.ts";
import { parsePlannedAbsence } from "./state/planned-absence.ts";
import { QDEVICE_STATE, type QdeviceRecord } from "./state/qdevice.ts";
import { type ScheduledTests, TESTS_STATE } from "./state/scheduled-tests.ts";
import { UPGRADE_STATE, type UpgradeCheckpoint } from "./state/upgrade.ts";
import { parseRouting, type Routing } from "./subnet-routes.ts";
import { parseRouter } from "./uplinks.ts";
import { daysLeft } from "./web-certificate.ts";
import { type PoolSpace, parseSpace } from "./zfs/space.ts";

/** What one node reported. A field that is undefined is unknown, because the node did not answer in time. */
export interface InspectedNode {
  readonly name: string;
  readonly id: number;
  /** The node's address on link 0. */
  readonly address: string;
  /** Whether this is the node on which tailmox runs. */
  readonly here: boolean;
  /**
   * Why the node gave no answers at all, or undefined if it answered. Its SSH server rejected root ("shut out"), the
   * connection failed ("refused"), or the time ran out ("late"). The monitor does not use SSH, and reports "no
   * monitor".
   */
  readonly silent: "shut out" | "refused" | "late" | "no monitor" | undefined;
  /**
   * Whether the node's SSH server responds promptly, but root's login never completes. sshd reads root's keys from
   * /etc/pve, so this is how a hanging /etc/pve looks from another node (docs/facts/proxmox.md#a-hanging-etcpve).
   */
  readonly loginStalls?: boolean;
  /** Whether some of the node's answers did not arrive in time. */
  readonly isPartial?: boolean;
  /** The age of the oldest answer that can change within minutes. It is 0 in a fresh inspection (src/health/age.ts). */
  readonly ageMs: number;
  /** The node's uptime when it was asked. */
  readonly upMs: number | undefined;
  /** Whether the node's own files and services were all read in time, so that what is absent is known to be absent. */
  readonly isRead: boolean;
  /** The text of LOCAL_CONF. */
  readonly conf: string | undefined;
  /** The text of MASTER_CONF, as this node sees it. */
  readonly masterConf: string | undefined;
  /** The cluster's settings as this node sees them, without the secrets. */
  readonly settings?: Settings | undefined;
  /** The SHA-256 digest of corosync's key. */
  readonly keyDigest: string | undefined;
  /** The state of each unit, such as "active", "failed", "inactive" or "masked". */
  readonly units: ReadonlyMap<string, string>;
  /** This is undefined if corosync is not running. */
  readonly quorum: PvecmStatus | undefined;
  /** The node IDs in the process group of pmxcfs. */
  readonly group: readonly number[] | undefined;
  /** Whether pmxcfs is running but no longer accepts changes. */
  readonly hasGivenUp?: boolean;
  /** How long pmxcfs has been waiting for the state of another node, or undefined if it is not waiting. */
  readonly waitsForMs: number | undefined;
  /** Whether pmxcfs writes to a deleted file, so that its changes would be lost in a power failure. */
  readonly hasLostLog: boolean;
  /** The addresses that the node's /etc/hosts gives its own name, without loopback addresses. */
  readonly ownAddresses: readonly string[] | undefined;
  /** Whether reading a file in /etc/pve blocks forever. */
  readonly pveHangs: boolean;
  /** The address that each node advertises, by node name. */
  readonly published: ReadonlyMap<string, string | undefined> | undefined;
  /** The statistics of corosync's links, by node ID. */
  readonly links: ReadonlyMap<number, KnetStats> | undefined;
  readonly tailnet: TailnetStatus | undefined;
  readonly prefs: Prefs | undefined;
  /** Whether `tailscale status` has failed, as opposed to being late. */
  readonly isTailscaledDown?: boolean;
  readonly login?: Login | undefined;
  /** The versions of Debian packages, by name. */
  readonly packages: ReadonlyMap<string, string>;
  readonly clock: ClockSkew | undefined;
  /** The results of pinging the other nodes, by node ID. */
  readonly echoes: ReadonlyMap<number, PingResults>;
  /** The counts of corosync's own pings in the last minutes, by node ID. Only the monitor has them. */
  readonly pings: ReadonlyMap<number, PingCount>;
  readonly lastHour: Unrest | undefined;
  /** How many messages corosync has sent and retransmitted since it started. */
  readonly messages: { readonly sent: number; readonly repeated: number } | undefined;
  /** Why Proxmox refuses to migrate guests to the node: it needs exactly one address in the migration network. */
  readonly unfitForGuests: readonly string[];
  /** The node's own networks, such as 192.168.1.0/24. */
  readonly lans: readonly string[];
  readonly routing?: Routing | undefined;
  /** The LAN of the node's router, and the text of its LAN fallback file. */
  readonly lanFallback?: { readonly lan: HomeLan | undefined; readonly noted: string } | undefined;
  /** The direction of an unfinished move between the LAN and the tailnet. */
  readonly movingTo?: ReturnType<typeof movingTo>;
  /** The QDevice that tailmox has set aside. */
  readonly qdeviceRecord?: QdeviceRecord | undefined;
  /** The node of each guest, by VMID. */
  readonly owners?: ReadonlyMap<string, string> | undefined;
  readonly guestProcesses?: readonly GuestProcess[] | undefined;
  readonly unfinishedMigrations?: readonly UnfinishedMigration[];
  readonly unreadableFiles?: readonly UnreadableFile[];
  /** Whether this node reaches the TCP ports of the others, by node ID. Only a thorough inspection tries them. */
  readonly ports: ReadonlyMap<number, ReadonlyMap<number, PortAnswer>>;
  /** Whether the node's root key is among the cluster's authorized keys. */
  readonly isLetIn: boolean | undefined;
  /** The number of days for which the node's Proxmox certificate is still valid. */
  readonly certificateDays: number | undefined;
  readonly failedCopies: readonly FailedCopy[] | undefined;
  readonly lateCopies: readonly LateCopy[] | undefined;
  /** The space of the storages in which the node has a replicated guest or a replica. */
  readonly replicatedPools?: readonly PoolSpace[];
  readonly initialSyncs?: readonly SyncProgress[];
  readonly untriedJobs?: readonly ReplicaId[];
  readonly failovers?: FailoverRecords | undefined;
  readonly scheduledTests?: ScheduledTests | undefined;
  readonly conflicts?: readonly Conflict[] | undefined;
  /** What the node could not apply of the settings, and the time by its clock. */
  readonly applied?: (Applied & { readonly nowMs: number }) | undefined;
  readonly protection?: Protection | undefined;
  /** Whether the service of `tailmox failover` is running on the node. */
  readonly hasFailoverService?: boolean | undefined;
  readonly network?: {
    /** It is undefined if the file is damaged or could not be read. */
    readonly table: NetworkTable | "missing" | undefined;
    /** The status of the network service, if it has a usable one, and the node's time when it was read. */
    readonly service: { readonly status: NetworkStatus | undefined; readonly nowMs: number } | undefined;
  };
  readonly usesHa: boolean;
  /** Whether tailmox has disarmed HA and not yet armed it again. */
  readonly hasHaNote: boolean;
  /** The HA resources that are assigned to a removed node, which blocks HA for all guests. */
  readonly haStuck?: readonly string[];
  /** The node's uplink, and the traffic shaping of `tailmox bandwidth`. */
  readonly uplink: {
    /** The text of the file with the uplink speeds of all nodes. */
    readonly known: string | undefined;
    /** This is undefined if `tc` did not answer. */
    readonly shaping: Shaping | undefined;
    readonly shaper: string | undefined;
    readonly router: string | null;
  };
  /** The record of an unfinished `tailmox upgrade`. */
  readonly upgrade?: UpgradeCheckpoint | undefined;
  readonly bootNeeds?: ProbedNeeds;
  /** The addresses of the nodes that are marked with `tailmox away`. */
  readonly awayAddresses: readonly string[];
  /** The Proxmox firewall settings of the cluster and of this node. */
  readonly firewall: { readonly cluster: FirewallFile; readonly host: FirewallFile };
  /** Whether the firewall's rules admit the node's LAN. */
  readonly lanAccess?: LanAccess | undefined;
}

interface PingResults {
  readonly sent: number;
  readonly rttMs: readonly number[];
  /** How many pings of 1280 bytes with "don't fragment" were answered, or undefined if none were sent. */
  readonly big: number | undefined;
}

export interface PingCount {
  readonly sent: number;
  readonly lost: number;
}

/** "silent" means that the packets are dropped on the way. */
type PortAnswer = "open" | "refused" | "silent";

/** Everything that the health checks evaluate. */
export interface InspectedCluster {
  readonly name: string;
  readonly members: readonly InspectedNode[];
  /** The hosts that share a tag with this node, are not in the cluster, and accept root's key. */
  readonly others?: readonly OtherHost[];
}

export interface OtherHost {
  readonly name: string;
  readonly address: string;
  /** The host's corosync.conf, or undefined if it is standalone. */
  readonly conf: string | undefined;
}

/** Parses a node's answers to its probes. Without answers, every fact is unknown. */
export function factsOf(
  node: Pick<InspectedNode, "name" | "id" | "address" | "here">,
  gathered: Gathered | undefined,
): Omit<InspectedNode, "silent"> {
  const answer = (name: ProbeName) => gathered?.answers.get(name);
  const text = (name: ProbeName) => okText(answer(name));
  // A fact that rests on several probes is unknown unless all have answered, because a late file is not an empty one.
  const isLate = (...names: readonly ProbeName[]) =>
    names.some((name) => !answer(name) && (gathered?.isCut === true || gathered?.late.has(name)));
  const firewallFile = (name: ProbeName) =>
    parseFirewall((!isLate("firewall", "hostFirewall") && text(name)) || "");
  const members = parseMembers(text("members") ?? "");
  const stats = text("stats");
  const counted = stats === undefined ? undefined : parseCmap(stats);
  const groupText = text("group");
  const journal = text("pmxcfs");
  const hosts = text("hosts");
  const upMs = parseUpMs(text("uptime"), text("init"));
  const owners = answer("copies") && parseGuestNumbers(text("guestList") ?? "");
  const jobs = jobsOf({ jobs: parseSections(text("copyJobs") ?? ""), homes: owners ?? new Map() });
  const processes = text("guestProcesses");
  const moves = migrationsIn(text("moves") ?? "", owners ?? new Map(), gathered?.clockMs ?? 0);
  const shaping = isLate("shaper") ? undefined : text("shaping");
  const prefs = parsePrefs(text("prefs") ?? "");
  const addresses = parseAddresses(text("addresses") ?? "");
  return {
    ...node,
    ageMs: 0,
    upMs,
    isRead: (["conf", "key", "units", "packages"] as const).every((name) => answer(name) !== undefined),
    conf: text("conf"),
    masterConf: text("masterConf"),
    settings: members && answer("settings") && parseSettings(text("settings")),
    keyDigest: text("key")?.split(" ")[0],
    units: parseUnits([text("units"), text("networkUnit")].join("\n\n")),
    // The exit status is ignored, because it is 2 without quorum.
    quorum: parsePvecmStatus(answer("quorum")?.stdout ?? ""),
    group: groupText === undefined ? undefined : parseGroup(groupText),
    hasGivenUp:
      hasFailedToWrite(journal ?? "") ||
      (hasLeftGroup(groupText ?? "", node.id) && !isRejoining(journal ?? "")),
    waitsForMs: journal === undefined || !gathered ? undefined : waitingMs(journal, gathered.clockMs),
    hasLostLog: (text("lostLog") ?? "") !== "",
    ownAddresses: hosts === undefined ? undefined : resolveIn(hosts, node.name),
    // A node that is merely busy is also late with the files on its disk.
    pveHangs:
      answer("conf") !== undefined &&
      ["masterConf", "members", "ha"].every((name) => gathered?.late.has(name)),
    published: members && new Map([...members.nodes].map(([name, { ip }]) => [name, ip])),
    links: counted && knetStats(counted),
    tailnet: parseStatus(text("tailnet") ?? ""),
    prefs,
    isTailscaledDown: answer("tailnet")?.exitCode === 1,
    login: usableState(LOGIN_STATE, text("login")),
    packages: parsePackages(answer("packages")?.stdout ?? ""),
    clock: node.here ? undefined : gathered?.clock,
    echoes: byNode(gathered, "echo", (id, text) =>
      parsePingResults(text, gathered?.answers.get(`big-${id}`)),
    ),
    pings: new Map(),
    ports: byNode(gathered, "ports", (_, text) => parsePorts(text)),
    isLetIn: isAmong(text("rootKey"), text("keysLetIn")),
    // The exit status is ignored, because it is 1 if no line matches.
    lastHour:
      gathered && countUnrest(answer("unrest")?.stdout ?? "", gathered.clockMs, answer("rings")?.stdout),
    messages: counted && {
      sent: Number(counted.get("stats.srp.mcast_tx") ?? 0),
      repeated: Number(counted.get("stats.srp.mcast_retx") ?? 0),
    },
    unfitForGuests:
      // A node that lacks its tailnet address has another problem, and the migration network is not at fault.
      addresses.length === 0 ||
      (inTailnetRange(node.address) && !addresses.some(({ address }) => address === node.address))
        ? []
        : boundNetworks(text("datacenter") ?? "").flatMap(
            (network) => describeUnfitMigration("it", network, addresses) ?? [],
          ),
    lans: lansOf(addresses).map(({ network }) => network),
    routing: prefs?.acceptRoutes ? parseRouting(node.name, answer) : undefined,
    lanFallback:
      !answer("house") || isLate("addresses", "routes", "neighbours")
        ? undefined
        : {
            lan: homeLanOf(text("addresses") ?? "", text("routes") ?? "", text("neighbours") ?? ""),
            noted: text("house") ?? "",
          },
    movingTo: movingTo(text("lanRecord")),
    qdeviceRecord: usableState(QDEVICE_STATE, text("qdeviceRecord")),
    owners,
    guestProcesses: processes === undefined ? undefined : parseGuestProcesses(processes),
    unfinishedMigrations: moves.unfinished,
    unreadableFiles: [...unreadableIn(node.name, text), ...moves.unreadable],
    certificateDays: daysLeft(text("certificate") ?? ""),
    failedCopies: failedCopies(text("copies") ?? "", jobs, text("spaceErrors")),
    replicatedPools: [...parseSpace(text("poolSpace") ?? "").values()].filter(({ guests }) =>
      jobs.some(({ guest }) => guests.includes(guest)),
    ),
    initialSyncs: initialSyncs(text("firstCopies") ?? "", gathered?.clockMs ?? 0, upMs),
    lateCopies: gathered && lateCopies(text("copies") ?? "", text("copyJobs") ?? "", gathered.clockMs),
    untriedJobs: untriedJobs(
      node.name,
      owners ?? new Map(),
      parseSections(text("copyJobs") ?? ""),
      text("copies") ?? "",
    ),
    conflicts: parseConflicts(text("conflicts")),
    applied: gathered && {
      parts: [],
      ...usableState(APPLIED_STATE, text("applied")),
      nowMs: gathered.clockMs,
    },
    scheduledTests: usableState(TESTS_STATE, text("scheduledTests")),
    failovers: parseFailovers(text("takeovers") ?? ""),
    protection: protectionOf(node.name, owners ?? new Map(), text),
    hasFailoverService: answer("takeoverUnit") && text("takeoverUnit") !== undefined,
    network: {
      // While /etc/pve is not mounted, every file in it seems to be missing.
      table:
        members && answer("networkTable")?.exitCode === 1
          ? "missing"
          : usableState(NETWORK_STATE, text("networkTable")),
      service: gathered &&
        answer("networkStatus") && {
          status: usableState(NETWORK_STATUS, text("networkStatus")),
          nowMs: gathered.clockMs,
        },
    },
    usesHa: (text("ha") ?? "").trim() !== "",
    hasHaNote: text("haNote") !== undefined,
    haStuck: stuckServices(text("haMemory") ?? "", text("guestList") ?? "", text("masterConf") ?? ""),
    uplink: {
      known: text("lines"),
      shaping: shaping === undefined ? undefined : parseShaping(shaping),
      shaper: text("shaper"),
      router: parseRouter(text("routes") ?? "", text("neighbours") ?? ""),
    },
    upgrade: usableState(UPGRADE_STATE, text("upgrade")),
    bootNeeds: parseBootNeeds(node.name, answer, prefs?.loginServer),
    awayAddresses: parsePlannedAbsence(text("spareHosts") ?? "").map(({ link0 }) => link0),
    firewall: {
      cluster: firewallFile("firewall"),
      host: firewallFile("hostFirewall"),
    },
    // A file counts as missing only if /etc/pve is mounted, and its probe has answered.
    lanAccess:
      members && hosts !== undefined && answer("firewall") && answer("hostFirewall")
        ? lanAccessOf(
            ownLanOf(node.name, hosts, lansOf(addresses), [
              ...admittedLans(text("hostFirewall") ?? ""),
              ...parseGateways(text("routes") ?? ""),
            ])?.network,
            [text("firewall") ?? ""],
            text("hostFirewall") ?? "",
          )
        : undefined,
  };
}

/** Whether the node has only just booted, so that a service that is not running yet is no fault. */
export function isStarting({ upMs }: Pick<InspectedNode, "upMs">): boolean {
  return upMs !== undefined && upMs < BOOT_MS;
}

/** On slow disks, Tailscale, corosync and Proxmox need minutes to start and connect. */
const BOOT_MS = 3 * 60_000;

/**
 * Subtracts the start time of process 1 from the kernel's uptime, which differ in a container. The start time is field
 * 22 of /proc/1/stat, in hundredths of a second (proc(5)).
 */
function parseUpMs(uptime = "", init = ""): number | undefined {
  const began = Number(init.slice(init.lastIndexOf(")") + 2).split(" ")[19]);
  const upMs = Number.parseFloat(uptime) * 1_000 - began * 10;
  return Number.isNaN(upMs) ? undefined : upMs;
}

function okText(answer: Answer | undefined): string | undefined {
  return answer?.exitCode === 0 ? answer.stdout : undefined;
}

/** Parses the answers to the probes named `KIND-ID`, by node ID. */
function byNode<T>(
  gathered: Gathered | undefined,
  kind: string,
  read: (id: number, text: string) => T,
): Map<number, T> {
  return new Map(
    [...(gathered?.answers ?? [])].flatMap(([name, { stdout }]): [number, T][] => {
      const [found, id] = name.split("-");
      return found === kind && id !== undefined ? [[Number(id), read(Number(id), stdout)]] : [];
    }),
  );
}

function parsePingResults(text: string, big: Answer | undefined): PingResults {
  const counted = (echoes: string) => parseEchoes(echoes).filter(({ seq }) => seq > 1);
  const sent = Number(/^(\d+) packets transmitted/m.exec(text)?.[1] ?? 1) - 1;
  return { sent, rttMs: counted(text).map(({ ms }) => ms), big: big && counted(big.stdout).length };
}

/** Parses the output of TRY_PORTS, whose lines look like "8006 silent". */
function parsePorts(text: string): Map<number, PortAnswer> {
  return new Map(
    [...text.matchAll(/^(\d+) (open|refused|silent)$/gm)].map(([, port, answer]) => [
      Number(port),
      answer as PortAnswer,
    ]),
  );
}

/** Whether a public key is in a file of keys, or undefined if either is unknown. */
function isAmong(key: string | undefined, keys: string | undefined): boolean | undefined {
  const own = key?.split(" ")[1];
  return own === undefined || keys === undefined ? undefined : keys.includes(own);
}

/**
 * Parses `systemctl show --property=Id,ActiveState,LoadState` for several units. A unit that is masked or not installed
 * gets that as its state, unless it is still active.
 */
export function parseUnits(text: string): Map<string, string> {
  const blocks = text.split("\n\n").filter((block) => block.includes("Id="));
  const units = blocks.map((block) => {
    const value = (key: string) => new RegExp(`^${key}=(.*)$`, "m").exec(block)?.[1] ?? "";
    const cannotStart =
      ["masked", "not-found"].includes(value("LoadState")) && value("ActiveState") !== "active";
    return [value("Id").replace(/\.service$/, ""), value(cannotStart ? "LoadState" : "ActiveState")] as const;
  });
  return new Map(units.filter(([id]) => id !== ""));
}

function parsePackages(text: string): Map<string, string> {
  return new Map(
    [...text.matchAll(/^([^\s:]+)\S*\t(\S+)$/gm)].map(([, name = "", version = ""]) => [name, version]),
  );
}
