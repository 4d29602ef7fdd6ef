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
 * Counts the link failures and token timeouts in corosync's log (docs/facts/corosync.md#tools-and-log-lines), except those
 * around the beginning and the end of an outage. The lines of an older monitor have no times, and all count.
 */
export function countUnrest(log: string, nowMs = 0): Unrest {
  const events = log
    .split("\n")
    .map((line) => {
      const [, host, state] = /host: (\d+) link: 0 is (down|up)/.exec(line) ?? [];
      return { line, host: Number(host), state, atS: Number(/^\d+\.\d+/.exec(line)?.[0]) };
    })
    .filter(
      ({ line, state }) =>
        state !== undefined || /A processor failed, forming|Engine .*starting up/.test(line),
    )
    // With --grep and -n, some versions of journalctl print the newest line first.
    .sort((a, b) => a.atS - b.atS || 0);
  const edges: number[] = [];
  const downSince = new Map<number, number>();
  // A link is down from the start of corosync, or of the log, until it first comes up.
  let beganS = nowMs / 1000 - 3_600;
  for (const { line, host, state, atS } of events) {
    if (line.includes("starting up")) beganS = atS;
    if (state === "down" && !downSince.has(host)) downSince.set(host, atS);
    if (state !== "up") continue;
    const sinceS = downSince.get(host) ?? beganS;
    if (atS - sinceS >= OUTAGE_S) edges.push(sinceS, atS);
    downSince.delete(host);
  }
  edges.push(...[...downSince.values()].filter((sinceS) => nowMs / 1000 - sinceS >= OUTAGE_S));
  const counted = events.filter(({ atS }) => !edges.some((edgeS) => Math.abs(atS - edgeS) <= EDGE_S));
  const byHost = Map.groupBy(
    counted.filter(({ state }) => state === "down"),
    ({ host }) => host,
  );
  return {
    linksDown: new Map([...byHost].map(([host, { length }]) => [host, length])),
    ringsBroken: counted.filter(({ line }) => line.includes("processor failed")).length,
  };
}
