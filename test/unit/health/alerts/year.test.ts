import { expect, test } from "bun:test";
import { livedInPair, monitorsOf } from "../../../sim/churn.ts";
import type { Sent } from "../../../sim/monitors.ts";
import { configOn } from "../../../sim/programs/guests.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { fillThinPool } from "../../../sim/thin-pools.ts";
import { breakSyncs, DAY_MS, during, markAway, ofKind, setJob, titlesOf } from "./owner.ts";

/** The usual run has the same mishaps, with fewer quiet days between them. TAILMOX_FAULTS=1 also prints the messages. */
const IS_LONG = Boolean(process.env.TAILMOX_FAULTS);
const QUIET_DAYS = IS_LONG ? 33.75 : 1;
const HOME = {
  storage: "thin",
  guests: [45e9, 25e9, 10e9, 4e9],
  settings: { "test-failover": "sun 03:00" },
} as const;

/** Each has the titles that it must cause, in order. */
const MISHAPS: readonly (readonly [(sim: Simulator) => Promise<unknown>, ...RegExp[]])[] = [
  [
    async function theOtherNodeReboots(sim) {
      await sim.crash("pve2");
      await sim.boot("pve2");
    },
  ],
  [
    async function theParentsLoseTheirInternetForHalfADay(sim) {
      await sim.partition("pve2");
      await during(sim, 0.5);
      await sim.partition();
    },
    /^pve2 is unreachable/,
    // This one is only a mail, which leaves when the internet is back.
    /^pve1 is unreachable/,
    /^resolved: pve2/,
  ],
  [
    async function theParentsUnplugTheirNodeForThreeWeeks(sim) {
      await sim.crash("pve2");
      await during(sim, 21);
      await sim.boot("pve2");
    },
    /^pve2 is unreachable/,
    ...Array(3).fill(/^reminder: pve2/),
    /^resolved: pve2/,
  ],
  [
    async function theOwnerAnnouncesAnAbsence(sim) {
      await markAway(sim);
      await sim.crash("pve2");
      await during(sim, 14);
      await sim.boot("pve2");
      await markAway(sim, true);
    },
  ],
  [
    async function twoSyncsBreakOneAfterTheOther(sim) {
      const broken = breakSyncs(sim).add("101");
      await during(sim, 2);
      broken.add("103");
      await during(sim, 2);
      broken.clear();
    },
    /^replication of guest 101/,
    /^unresolved.* 101/,
    /^replication of guest 103/,
    /^unresolved.*and 1 more/,
    /^resolved: replication/,
  ],
  [
    async function theOwnerDisablesAJobAndForgetsIt(sim) {
      await setJob(sim, "102", false);
      await during(sim, 8);
      await setJob(sim, "102", true);
    },
    /^replication job .* is disabled/,
    ...Array(2).fill(/^unresolved.* is disabled/),
    /^resolved: replication job/,
  ],
  [
    async function otherDataFillsThePoolAtHome(sim) {
      for (const data of [0.84, 0.91]) {
        await during(sim, 3, () => fillThinPool(sim.node("pve1"), { data }));
      }
      fillThinPool(sim.node("pve1"), {});
    },
    /so tailmox deleted restore points/,
    /^the thin pool .* is 8. % full/,
    /^worse: .* is 9. % full/,
    /^unresolved.* is 9. % full/,
    /^resolved: the thin pool/,
  ],
  [
    async function homeLosesPowerForANight(sim) {
      await sim.crash("pve1");
      await during(sim, 0.5);
      await sim.boot("pve1");
    },
    /^pve1 is unreachable/,
    /^resolved: pve1/,
  ],
  [
    async function aGuestOutgrowsTheOtherNodeAndTheOwnerAcceptsThat(sim) {
      const home = sim.node("pve1");
      sim.node("pve2").write("/proc/cpuinfo", "processor\t: 0\nmodel name\t: Simulated CPU\n".repeat(4));
      const { path, text } = configOn(home, "100");
      home.write(path, `cores: 8\n${text.replace(/^cores: .*\n/m, "")}`);
      await during(sim, 2);
      monitorsOf(sim).dismiss(home, "guest-cannot-start:100");
      await during(sim, 3);
    },
    /^guest 100 cannot start/,
    /^unresolved.* cannot start/,
  ],
];

function print(sent: readonly Sent[]): void {
  for (const { atMs, node, kind, level, title, text } of sent)
    process.stdout.write(
      `\n=== ${new Date(atMs).toUTCString()}, ${node}, ${kind}, ${level}\n${title}\n${text}\n`,
    );
  const counts = [...Map.groupBy(sent, ({ kind }) => kind)].map(([kind, some]) => `${some.length} ${kind}`);
  process.stdout.write(`\n${counts.join(", ")}\n`);
}

test("a year with ordinary mishaps has a few messages about each, and otherwise only the weekly report", () =>
  livedInPair(HOME, async (sim) => {
    const { sent } = monitorsOf(sim);
    const startMs = sim.clock.now();
    const got: Record<string, string[]> = {};
    for (const [mishap] of MISHAPS) {
      const known = sent.length;
      await during(sim, 0.25);
      await mishap(sim);
      await during(sim, QUIET_DAYS);
      got[mishap.name] = titlesOf(sent.slice(known));
    }
    if (IS_LONG) print(sent);
    const wanted = MISHAPS.map(([{ name }, ...titles]) => [
      name,
      titles.map((one) => expect.stringMatching(one)),
    ]);
    expect(got).toEqual(Object.fromEntries(wanted));
    const times = [startMs, ...ofKind(sent, "weekly").map(({ atMs }) => atMs), sim.clock.now()];
    const gaps = times.slice(1).map((ms, index) => (ms - (times[index] ?? 0)) / DAY_MS);
    expect(Math.max(...gaps)).toBeLessThan(9);
    expect(Math.min(...gaps.slice(0, -1))).toBeGreaterThanOrEqual(6);
  }));
