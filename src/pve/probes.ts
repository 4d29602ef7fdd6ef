import type { ClockSkew } from "../host/clock-skew.ts";
import type { Answer, Gathered } from "../host/gather.ts";
import { type HomeLan } from "../host/lan-fallback-file.ts";
import { homeLanOf, lansOf, parseAddresses } from "../host/network.ts";
import { parseEchoes } from "../host/ping.ts";
import { type Prefs, parsePrefs, parseStatus, type TailnetStatus } from "../tailnet/cli/tailnet.ts";
import { type KnetStats, knetStats, parseCmap } from "./corosync/cmap.ts";
import { boundNetworks, describeUnfitMigration } from "./datacenter.ts";
import { parseGuestNumbers } from "./files/pve-files.ts";
import { parseSections } from "./files/section-file.ts";
import { type FirewallFile, parseFirewall } from "./firewall.ts";
import { type BootNeeds, parseBootNeeds } from "./guests/boot-needs.ts";
import { stuckServices } from "./ha/stuck.ts";
import { resolveIn } from "./hosts-file.ts";
import { parseMembers } from "./membership.ts";
import type { ProbeName } from "./node-probes.ts";
import { hasFailedToWrite, hasLeftGroup, parseGroup, waitingMs } from "./pmxcfs.ts";
import { migrationsIn, type UnfinishedMigration, type UnreadableFile, unreadableIn } from "./probed-state.ts";
import { type PvecmStatus, parsePvecmStatus } from "./quorum.ts";
import { type FailedCopy, failedCopies, type LateCopy, lateCopies } from "./replication/state.ts";
import { parseShaping, type Shaping } from "./state/bandwidth.ts";
import { type FailoverRecords, parseFailovers, type UntriedJob, untriedJobs } from "./state/failovers.ts";
import { type Protection, protectionOf } from "./state/holds.ts";
import { initialSyncs, type SyncProgress } from "./state/initial-syncs.ts";
import { movingTo } from "./state/lan-move.ts";
import { parsePlannedAbsence } from "./state/planned-absence.ts";
import { readableCheckpoint, type UpgradeCheckpoint } from "./state/upgrade.ts";
import { parseRouter } from "./uplinks.ts";
import { daysLeft } from "./web-certificate.ts";

export { file, probesFor } from "./node-probes.ts";

/** What was seen on one member. Whatever is undefined is unknown: it did not answer, or not in time. */
export interface NodeFacts {
  readonly name: string;
  readonly id: number;
  /** On link 0. */
  readonly address: string;
  /** It is the host that looks. */
  readonly here: boolean;
  /**
   * Nothing came by root's ssh: the sshd there does not let it in, it was refused or found nobody, or the time was over;
   * or the monitor, which has no ssh, got no answer from the one there. undefined where it answered.
   */
  readonly silent: "shut out" | "refused" | "late" | "no monitor" | undefined;
  /**
   * For how long the oldest of its answers is known, of those that change within minutes: 0 for whoever has just asked
   * (src/health/age.ts).
   */
  readonly ageMs: number;
  /** Since it was booted, when it was asked. */
  readonly upMs: number | undefined;
  /** Its own files and services were all read in time: what is missing there is known to be missing. */
  readonly isRead: boolean;
  /** The corosync.conf that its corosync reads. */
  readonly conf: string | undefined;
  /** The same file in /etc/pve, as this member sees it. */
  readonly masterConf: string | undefined;
  /** SHA-256 of the key by which members know each other. */
  readonly keyDigest: string | undefined;
  /** States of the units, in systemd's words: "active", "failed", "inactive", "masked". */
  readonly units: ReadonlyMap<string, string>;
  /** undefined where its corosync does not run. */
  readonly quorum: PvecmStatus | undefined;
  /** Node ids in the process group of pmxcfs. */
  readonly group: readonly number[] | undefined;
  /** Its pmxcfs runs, and takes no changes any more. */
  readonly hasGivenUp?: boolean;
  /** For how long its pmxcfs has been waiting for the state of a member; undefined when it does not. */
  readonly waitsForMs: number | undefined;
  /** What its pmxcfs writes goes into a deleted file, and is gone with the next power cut. */
  readonly hasLostLog: boolean;
  /** What its own /etc/hosts gives its name, loopback left out; undefined where that could not be read. */
  readonly ownAddresses: readonly string[] | undefined;
  /** Whoever reads a file of /etc/pve there waits for ever. */
  readonly pveHangs: boolean;
  /** What it knows as the others' addresses, by name. */
  readonly published: ReadonlyMap<string, string | undefined> | undefined;
  /** Links as its knet counts them, by node id. */
  readonly links: ReadonlyMap<number, KnetStats> | undefined;
  readonly tailnet: TailnetStatus | undefined;
  readonly prefs: Prefs | undefined;
  /** Versions of Debian packages, by name. */
  readonly packages: ReadonlyMap<string, string>;
  readonly clock: ClockSkew | undefined;
  /** Echoes to the other members, by node id. */
  readonly echoes: ReadonlyMap<number, MemberEchoes>;
  /** corosync's own pings of the last minutes, by node id: only a monitor has counted them. */
  readonly pings: ReadonlyMap<number, PingCount>;
  readonly lastHour: Unrest | undefined;
  /** Of corosync, since it started. */
  readonly messages: { readonly sent: number; readonly repeated: number } | undefined;
  /** Why Proxmox refuses to migrate guests to it: it has none or several addresses in the network that is set for that. */
  readonly unfitForGuests: readonly string[];
  /** Its own networks, such as 192.168.1.0/24. */
  readonly lans: readonly string[];
  /** The LAN of its router, and what it knows of the members there. */
  readonly house?: { readonly lan: HomeLan | undefined; readonly noted: string } | undefined;
  /** Where the cluster is being moved, as far as this member knows. */
  readonly movingTo?: ReturnType<typeof movingTo>;
  readonly unfinishedMoves?: readonly UnfinishedMigration[];
  readonly unreadableFiles?: readonly UnreadableFile[];
  /** TCP ports of the other members as seen from here, by node id; only after a thorough look. */
  readonly ports: ReadonlyMap<number, ReadonlyMap<number, PortAnswer>>;
  /** Its root's key is among those that the members let in. */
  readonly isLetIn: boolean | undefined;
  /** How long the certificate that Proxmox made for it is valid. */
  readonly certificateDays: number | undefined;
  readonly failedCopies: readonly FailedCopy[] | undefined;
  readonly lateCopies: readonly LateCopy[] | undefined;
  readonly firstCopies?: readonly SyncProgress[];
  readonly untriedJobs?: readonly UntriedJob[];
  readonly takeovers?: FailoverRecords | undefined;
  readonly protection?: Protection | undefined;
  /** The service of `tailmox takeover` runs there. */
  readonly awaitsLostHosts?: boolean | undefined;
  readonly usesHa: boolean;
  /** tailmox has disarmed HA, and not armed it again yet. */
  readonly hasHaNote: boolean;
  /** Guests that HA fails at, and all others with them. */
  readonly haStuck?: readonly string[];
  /** Its way into the internet, as `tailmox bandwidth` has shared it out. */
  readonly line: {
    /** What is known of all members' lines, as text. */
    readonly known: string | undefined;
    /** undefined where `tc` does not say. */
    readonly shaping: Shaping | undefined;
    readonly shaper: string | undefined;
    readonly router: string | null;
  };
  /** The record of an unfinished `tailmox upgrade`. */
  readonly upgrade?: UpgradeCheckpoint | undefined;
  readonly bootNeeds?: BootNeeds;
  /** What it knows of members that may be off, by their addresses. */
  readonly spareHosts: readonly string[];
  /** Proxmox's, of the cluster and of this member. */
  readonly firewall: { readonly cluster: FirewallFile; readonly host: FirewallFile };
}

interface MemberEchoes {
  readonly sent: number;
  readonly rttMs: readonly number[];
  /** How many of some unfragmentable packets of 1280 bytes came back; undefined where none was sent. */
  readonly big: number | undefined;
}

export interface PingCount {
  readonly sent: number;
  readonly lost: number;
}

/** What corosync logged within the last hour. */
interface Unrest {
  /** How often the link to each of the others went down, by node id. */
  readonly linksDown: ReadonlyMap<number, number>;
  readonly ringsBroken: number;
}

/** "silent": packets are dropped on the way. */
type PortAnswer = "open" | "refused" | "silent";

/** Everything that the checks judge. */
export interface ClusterFacts {
  readonly name: string;
  readonly members: readonly NodeFacts[];
  /** Hosts with the members' tag that this cluster does not list, as far as root's key gets in there. */
  readonly others?: readonly OtherHost[];
}

export interface OtherHost {
  readonly name: string;
  readonly address: string;
  /** Its corosync.conf; undefined where it is in no cluster. */
  readonly conf: string | undefined;
}

/** Reads what it answered; all is unknown where nothing came. */
export function factsOf(
  member: Pick<NodeFacts, "name" | "id" | "address" | "here">,
  gathered: Gathered | undefined,
): Omit<NodeFacts, "silent"> {
  const answer = (name: ProbeName) => gathered?.answers.get(name);
  const text = (name: ProbeName) => okText(answer(name));
  const members = parseMembers(text("members") ?? "");
  const stats = text("stats");
  const counted = stats === undefined ? undefined : parseCmap(stats);
  const groupText = text("group");
  const journal = text("pmxcfs");
  const hosts = text("hosts");
  const upMs = readUpMs(text("uptime"), text("init"));
  const homes = answer("copies") && parseGuestNumbers(text("guestList") ?? "");
  const moves = migrationsIn(text("moves") ?? "", homes ?? new Map(), gathered?.clockMs ?? 0);
  const shaping = text("shaping");
  const prefs = parsePrefs(text("prefs") ?? "");
  const addresses = parseAddresses(text("addresses") ?? "");
  return {
    ...member,
    ageMs: 0,
    upMs,
    isRead: (["conf", "key", "units", "packages"] as const).every((name) => answer(name) !== undefined),
    conf: text("conf"),
    masterConf: text("masterConf"),
    keyDigest: text("key")?.split(" ")[0],
    units: parseUnits(text("units") ?? ""),
    // Without a quorum it exits with 2.
    quorum: parsePvecmStatus(answer("quorum")?.stdout ?? ""),
    group: groupText === undefined ? undefined : parseGroup(groupText),
    hasGivenUp: hasFailedToWrite(journal ?? "") || hasLeftGroup(groupText ?? "", member.id),
    waitsForMs: journal === undefined || !gathered ? undefined : waitingMs(journal, gathered.clockMs),
    hasLostLog: (text("lostLog") ?? "") !== "",
    ownAddresses: hosts === undefined ? undefined : resolveIn(hosts, member.name),
    // A host that is merely busy is late with files of its disk, too.
    pveHangs:
      text("conf") !== undefined && ["masterConf", "members", "ha"].every((name) => gathered?.late.has(name)),
    published: members && new Map([...members.nodes].map(([name, { ip }]) => [name, ip])),
    links: counted && knetStats(counted),
    tailnet: parseStatus(text("tailnet") ?? ""),
    prefs,
    packages: parsePackages(answer("packages")?.stdout ?? ""),
    clock: member.here ? undefined : gathered?.clock,
    echoes: byMember(gathered, "echo", (id, text) => readEchoes(text, gathered?.answers.get(`big-${id}`))),
    pings: new Map(),
    ports: byMember(gathered, "ports", (_, text) => readPorts(text)),
    isLetIn: isAmong(text("rootKey"), text("keysLetIn")),
    // It exits with 1 where no line fits.
    lastHour: gathered && countUnrest(answer("unrest")?.stdout ?? ""),
    messages: counted && {
      sent: Number(counted.get("stats.srp.mcast_tx") ?? 0),
      repeated: Number(counted.get("stats.srp.mcast_retx") ?? 0),
    },
    unfitForGuests:
      addresses.length === 0
        ? []
        : boundNetworks(text("datacenter") ?? "").flatMap(
            (network) => describeUnfitMigration("it", network, addresses) ?? [],
          ),
    lans: lansOf(addresses).map(({ network }) => network),
    house: answer("house") && {
      lan: homeLanOf(text("addresses") ?? "", text("routes") ?? "", text("neighbours") ?? ""),
      noted: text("house") ?? "",
    },
    movingTo: movingTo(text("lanRecord")),
    unfinishedMoves: moves.unfinished,
    unreadableFiles: [...unreadableIn(member.name, text), ...moves.unreadable],
    certificateDays: daysLeft(text("certificate") ?? ""),
    failedCopies: failedCopies(text("copies") ?? ""),
    firstCopies: initialSyncs(text("firstCopies") ?? "", gathered?.clockMs ?? 0, upMs),
    lateCopies: gathered && lateCopies(text("copies") ?? "", text("copyJobs") ?? "", gathered.clockMs),
    untriedJobs: untriedJobs(
      member.name,
      homes ?? new Map(),
      parseSections(text("copyJobs") ?? ""),
      text("copies") ?? "",
    ),
    takeovers: parseFailovers(text("takeovers") ?? ""),
    protection: protectionOf(member.name, homes ?? new Map(), text),
    awaitsLostHosts: answer("takeoverUnit") && text("takeoverUnit") !== undefined,
    usesHa: (text("ha") ?? "").trim() !== "",
    hasHaNote: text("haNote") !== undefined,
    haStuck: stuckServices(text("haMemory") ?? "", text("guestList") ?? "", text("masterConf") ?? ""),
    line: {
      known: text("lines"),
      shaping: shaping === undefined ? undefined : parseShaping(shaping),
      shaper: text("shaper"),
      router: parseRouter(text("routes") ?? "", text("neighbours") ?? ""),
    },
    upgrade: readableCheckpoint(text("upgrade")),
    bootNeeds: parseBootNeeds((probe) => answer(probe)?.stdout ?? "", prefs?.loginServer ?? ""),
    spareHosts: parsePlannedAbsence(text("spareHosts") ?? "").map(({ link0 }) => link0),
    firewall: {
      cluster: parseFirewall(text("firewall") ?? ""),
      host: parseFirewall(text("hostFirewall") ?? ""),
    },
  };
}

/** /proc/uptime, in seconds, less when the first program began: field 22 of its stat, in hundredths (proc(5)). */
function readUpMs(uptime = "", init = ""): number | undefined {
  const began = Number(init.slice(init.lastIndexOf(")") + 2).split(" ")[19]);
  const upMs = Number.parseFloat(uptime) * 1_000 - began * 10;
  return Number.isNaN(upMs) ? undefined : upMs;
}

function okText(answer: Answer | undefined): string | undefined {
  return answer?.exitCode === 0 ? answer.stdout : undefined;
}

/** The answers of the probes `KIND-ID`, by node id. */
function byMember<T>(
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

function readEchoes(text: string, big: Answer | undefined): MemberEchoes {
  const counted = (echoes: string) => parseEchoes(echoes).filter(({ seq }) => seq > 1);
  const sent = Number(/^(\d+) packets transmitted/m.exec(text)?.[1] ?? 1) - 1;
  return { sent, rttMs: counted(text).map(({ ms }) => ms), big: big && counted(big.stdout).length };
}

/** Reads what TRY_PORTS prints: "8006 silent". */
function readPorts(text: string): Map<number, PortAnswer> {
  return new Map(
    [...text.matchAll(/^(\d+) (open|refused|silent)$/gm)].map(([, port, answer]) => [
      Number(port),
      answer as PortAnswer,
    ]),
  );
}

/** Whether a public key is in a file of keys; undefined where one of the two is unknown. */
function isAmong(key: string | undefined, keys: string | undefined): boolean | undefined {
  const own = key?.split(" ")[1];
  return own === undefined || keys === undefined ? undefined : keys.includes(own);
}

/** Counts the lines of corosync's log for links and rings (docs/facts/corosync.md#tools-and-log-lines). */
export function countUnrest(log: string): Unrest {
  const byHost = Map.groupBy(log.matchAll(/host: (\d+) link: 0 is down/g), ([, host]) => host);
  const linksDown = new Map([...byHost].map(([host, { length }]) => [Number(host), length]));
  return { linksDown, ringsBroken: [...log.matchAll(/A processor failed, forming/g)].length };
}

/**
 * Reads `systemctl show --property=Id,ActiveState,LoadState` of several units: "masked" is one that cannot start,
 * "not-found" one that is not installed.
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
