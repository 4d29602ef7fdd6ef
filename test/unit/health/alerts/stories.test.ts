import { expect, test } from "bun:test";
import { diagnoseCluster } from "../../../../src/health/doctor.ts";
import { livedInPair, monitorsOf, type PairOptions } from "../../../sim/churn.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { fillThinPool } from "../../../sim/thin-pools.ts";
import { breakSyncs, DAY_MS, during, markAway, ofKind, titlesOf } from "./owner.ts";

const HOME: PairOptions = { storage: "thin", guests: [20e9, 10e9] };
const matching = (...patterns: RegExp[]) => patterns.map((one) => expect.stringMatching(one));

function story(name: string, options: Partial<PairOptions>, play: (sim: Simulator) => Promise<void>): void {
  test(name, () => livedInPair({ ...HOME, ...options }, play));
}

async function serious(sim: Simulator): Promise<string[]> {
  const { findings } = await sim.run("pve1", (cluster) => diagnoseCluster(cluster, 8_000));
  return findings.flatMap(({ id, level }) => (level === "advice" ? [] : id));
}

const TESTED = { settings: { "test-failover": "sun 03:00" } };

story(
  "while the other site is off for three weeks, reminders come at growing intervals",
  TESTED,
  async (sim) => {
    await sim.crash("pve2");
    const sent = (await during(sim, 21)).filter(({ kind }) => kind !== "weekly");
    expect(titlesOf(sent)).toEqual(
      matching(/^pve2 is unreachable/, ...Array(3).fill(/^reminder: pve2 is unreachable/)),
    );
    for (const { text } of sent)
      expect(text).toContain("Guests 100, 101 are not protected until pve2 is back");
    const pauses = sent
      .slice(1)
      .map(({ atMs }, index) => Math.round((atMs - (sent[index]?.atMs ?? 0)) / DAY_MS));
    expect(pauses).toEqual([1, 3, 7]);
    await sim.boot("pve2");
    expect(titlesOf(await during(sim, 2))).toEqual(matching(/^resolved: pve2 is offline/));
  },
);

story(
  "an announced absence is quiet, also after it, and the weekly report has the data's age",
  TESTED,
  async (sim) => {
    await during(sim, 7);
    await markAway(sim);
    await sim.crash("pve2");
    const sent = await during(sim, 9);
    expect(await serious(sim)).toEqual([]);
    await sim.boot("pve2");
    await markAway(sim, true);
    expect(titlesOf([...sent, ...(await during(sim, 1))])).toEqual([]);
    const report = ofKind(sent, "weekly").at(-1)?.text;
    expect(report).toMatch(/Guests 100, 101: pve2 is offline on purpose\. .* up to \d+ days.* old/);
    expect(report).toMatch(/last test failover was \d+ days.* ago: 2 of 2 guests started/);
  },
);

story("a second guest whose replication fails is named, even after a dismissal", {}, async (sim) => {
  const broken = breakSyncs(sim).add("100");
  expect(titlesOf(await during(sim, 0.75))).toEqual(matching(/^replication of guest 100 /));
  monitorsOf(sim).dismiss(sim.node("pve2"), "replication:pve1");
  expect(titlesOf(await during(sim, 4))).toEqual([]);
  expect(await serious(sim)).toContain("replication");
  broken.add("101");
  expect(titlesOf(await during(sim, 2))).toEqual(
    matching(/^replication of guest 101 /, /^unresolved for .* \(and 1 more/),
  );
  broken.delete("100");
  expect(titlesOf(await during(sim, 0.5))).toEqual([]);
  broken.clear();
  expect(await during(sim, 0.5)).toMatchObject([
    { kind: "resolution", text: expect.stringContaining("guests 100, 101") },
  ]);
});

story(
  "a pool that passes the next limit is worse, and is resolved only when it has room",
  {},
  async (sim) => {
    const at = async (data: number, days = 0.5) =>
      titlesOf(await during(sim, days, () => fillThinPool(sim.node("pve2"), { data })));
    const aboutPool = (titles: string[]) => titles.filter((title) => /pool pve\/data on pve2 is/.test(title));
    expect(await at(0.855)).toEqual(matching(/^the thin pool pve\/data on pve2 is 85 % full/));
    const worse = await at(0.915, 2);
    expect(worse.filter((title) => /resolved: /.test(title))).toEqual([]);
    expect(
      monitorsOf(sim)
        .sent.map(({ title, text }) => `${title}\n${text}`)
        .join("\n"),
    ).toMatch(/worse: .* 91 % full/i);
    expect(aboutPool(await at(0.855))).toEqual(matching(/^better, but not resolved: .* 85 % full/));
    expect(await at(0.3)).toEqual(matching(/^resolved: the thin pool pve\/data on pve2 is 85 % full[^(]*$/));
  },
);

story("while home is down, the other node still reports its own pool", {}, async (sim) => {
  await sim.crash("pve1");
  await during(sim, 0.25);
  const sent = await during(sim, 0.5, () => fillThinPool(sim.node("pve2"), { data: 0.855 }));
  expect(titlesOf(sent)).toEqual(matching(/^the thin pool pve\/data on pve2 is 85 % full/));
  fillThinPool(sim.node("pve2"), {});
  expect(titlesOf(await during(sim, 0.25))).toEqual(matching(/^resolved: the thin pool/));
});

test.each([
  ["protection", [true, true]],
  [undefined, [false, false]],
] as const)(
  "with heartbeat-covers %p, a guest that no longer syncs stops the heartbeat: %p",
  (covers, stopped) =>
    livedInPair({ ...HOME, settings: covers ? { "heartbeat-covers": covers } : {} }, async (sim) => {
      const isStopped = () =>
        sim.nodes.map((node) => monitorsOf(sim).messengerOn(node).stopsHeartbeat !== undefined);
      const broken = breakSyncs(sim).add("100");
      await during(sim, 0.75);
      expect(isStopped()).toEqual([...stopped]);
      broken.clear();
      await during(sim, 0.5);
      expect(isStopped()).toEqual([false, false]);
    }),
);

story(
  "one node sends the weekly report, whichever is off, and whatever restarts",
  { syncMinutes: 720 },
  async (sim) => {
    const monitors = monitorsOf(sim);
    const week = async () => {
      const sent = await during(sim, 8, () => {
        for (const node of sim.nodes.filter(({ isOn }) => isOn)) monitors.restart(node);
      });
      return ofKind(sent, "weekly").map(({ node }) => node);
    };
    expect(await week()).toEqual(["pve1"]);
    expect(monitors.sent).toMatchObject([
      { level: "good", title: "tailmox: weekly report: both guests are protected" },
    ]);
    await sim.crash("pve1");
    expect(await week()).toEqual(["pve2"]);
    await sim.boot("pve1");
    expect(await week()).toEqual(["pve1"]);
  },
);

story(
  "the weekly report can be switched off",
  { syncMinutes: 720, settings: { "weekly-report": "off" } },
  async (sim) => {
    expect(await during(sim, 9)).toEqual([]);
  },
);
