import { readLinks, readRelay, setLink } from "../lab/fabric/relay-control.ts";
import { median, pingFrom } from "../lab/measure.ts";
import { labExists, loadLab } from "../lab/store.ts";
import { WIRE_SHARE } from "../src/links/bandwidth/stream.ts";
import { type Fixture, fixtureOf, startFixture } from "../test/scenarios/fixture.ts";
import { sendBulk } from "./bulk.ts";

/** A thin line before pve1, and the streams that fill it. */
export interface Line {
  readonly rateMbit: number;
  readonly rttMs: number;
  /** In each direction. */
  readonly loss: number;
  /** Bytes that wait before the line, as in the router of a home. */
  readonly queueBytes: number;
  readonly streams: number;
}

/** From an easy way to a far one with a deep queue. */
const WAYS = [
  [20, 0, 3_000_000],
  [20, 0.005, 64_000],
  [100, 0, 64_000],
  [100, 0.0005, 3_000_000],
] as const;

/** With 100 Mbit/s it is a single copy to a host far away. */
export const LINES: readonly Line[] = [
  ...shared(10),
  ...shared(50),
  ...[0, 0.0005, 0.005].map((loss) => ({
    ...{ rateMbit: 100, rttMs: 100, loss },
    ...{ queueBytes: 1_000_000, streams: 1 },
  })),
  ...shared(200),
];

function shared(rateMbit: number): Line[] {
  return WAYS.map(([rttMs, loss, queueBytes]) => ({ rateMbit, rttMs, loss, queueBytes, streams: 3 }));
}

/** One line as Proxmox comes, and after `tailmox bandwidth apply`. */
export interface FullLine extends Line {
  /** A change in /etc/pve while nothing else is sent. */
  readonly idleMs: number;
  readonly before: Loaded;
  readonly after: Loaded;
}

interface Loaded {
  /** A change in /etc/pve. */
  readonly writeMs: number;
  readonly pingMs: number | null;
  /** Payload: at most 92 % of what the line carries, the rest is the tunnel's. */
  readonly bulkMbit: number;
  /** Share of the packets that the lab's internet delivered over 5 ms too late: the machine was too busy then. */
  readonly late: number;
}

/** What a full line costs the cluster, and how much of it bulk data gets, before and after. Some 15 min. */
export async function benchBandwidth(): Promise<void> {
  const fixture = await membersInLab("bench-bandwidth");
  try {
    console.log(HEADING);
    const measure = lineMeasurer(fixture);
    for (const line of LINES) console.log(row(await measure(line)));
  } finally {
    await fixture.close();
  }
}

/** Three members, as an earlier run has left them, or made again. */
export async function membersInLab(lab: string): Promise<Fixture> {
  if (labExists(lab)) return fixtureOf(await loadLab(lab));
  const fixture = await startFixture(lab, { defaultLink: { rttMs: 20 } });
  for (const name of NAMES) await done(fixture, name, ["up", ...(name === "pve1" ? ["--create"] : [])]);
  for (const name of NAMES) await fixture.sh(name, PROXMOX_TCP);
  return fixture;
}

/** Measures one line after the other. What is set is made again only where the rate changes: that takes 20 s. */
export function lineMeasurer(fixture: Fixture): (line: Line) => Promise<FullLine> {
  let shared: number | undefined;
  return async (line) => {
    if (shared === undefined) {
      for (const name of ["pve2", "pve3"]) await note(fixture, name, { up: 1000, down: 1000 });
    }
    if (shared !== line.rateMbit) await share(fixture, line.rateMbit);
    shared = line.rateMbit;
    await setLines(fixture, line);
    await everywhere(fixture, "stop");
    const idleMs = await writeMs(fixture, 4);
    const before = await underLoad(fixture, line);
    await everywhere(fixture, "start");
    return { ...line, idleMs, before, after: await underLoad(fixture, line) };
  };
}

/** pve1 has the thin line, and its owner says so. */
async function share(fixture: Fixture, rateMbit: number): Promise<void> {
  await note(fixture, "pve1", { up: rateMbit, down: 1000 });
  await done(fixture, "pve1", ["bandwidth", "apply"]);
}

/** What the owner of a host says of its line, Mbit/s. */
export function note(fixture: Fixture, name: string, line: { up: number; down: number }): Promise<void> {
  const given = ["--up", `${line.up}mbit`, "--down", `${line.down}mbit`];
  return done(fixture, "pve1", ["bandwidth", "measure", name, ...given]);
}

async function setLines({ plan }: Fixture, { rateMbit, rttMs, loss, queueBytes }: Line): Promise<void> {
  await setLink(plan, "pve2", "pve3", { rttMs });
  await setLink(plan, "pve1", "pve3", { rttMs, loss });
  await setLink(plan, "pve1", "pve2", { rttMs, loss });
  await setLink(plan, "pve1", "pve2", { rateMbit, queueBytes }, { oneWay: true });
}

export const NAMES = ["pve1", "pve2", "pve3"] as const;

/** Hosts of the lab have BBR as their default, those of Proxmox have CUBIC: by the routes that Tailscale has made. */
export const PROXMOX_TCP = `ip route show table 52 | grep '^100[.]64' | while read -r to rest; do
  ip route replace "$to" $rest table 52 congctl cubic
done`;

export async function done(fixture: Fixture, name: string, argv: readonly string[]): Promise<void> {
  const isUp = argv[0] === "up";
  const said = isUp
    ? await fixture.up(name, ...argv.slice(1))
    : await fixture.tailmox(name, ...argv, "--yes");
  if (said.exitCode !== 0) throw new Error(`tailmox ${argv.join(" ")}: ${said.text}`);
}

export async function everywhere(fixture: Fixture, verb: "start" | "stop"): Promise<void> {
  await Promise.all(NAMES.map((name) => fixture.sh(name, `sh /var/lib/tailmox/bandwidth.sh ${verb}`)));
}

const LOAD_S = 9;

export async function underLoad(
  fixture: Fixture,
  { rateMbit, queueBytes, streams }: Pick<Line, "rateMbit" | "queueBytes" | "streams">,
): Promise<Loaded> {
  const { plan, host } = fixture;
  const begun = await deliveries(fixture);
  const load = { from: host("pve1"), to: host("pve2"), streams, seconds: LOAD_S, port: 60_000 };
  const sending = sendBulk(plan, load);
  await Bun.sleep(3_000);
  const address = (await fixture.sh("pve2", "tailscale ip -4")).trim();
  const [busyMs, ping] = await Promise.all([writeMs(fixture, 5), pingFrom(host("pve1").namespace, address)]);
  const bulkMbit = await sending;
  const ended = await deliveries(fixture);
  // What waits before the line has to be gone when the next thing is measured.
  await Bun.sleep(500 + (queueBytes * 8) / 1000 / rateMbit);
  const late = (ended.late - begun.late) / (ended.packets - begun.packets);
  return { writeMs: busyMs, pingMs: ping.medianMs ?? null, bulkMbit, late };
}

async function deliveries({ plan }: Fixture) {
  const [links, { timing }] = await Promise.all([readLinks(plan), readRelay(plan)]);
  const packets = links.reduce(
    (sum, { forth, back }) => sum + forth.counters.packets + back.counters.packets,
    0,
  );
  return { packets, late: timing.late };
}

/**
 * The median of the changes of a small file in so many seconds; at least one. Each begins at any moment of the token's
 * way round, as a click does: one right after the other they would all meet it, or all just miss it.
 */
export async function writeMs(fixture: Fixture, seconds: number): Promise<number> {
  const script = `end=$((SECONDS + ${seconds}))
    while [ $SECONDS -lt $end ]; do
      sleep 0.$((100 + RANDOM % 200))
      from=\${EPOCHREALTIME/./}; echo $from >/etc/pve/bench-write; echo $((\${EPOCHREALTIME/./} - from))
    done`;
  const times = (await fixture.sh("pve1", script)).trim().split("\n").map(Number);
  return (median(times) ?? Number.NaN) / 1000;
}

/** How much of a line its bulk data fills, with what the tunnel puts around each packet. */
export function filled(rateMbit: number, { bulkMbit }: Pick<Loaded, "bulkMbit">): number {
  return (bulkMbit * WIRE_SHARE) / rateMbit;
}

export const HEADING =
  "Mbit/s  RTT    loss    queue streams | a change: idle, before, after | bulk: before, after | late";

export function row({ rateMbit, rttMs, loss, queueBytes, streams, idleMs, before, after }: FullLine): string {
  const line = [`${rateMbit}`.padStart(6), `${rttMs}`.padStart(4), `${loss * 100} %`.padStart(7)];
  const ms = [idleMs, before.writeMs, after.writeMs].map((one) => one.toFixed(0).padStart(6));
  const bulk = [before, after].map(({ bulkMbit }) => bulkMbit.toFixed(1).padStart(6));
  const ratio = (after.writeMs / idleMs).toFixed(2);
  const late = [before, after].map((one) => `${(one.late * 100).toFixed(1)} %`);
  return [
    `${line.join(" ")} ${`${queueBytes / 1000} kB`.padStart(8)} ${streams}`,
    `${ms.join(" ")} ms (${ratio})`,
    `${bulk.join(" ")} (${(100 * filled(rateMbit, after)).toFixed(0)} %)`,
    late.join(" "),
  ].join(" | ");
}
