import { parseCabling } from "../../host/cabling.ts";
import type { Answer, Gathered } from "../../host/gather.ts";
import { homeLanOf, lansOf, parseAddresses, parseGateways } from "../../host/network.ts";
import { parseEchoes } from "../../host/ping.ts";
import { rememberLast } from "../../host/remember-last.ts";
import { usableState } from "../../host/state-file.ts";
import { unix } from "../../host/unix-text.ts";
import { inTailnetRange } from "../../ip.ts";
import { knetStats, parseCmap } from "../../pve/corosync/cmap.ts";
import { boundNetworks, describeUnfitMigration } from "../../pve/datacenter.ts";
import { joinJobs } from "../../pve/files/job-files.ts";
import { parseGuestNumbers } from "../../pve/files/pve-files.ts";
import { parseSections } from "../../pve/files/section-file.ts";
import { parseFirewall } from "../../pve/firewall.ts";
import { parseGuestProcesses } from "../../pve/guests/processes.ts";
import { stuckServices } from "../../pve/ha/stuck.ts";
import { parseMembers } from "../../pve/membership.ts";
import { hasFailedToWrite, hasLeftGroup, isRejoining, parseGroup, waitingMs } from "../../pve/pmxcfs.ts";
import { parseQuorum } from "../../pve/quorum.ts";
import { futureJobs } from "../../pve/replication/future-jobs.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import {
  failedCopies,
  joinStates,
  lateCopies,
  parseReplicationState,
  untriedJobs,
  zfsRuns,
} from "../../pve/replication/state.ts";
import { daysLeft } from "../../pve/web-certificate.ts";
import { trendsIn } from "../../space/trend.ts";
import { APPLIED_STATE } from "../../state/records/applied.ts";
import { parseShaping } from "../../state/records/bandwidth.ts";
import { parseConflicts } from "../../state/records/conflicts.ts";
import { FAILOVERS_STATE } from "../../state/records/failover-format.ts";
import { protectionOf } from "../../state/records/holds.ts";
import { initialSyncs } from "../../state/records/initial-syncs.ts";
import { movingTo } from "../../state/records/lan-move.ts";
import { LOGIN_STATE } from "../../state/records/login.ts";
import { NETWORK_STATE } from "../../state/records/network.ts";
import { NETWORK_STATUS } from "../../state/records/network-status.ts";
import { parsePlannedAbsence } from "../../state/records/planned-absence.ts";
import { QDEVICE_STATE } from "../../state/records/qdevice.ts";
import { SAVED_SPACE_STATE } from "../../state/records/saved-space.ts";
import { TESTS_STATE } from "../../state/records/scheduled-tests.ts";
import { THIN_SAMPLES_STATE, ZFS_SAMPLES_STATE } from "../../state/records/space-samples.ts";
import { THIN_POOLS_STATE } from "../../state/records/thin-pools.ts";
import { ticketsFrom } from "../../state/records/tickets.ts";
import { UPGRADE_STATE } from "../../state/records/upgrade.ts";
import { parseSettings } from "../../state/settings/settings.ts";
import { parseRouter } from "../../state/uplinks.ts";
import { parsePools } from "../../storage-tools/probes.ts";
import { parseServedNames } from "../../tailnet/cli/serve.ts";
import { parsePrefs, parseStatus } from "../../tailnet/cli/tailnet.ts";
import { lanNameChange } from "../access/lan-name.ts";
import { admittedLans, lanAccessOf } from "../access/lan-rule.ts";
import { parseRouting } from "../access/subnet-routes.ts";
import { parseBootNeeds } from "../guests/probed-needs.ts";
import { resolveIn } from "../hosts-file.ts";
import { ownLanOf } from "../own-lan.ts";
import { parseRemovedNode } from "../removed-node.ts";
import { countUnrest, lossTimes } from "../unrest.ts";
import { parseCondition } from "./host-condition.ts";
import type { InspectedNode, PingResults, PortAnswer } from "./inspected.ts";
import type { ProbeName } from "./node-probes.ts";
import { migrationsIn, unreadableIn } from "./probed-state.ts";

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
  const jobsText = joinJobs(text("copyJobs"), text("thinJobs"));
  const states = joinStates(text("copies"), text("thinCopies"));
  const jobs = jobsOf({ jobs: parseSections(jobsText), homes: owners ?? new Map() });
  const replicated = new Set(jobs.map(({ guest }) => guest));
  const processes = text("guestProcesses");
  const moves = migrationsIn(text("moves") ?? "", owners ?? new Map(), gathered?.clockMs ?? 0);
  const shaping = isLate("shaper") ? undefined : text("shaping");
  const prefs = prefsIn(text("prefs") ?? "");
  const addresses = parseAddresses(text("addresses") ?? "");
  const ownAddresses = addresses.map(({ address }) => address);
  const ownLan = ownLanOf(node.name, hosts ?? "", lansOf(addresses), [
    ...admittedLans(text("hostFirewall") ?? ""),
    ...parseGateways(text("routes") ?? ""),
  ]);
  const hasZfsJobs = jobs.some(
    ({ kind, guest, target }) => kind === "zfs" && [target, owners?.get(guest)].includes(node.name),
  );
  const pools = parsePools(gathered?.answers, hasZfsJobs);
  const spaceSamples = {
    datasets: usableState(ZFS_SAMPLES_STATE, text("zfsSamples")),
    thinPools: usableState(THIN_SAMPLES_STATE, text("thinSamples")),
  };
  return {
    ...node,
    ageMs: 0,
    upMs,
    isRead: (["conf", "key", "units", "packages"] as const).every((name) => answer(name) !== undefined),
    conf: text("conf"),
    masterConf: text("masterConf"),
    settings: members && answer("settings") && settingsIn(text("settings")),
    keyDigest: text("key")?.split(" ")[0],
    units: parseUnits([text("units"), text("networkUnit")].join("\n\n")),
    // The exit status is ignored, because it is 2 without quorum.
    quorum: parseQuorum(answer("quorum")?.stdout ?? ""),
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
    tailnet: tailnetIn(text("tailnet") ?? ""),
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
    lostAtMs: lossTimes(answer("unrest")?.stdout ?? "", answer("rings")?.stdout),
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
    addresses: ownAddresses,
    lanName: lanNameChange(node.name, hosts ?? "", ownAddresses, ownLan),
    served: parseServedNames(text("served") ?? ""),
    cabling: cablingIn(CABLING_PROBES.map((name) => text(name) ?? "").join("\0")),
    routing: prefs?.acceptRoutes || prefs?.acceptDns ? parseRouting(node.name, answer) : undefined,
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
    unreadableFiles: [
      ...unreadableIn(node.name, (name) => okText(gathered?.answers.get(name))),
      ...moves.unreadable,
    ],
    certificateDays: daysLeft(text("certificate") ?? ""),
    ifRemoved: parseRemovedNode(node.name, gathered),
    condition: parseCondition(node.name, answer),
    futureJobs: gathered && futureJobs(node.name, states, jobs, gathered.clockMs),
    failedCopies: failedCopies(states, jobs, text("spaceErrors"), gathered?.clockMs),
    poolsUnknown: pools.isUnknown || undefined,
    unhealthyPools: pools.unhealthy,
    savedSpace: usableState(SAVED_SPACE_STATE, text("savedSpace")),
    poolWatch: usableState(THIN_POOLS_STATE, text("thinPools")),
    replicatedPools: [...pools.space.values()].filter(({ guests }) =>
      guests.some((guest) => replicated.has(guest)),
    ),
    spaceSamples,
    trends: gathered && {
      datasets: trendsIn(spaceSamples.datasets, gathered.clockMs),
      thinPools: trendsIn(spaceSamples.thinPools, gathered.clockMs),
    },
    tickets: ticketsFrom(node.name, text("tickets"), text("uptime")),
    zfsRuns: zfsRuns(text("copies") ?? "", text("zfsRuns") ?? "", jobs, gathered?.clockMs ?? 0),
    ...(gathered && { replication: { jobs, states: parseReplicationState(states) } }),
    initialSyncs: initialSyncs(text("firstCopies") ?? "", gathered?.clockMs ?? 0, upMs),
    lateCopies: gathered && lateCopies(states, jobsText, gathered.clockMs),
    untriedJobs: untriedJobs(node.name, owners ?? new Map(), parseSections(jobsText), states),
    conflicts: parseConflicts(text("conflicts")),
    applied: gathered && {
      parts: [],
      ...usableState(APPLIED_STATE, text("applied")),
      nowMs: gathered.clockMs,
    },
    scheduledTests: usableState(TESTS_STATE, text("scheduledTests")),
    failovers: usableState(FAILOVERS_STATE, text("takeovers")),
    protection: protectionOf(node.name, owners ?? new Map(), text, answer("giveWay")),
    hasFailoverService: answer("takeoverUnit") && text("takeoverUnit") !== undefined,
    network: {
      // While /etc/pve is not mounted, every file in it seems to be missing.
      table:
        members && answer("networkTable")?.exitCode === 1 ? "missing" : networkTableIn(text("networkTable")),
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
        ? lanAccessOf(ownLan?.network, [text("firewall") ?? ""], text("hostFirewall") ?? "")
        : undefined,
  };
}

// The monitor sees most answers in many rounds, and these take the longest to parse.
const NODES = 8;
const prefsIn = rememberLast(parsePrefs, NODES);
const tailnetIn = rememberLast(parseStatus, NODES);
const CABLING_PROBES = ["addresses", "routes", "neighbours", "interfaces"] as const;
const cablingIn = rememberLast((texts: string) => {
  const [addresses = "", routes = "", neighbours = "", interfaces = ""] = texts.split("\0");
  return parseCabling({ addresses, routes, neighbours, interfaces });
}, NODES);
const settingsIn = rememberLast(parseSettings);
const networkTableIn = rememberLast((text: string | undefined) => usableState(NETWORK_STATE, text), NODES);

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
  const sent = Number(unix(/^(\d+) packets transmitted/m).exec(text)?.[1] ?? 1) - 1;
  return { sent, rttMs: counted(text).map(({ ms }) => ms), big: big && counted(big.stdout).length };
}

/** Parses the output of TRY_PORTS, whose lines look like "8006 silent". */
function parsePorts(text: string): Map<number, PortAnswer> {
  return new Map(
    [...text.matchAll(unix(/^(\d+) (open|refused|silent)$/gm))].map(([, port, answer]) => [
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
    const lines = block.split("\n");
    const value = (key: string) =>
      lines.find((line) => line.startsWith(`${key}=`))?.slice(key.length + 1) ?? "";
    const cannotStart =
      ["masked", "not-found"].includes(value("LoadState")) && value("ActiveState") !== "active";
    return [value("Id").replace(/\.service$/, ""), value(cannotStart ? "LoadState" : "ActiveState")] as const;
  });
  return new Map(units.filter(([id]) => id !== ""));
}

function parsePackages(text: string): Map<string, string> {
  return new Map(
    [...text.matchAll(unix(/^([^\s:]+)\S*\t(\S+)$/gm))].map(([, name = "", version = ""]) => [name, version]),
  );
}
