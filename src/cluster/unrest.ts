/** What corosync logged within the last hour, apart from outages. */
export interface Unrest {
  /** How often the link to each other node went down, by node ID. */
  readonly linksDown: ReadonlyMap<number, number>;
  readonly ringsBroken: number;
}

/** No timeout that `tailmox tune` would set bridges this long a silence. */
const OUTAGE_S = 120;
/** Links may come and go for a while when a site fails, and when its router and its nodes come back. */
const EDGE_S = 120;

/**
 * Counts the link failures and token timeouts in corosync's log (docs/dev/facts/corosync.md#tools-and-log-lines), except those
 * around the beginning and the end of an outage.
 *
 * knet does not always log that a link is up, so `rings` has the lines about membership changes. It is undefined if they
 * were not read in time.
 */
export function countUnrest(log: string, nowMs = 0, rings?: string): Unrest {
  const events = eventsOf(log, rings);
  const edges = edgesOfOutages(events, nowMs / 1000, rings !== undefined);
  const counted = events.filter(({ atS }) => !edges.some((edgeS) => Math.abs(atS - edgeS) <= EDGE_S));
  const byHost = Map.groupBy(
    counted.filter(({ kind }) => kind === "down"),
    ({ host }) => host,
  );
  return {
    linksDown: new Map([...byHost].map(([host, { length }]) => [host, length])),
    ringsBroken: counted.filter(({ kind }) => kind === "timeout").length,
  };
}

/** When corosync lost each node that has not returned since, by node ID and in ms since 1970. */
export function lossTimes(log: string, rings?: string): Map<number, number> {
  const lost = new Map<number, number>();
  for (const { kind, host, atS } of eventsOf(log, rings)) {
    if (kind === "start") lost.clear();
    if (kind === "up") lost.delete(host);
    // An earlier "down" may have ended without a line, unless the node has left soon after it.
    const isEarlier = atS * 1000 - (lost.get(host) ?? 0) < OUTAGE_S * 1000;
    if ((kind === "down" || (kind === "left" && !isEarlier)) && !Number.isNaN(atS))
      lost.set(host, atS * 1000);
  }
  return lost;
}

function eventsOf(log: string, rings = ""): Event[] {
  // With --grep and -n, some versions of journalctl print the newest line first.
  return `${log}\n${rings}`
    .split("\n")
    .flatMap(eventsIn)
    .sort((a, b) => a.atS - b.atS || 0);
}

interface Event {
  readonly kind: "start" | "timeout" | "down" | "left" | "up";
  readonly host: number;
  readonly atS: number;
}

function eventsIn(line: string): Event[] {
  if (!/link: 0|Members|starting up|processor failed/.test(line)) return [];
  const atS = Number(/^\d+\.\d+/.exec(line)?.[0]);
  if (/Engine [^\n]*starting up/.test(line)) return [{ kind: "start", host: 0, atS }];
  if (line.includes("A processor failed, forming")) return [{ kind: "timeout", host: 0, atS }];
  const each = (kind: Event["kind"], ids: RegExp) =>
    (ids.exec(line)?.[1]?.match(/\d+/g) ?? []).map((id) => ({ kind, host: Number(id), atS }));
  return [
    ...each("down", /host: (\d+) link: 0 is down/),
    ...each("left", / left:([ \d]+)/),
    ...each("up", /host: (\d+) link: 0 is up/),
    ...each("up", /Members joined:([ \d]+)/),
  ];
}

/** The times at which outages began and ended. The start of corosync ends one of this node. */
function edgesOfOutages(events: readonly Event[], nowS: number, hasRings: boolean): number[] {
  const edges: number[] = [];
  const links = new Map<number, "up" | { readonly sinceS: number; readonly hasLeft: boolean }>();
  // A link is down from the start of corosync, or of the log, until it first comes up.
  let beganS = nowS - 3_600;
  for (const { kind, host, atS } of events) {
    const link = links.get(host);
    const down = link === "up" ? undefined : link;
    if (kind === "start") {
      beganS = atS;
      edges.push(atS);
    }
    if (kind === "down" && !down?.hasLeft) links.set(host, { sinceS: atS, hasLeft: !hasRings });
    if (kind === "left" && !down?.hasLeft)
      links.set(host, { sinceS: down && atS - down.sinceS < OUTAGE_S ? down.sinceS : atS, hasLeft: true });
    if (kind !== "up") continue;
    const sinceS = down?.sinceS ?? beganS;
    if (link !== "up" && atS - sinceS >= OUTAGE_S) edges.push(sinceS, atS);
    links.set(host, "up");
  }
  const open = [...links.values()].flatMap((link) => (link !== "up" && link.hasLeft ? link.sinceS : []));
  return [...edges, ...open.filter((sinceS) => nowS - sinceS >= OUTAGE_S)];
}
