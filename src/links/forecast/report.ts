import { counted, wrap } from "../../format.ts";
import type { Forecast, ForecastOptions, RingForecast } from "./forecast.ts";
import type { NodeIds } from "./ring.ts";
import { perTime, type Rating, ratePerTime } from "./verdict.ts";

/** Formats the forecast for the terminal, with the verdict first and the next command last. */
export function forecastLines(
  judged: Forecast,
  ids: NodeIds,
  compared: Compared,
  { settings, ha, isMeasured }: { settings: string; ha: boolean; isMeasured: boolean },
): string[] {
  const { verdict, ring } = judged;
  const colour = verdict.colour.toUpperCase();
  const others = verdict.reasons.slice(1).map(({ text }) => `Also: ${text}.`);
  const rows: [string, string | undefined][] = [
    [
      "ring order",
      `${ring.order.join(" -> ")}; one token rotation takes ${ms(ring.rotationMs)}${betterRing(judged)}`,
    ],
    ["/etc/pve", fileChange(judged)],
    ["node failure", outages(judged)],
    ["node join", joining(judged)],
    ["stability", stability(judged, compared)],
    ["short outage", cutOff(judged)],
    ["packet loss", measurement(judged)],
    ["HA fencing", ha ? fencing(judged) : undefined],
    ["weakest link", weakest(judged)],
    ["headroom", headroom(judged)],
    ["untested", beyond(judged)],
    ...idRows(judged, ids),
  ];
  return withoutNoBreak([
    ...wrap(sentence(verdict, ring.order.length, compared, settings), `${colour.padEnd(7)}`, "       "),
    ...others.flatMap((text) => wrap(text, "       ", "       ")),
    "",
    ...rows.flatMap(([name, text]) =>
      text === undefined ? [] : wrap(text, `  ${name.padEnd(14)}`, " ".repeat(16)),
    ),
    "",
    ...wrap(
      `Settings: ${settings}. The model matches tests with real corosync within a factor of 3. It ignores Tailscale restarts, and includes bursts of packet loss only if the matrix lists them (see tailmox help latency).`,
      "",
      "",
    ),
    ...wrap(nextCommand(judged, settings, isMeasured), "Next: ", "      "),
  ]);
}

/** Turns no-break spaces into ordinary ones, once the lines have been wrapped. */
export function withoutNoBreak(lines: readonly string[]): string[] {
  return lines.map((line) => line.replaceAll(NO_BREAK, " "));
}

/** This keeps a figure and its unit together while lines are wrapped. */
const NO_BREAK = "\u00a0";

function betterRing({ ring }: Forecast): string {
  return isShorter(ring) ? ` (${ms(ring.best.rotationMs)} in the best order)` : "";
}

function fileChange({ figures }: Forecast): string {
  const { mean, p99 } = figures.writeLatencyMs;
  return `a small change takes about ${ms(figures.fileChangeMs)}; a corosync message waits ${ms(mean)} on average (99th percentile: ${ms(p99)})`;
}

function outages({ figures, ring }: Forecast): string {
  const { crash, leave } = figures.outageMs;
  const stalled = `configuration changes are blocked for ${ms(crash)} after a power failure, or for ${ms(leave)} after a clean shutdown`;
  return ring.order.length > 2
    ? stalled
    : `${stalled}; with two nodes and no QDevice, they stay blocked until the node returns`;
}

function joining({ figures }: Forecast): string {
  return `configuration changes pause for ${ms(figures.joinMs.stall)}; the new node is ready after ${ms(figures.joinMs.usable)}`;
}

function fencing({ watchdog: { limitMs, marginMs } }: Forecast): string {
  const margin = marginMs < 0 ? `exceeds that by ${ms(-marginMs)}` : `leaves a margin of ${ms(marginMs)}`;
  return `HA fences a node that cannot write for ${ms(limitMs)}; a node failure ${margin}`;
}

function stability({ changes }: Forecast, { name, outlook }: Compared): string {
  const other = `with ${name} settings, ${outlook.changes ? rate(outlook.changes.mean) : "the cluster cannot form"}`;
  if (changes === undefined) return `the cluster cannot form; ${other}`;
  const [low, high] = [changes.low, changes.high].map((end) => rate(end));
  const interval = low === high ? "" : ` (between ${low} and ${high})`;
  return `${perTime(changes.mean)}${interval}; ${other}`;
}

/** Describes the cost of one node being unreachable for a while. */
function cutOff({ silences }: Forecast): string | undefined {
  const free = silences.findLast(({ changes }) => changes === 0);
  const costly = silences.filter(({ changes }) => changes > 0);
  const count = (changes: number) => (changes < 0.05 ? "less than 0.1" : changes.toFixed(1));
  const parts = [
    ...(free ? [`up to ${ms(free.ms)} has no effect`] : []),
    ...costly.map(({ ms: length, changes }, index) =>
      index === 0
        ? `${ms(length)} causes ${count(changes)} membership changes`
        : `${ms(length)} causes ${count(changes)}`,
    ),
  ];
  return parts.length === 0 ? undefined : `one node unreachable for ${parts.join(", ")}`;
}

function measurement({ measured }: Forecast): string {
  const { fewestProbes, linksWithoutLoss, lossBound, wanted } = measured;
  const bound = `${(lossBound * 100).toFixed(lossBound < 0.01 ? 2 : 1)} %`;
  if (linksWithoutLoss > 0) {
    return `not measured in ${counted(linksWithoutLoss, "link direction")}; 0.05 % is assumed, and up to ${bound} is considered possible`;
  }
  if (fewestProbes === undefined)
    return `up to ${bound}, taken as given because the matrix has no ping counts`;
  const seen = `may be as high as ${bound}, based on at least ${fewestProbes} pings per link`;
  return wanted === undefined
    ? seen
    : `${seen}; ${wanted.probes} pings (tailmox latency --duration ${wanted.minutes}m --save FILE) could lower the worst-case rate of membership changes to ${rate(wanted.wouldBound)}`;
}

function weakest({ weakest: { pair, host }, ring }: Forecast): string {
  const loss = pair.loss === undefined ? "loss unknown" : `${(pair.loss * 100).toFixed(1)} % loss each way`;
  const where = `${pair.names.join(" and ")} (${ms(pair.rttMs)}, ${loss})`;
  if (host === undefined) return where;
  const { rotationMs, verdict } = host.without;
  const share = ring.rotationMs === 0 ? 0 : Math.round((1 - rotationMs / ring.rotationMs) * 100);
  const part = share > 0 ? ` (${share} % less)` : "";
  return `${where}. The weakest node is ${host.name}: without it, a rotation would take ${ms(rotationMs)}${part} and the verdict would be ${verdict.toUpperCase()}`;
}

function headroom({ moreHosts, verdict }: Forecast): string | undefined {
  if (verdict.colour === "red") return undefined;
  return moreHosts === 0
    ? "one more node with similar latency would make the verdict worse"
    : `${counted(moreHosts, "more node")} with similar latency can join without making the verdict worse`;
}

/** Lists what lies outside the tested range, except for loss, which is among the verdict's reasons. */
function beyond({ beyond: { hosts, rtt } }: Forecast): string | undefined {
  const texts = [hosts, rtt].filter((text) => text !== undefined);
  return texts.length === 0 ? undefined : texts.join("; ");
}

function idRows({ ring }: Forecast, { planned, changes, joiners }: NodeIds): [string, string][] {
  const gain = isShorter(ring)
    ? `: a rotation would take ${ms(ring.best.rotationMs)} instead of ${ms(ring.rotationMs)}`
    : "";
  const best = ring.best.order.map((name, index) => `${name} ${ring.best.nodeids[index]}`).join(", ");
  const other = changes.map(({ name, nodeid }) => `${name} as ID ${nodeid}`).join(", ");
  const rows: [string, string][] = [];
  if (planned) rows.push(["node IDs", `${best}${gain} (the gaps leave room for more nodes)`]);
  for (const { name, nodeid, after, before, addsMs } of joiners) {
    const where = `${name} as ID ${nodeid}, between ${after} and ${before}`;
    rows.push(["joining host", `${where}, adds ${ms(addsMs)} to a rotation`]);
  }
  if (gain !== "" && changes.length > 0) {
    const how = "migrate its guests away, remove it from the cluster and join it again, one node at a time";
    rows.push(["better IDs", `${other}${gain}. A node cannot change its ID: ${how}`]);
  }
  return rows;
}

function nextCommand(
  { verdict, weakest: { host } }: Forecast,
  settings: string,
  isMeasured: boolean,
): string {
  const matrix = isMeasured ? "" : " --matrix FILE";
  if (settings !== "tuned") return `tailmox tune${matrix} --dry-run`;
  if (verdict.colour !== "red") return "tailmox up";
  const rest = host && host.without.verdict !== "red" ? ` --without ${host.name}` : "";
  return `tailmox forecast${matrix}${rest || " --without HOST..."}`;
}

/** A gain of less than 1 % does not count. */
function isShorter({ rotationMs, best }: Forecast["ring"]): boolean {
  return best.rotationMs < 0.99 * rotationMs;
}

/** Formats a rate briefly, such as `3.1 a day`. */
export function rate(perDay: number): string {
  const [figure, unit] = ratePerTime(perDay);
  return figure === "0" ? "none in years" : `${figure} ${unit}`;
}

/** Formats a time in a suitable unit, with a no-break space before the unit. */
export function ms(value: number): string {
  if (value >= 10_000) return `${Math.round(value / 1000)}${NO_BREAK}s`;
  if (value >= 1000) return `${(value / 1000).toFixed(1)}${NO_BREAK}s`;
  return `${value >= 10 ? Math.round(value) : value.toFixed(1)}${NO_BREAK}ms`;
}

/**
 * The output lists what the model leaves out, so that nobody assumes it is covered
 * (docs/dev/facts/corosync.md#not-measured).
 */
const NOT_MODELLED = [
  "bursts of packet loss that the matrix does not list, and simultaneous outages of several nodes",
  "restarts of tailscaled or of DERP relays, and nodes that are too busy to respond",
  "Proxmox's own state synchronization after a membership change",
  "more than one corosync link between two nodes",
] as const;

/** Builds the `result` of `tailmox forecast --json`. */
export function forecastResult(
  {
    ring,
    silences,
    weakest,
    moreHosts,
    watchdog,
    measured,
    totem,
    figures,
    changes,
    verdict,
    beyond,
  }: Forecast,
  compared: Compared,
  settings: string,
  { ha, seed, hours }: ForecastOptions,
) {
  const perDay = changes && { mean: changes.mean, low: changes.low, high: changes.high };
  return {
    verdict: verdict.colour,
    sentence: sentence(verdict, ring.order.length, compared, settings),
    reasons: verdict.reasons.map(({ text }) => text),
    settings,
    ha,
    ring,
    fileChangeMs: figures.fileChangeMs,
    writeLatencyMs: figures.writeLatencyMs,
    membershipChangesPerDay: perDay ?? null,
    linkDownsPerDay: changes?.linkDownsPerDay ?? null,
    outageMs: figures.outageMs,
    joinMs: figures.joinMs,
    survives: {
      tokensLostPerRotation: figures.survivesLosses,
      outageOfOnePairMs: figures.survivesOutageMs,
      outagesOfOneHost: silences,
    },
    watchdog,
    weakest,
    moreHosts,
    totem,
    timers: figures.timers,
    compared: {
      settings: compared.name,
      verdict: compared.outlook.verdict.colour,
      membershipChangesPerDay: compared.outlook.changes?.mean ?? null,
    },
    measured,
    simulation: changes ? { seed, hours, ...changes.simulation } : null,
    beyondMeasured: Object.values(beyond),
    notModelled: NOT_MODELLED,
  };
}

/** A second set of settings, forecast for comparison with the requested one. */
interface Compared {
  name: string;
  outlook: RingForecast;
}

/** States the verdict in one sentence, including the advice not to cluster at all where that applies. */
function sentence(verdict: Rating, hosts: number, compared: Compared, settings: string): string {
  const many = `${FROM_TWO[hosts - 2] ?? hosts} nodes`;
  const [first] = verdict.reasons;
  if (verdict.colour === "green" || first === undefined) return `${many} will form a stable cluster.`;
  if (verdict.colour === "amber") return `${many} will work as a cluster, but ${first.text}.`;
  if (settings !== "tuned" && compared.outlook.verdict.colour !== "red") {
    return `These settings will not work: ${first.text}. With tuned settings, the verdict would be ${compared.outlook.verdict.colour.toUpperCase()}.`;
  }
  return `Do not cluster these hosts: ${first.text}. Use separate clusters and Proxmox Datacenter Manager.`;
}

const FROM_TWO = ["Two", "Three", "Four", "Five", "Six", "Seven", "Eight", "Nine"];
