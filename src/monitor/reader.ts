import { watch, watchFile } from "node:fs";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { CLUSTER_FILES } from "../cluster/guests/cluster-facts.ts";
import { CONFIG_PROBES } from "../cluster/guests/guest-configs.ts";
import { probesFor } from "../cluster/inspection/node-probes.ts";
import { clock } from "../host/clock.ts";
import { type Answer, type Gathered, gatherArgv, type Probe, readGathered } from "../host/gather.ts";
import { undefinedIfMissing } from "../host/local.ts";
import { fillIn } from "../host/script.ts";
import { quote } from "../host/ssh.ts";
import { unitPath } from "../host/unit.ts";
import { NODE_PROBES } from "../placement/node-facts.ts";
import { STATS_QUERY } from "../pve/corosync/runtime.ts";
import { ADJUSTMENTS_FILE } from "../state/records/adjustments.ts";
import { FAILOVERS_FILE } from "../state/records/failover-format.ts";
import { NETWORK_UNIT } from "../state/records/network-status.ts";
import { withoutWakingDisks } from "../storage-tools/probes.ts";
import { ACTIONS_PROBE } from "./actions.ts";
import { guestsProbe } from "./guests.ts";
import READER_SCRIPT from "./monitor-reader.sh" with { type: "text" };
import { ALL_UNITS, splitUnits, UNIT_PROBES } from "./unit-probes.ts";

/**
 * The directory in which the reader leaves its results for the monitor.
 *
 * Most facts can only be read by root, and a user whom corosync admits through uidgid.d may also kill nodes and change
 * its settings (docs/dev/facts/corosync.md#who-may-ask-corosync). A small script therefore reads as root and takes no
 * input. The monitor, which is exposed to the network, sees only these files and can change nothing
 * (docs/dev/decisions.md#monitor).
 */
export const FACTS_DIR = "/run/tailmox-monitor/facts";

/** The file in that directory in which `tailmox doctor --dismiss` leaves its request. */
export const DISMISSALS = "dismissals";

/** The seconds between two rounds. The reader's cost is mostly starting programs, so it grows with the frequency. */
export const ROUND_S = 60;

/**
 * Probes that are expensive or rarely change run less often: "now" runs in every round, "often" in every 2nd and
 * "seldom" in every 20th. Each part includes those before it, so a round runs one program and writes one file.
 */
const PARTS = ["now", "often", "seldom"] as const;
type Part = (typeof PARTS)[number];

/** No probe may take longer, because the reader notices no change of the membership while it waits. */
const LONGEST_S = 15;

const { guestList, storages, jobs, thinJobs, haResources, haRules, haGroups } = CLUSTER_FILES;

/**
 * .members and the JSON files change with the membership, and with a failover or a failback, and the jobs at the end of an
 * initial sync. The reader then reads everything at once, because the recovery points and the guests' nodes matter most at
 * such a time. The others decide whether it reads the guests again for the checks of the guest network. Every edit of a
 * guest changes the guest list.
 */
const CHANGES: Probe = {
  argv: [
    "sha256sum",
    "--",
    ...["/etc/pve/.members", FAILOVERS_FILE, ADJUSTMENTS_FILE],
    ...[guestList, storages, jobs, thinJobs, haResources, haRules, haGroups],
  ],
  seconds: 5,
};

const NOW = ["quorum", "stats", "uptime", "init", "changes"];
const OFTEN = [
  ...["actions", "moves", "poolHealth", "poolSpace", "thinPools", "thinJobs", "thinCopies", "spaceErrors"],
  ...["guestList", "guestProcesses", "applied", "startUnit", "savedSpace", "zfsSamples", "thinSamples"],
  ...["conf", "masterConf", "members", "group", "pmxcfs", "tailnet", "copies", "copyJobs", "upgrade"],
  ...["ha", "haNote", "spareHosts", "lanRecord", "firstCopies", "takeovers", "scheduledTests"],
  ...["giveWay", "holds", "holdErrors", "networkTable", "qdeviceRecord", "settings", "tickets"],
  ...["fileSystems", "zfsRuns"],
];

function partOf(probe: string): Part {
  return NOW.includes(probe) ? "now" : OFTEN.includes(probe) ? "often" : "seldom";
}

/**
 * corosync logs each change of a link, the membership or the configuration
 * (docs/dev/facts/corosync.md#tools-and-log-lines). The reader follows the log, and so reacts at once without polling.
 */
const EVENTS = "link: [0-9]+ is (up|down)|Members\\[|Config reload requested";

/** The text of the reader, which repeatedly runs the probes of `status` and `doctor`. */
export function readerProgram({
  node,
  address,
}: {
  readonly node: string;
  readonly address: string;
}): string {
  const probes = readerProbes(node);
  const gather = gatherArgv({}, "").slice(0, -1);
  const probesOf = (part: Part) =>
    probes.filter(([name]) => !UNIT_PROBES.has(name) && PARTS.indexOf(partOf(name)) <= PARTS.indexOf(part));
  const argsOf = (chosen: readonly (readonly [string, Probe])[]) => {
    const limited = chosen.map(([name, { argv, seconds }]) => [
      name,
      { argv, seconds: Math.min(seconds, LONGEST_S) },
    ]);
    return gatherArgv(Object.fromEntries(limited), "")
      .slice(gather.length + 1)
      .map(quote)
      .join(" ");
  };
  return fillIn(READER_SCRIPT, {
    FACTS_DIR,
    ROUND_S,
    ADDRESS: quote(address),
    GATHER: gather.map(quote).join(" "),
    EVENTS: quote(EVENTS),
    NOW_PROBES: argsOf(probesOf("now")),
    OFTEN_PROBES: argsOf(probesOf("often")),
    SELDOM_PROBES: argsOf(probesOf("seldom")),
    // It joins a round only if a unit may have changed, and the file "units" keeps that round.
    UNIT_PROBES: argsOf([ALL_UNITS]),
    NETWORK_UNIT: quote(unitPath(NETWORK_UNIT)),
    NETWORK_PROBES: argsOf(probes.filter(([name]) => ["networkTable", "networkStatus"].includes(name))),
    GUESTS_PROBE: argsOf([["networkGuests", CONFIG_PROBES.guestConfigs]]),
  });
}

/** Every probe of the reader, with its name. */
export function readerProbes(node: string): (readonly [string, Probe])[] {
  const probes: Record<string, Probe> = {
    ...probesFor(node, [], false),
    // Each key is a request of its own to corosync, and travels to the other monitors.
    stats: { argv: [...STATS_QUERY, "stats.knet.node", "stats.srp.mcast_"], seconds: 6 },
    guests: guestsProbe(node),
    changes: CHANGES,
    actions: ACTIONS_PROBE,
    ...CONFIG_PROBES,
    ...NODE_PROBES,
  };
  return Object.entries(probes).map(([name, probe]) => [name, withoutWakingDisks(probe)]);
}

/**
 * Merges the reader's files, or returns undefined before its first round. Any error other than a missing file is
 * thrown, because it must not be mistaken for a host that is in no cluster.
 */
export async function readAnswers(folder = FACTS_DIR): Promise<OwnAnswers | undefined> {
  const read = await Promise.all(
    ["guests", ...PARTS, "units"].map(async (name) => {
      const text = await readFile(join(folder, name), "utf8").catch(undefinedIfMissing);
      const mark = text?.slice(0, text.indexOf(" ")) ?? "";
      const part = text === undefined ? undefined : readGathered(text, mark);
      return part ? [{ round: Number.parseInt(mark, 10), ...part, ...splitUnits(part) }] : [];
    }),
  );
  // Newer results replace older ones. They are ordered by round, because the clock may jump.
  const parts = read.flat().sort((a, b) => a.round - b.round);
  const newest = parts.at(-1);
  if (!newest) return undefined;
  const answers = new Map<string, Answer>();
  const late = new Set<string>();
  const readMs = new Map<string, number>();
  for (const part of parts) {
    for (const [name, answer] of part.answers) {
      answers.set(name, answer);
      late.delete(name);
    }
    for (const name of part.late) {
      answers.delete(name);
      late.add(name);
    }
    for (const name of [...part.answers.keys(), ...part.late]) readMs.set(name, part.clockMs);
  }
  const changing = [...readMs].filter(([name]) => partOf(name) !== "seldom");
  const oldestMs = Math.min(newest.clockMs, ...changing.map(([, ms]) => ms));
  return { clockMs: newest.clockMs, oldestMs, seldomMs: readMs.get("guestConfigs"), answers, late };
}

/** Returns a function that waits until the reader has finished a round since its previous call, but no longer than `ms`. */
export function watchReader(folder: string): (ms: number) => Promise<void> {
  let written = Promise.withResolvers<void>();
  // Many containers can use up the kernel's inotify instances.
  const poll = () => watchFile(folder, { interval: 2_000, persistent: false }, () => written.resolve());
  try {
    const onChange = (_: string, name: string | null) =>
      [...PARTS, DISMISSALS].some((one) => one === name) && written.resolve();
    watch(folder, { persistent: false }, onChange).on("error", poll);
  } catch {
    poll();
  }
  return async (ms) => {
    const cancel = clock.after(ms, written.resolve);
    await written.promise;
    cancel();
    written = Promise.withResolvers();
  };
}

export interface OwnAnswers extends Omit<Gathered, "clock"> {
  /** When the oldest of the frequently changing answers was read, by the same clock. */
  readonly oldestMs: number;
  /** When the facts about guests were read, unless that has failed. */
  readonly seldomMs?: number | undefined;
}
