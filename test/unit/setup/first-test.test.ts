/** The test failover that follows an initial sync for which `setup` does not wait. */

import { expect, spyOn, test } from "bun:test";
import * as notify from "../../../src/monitor/notify.ts";
import { QUEUE_FILE } from "../../../src/state/records/initial-syncs.ts";
import { readStatus } from "../../../src/status/overview.ts";
import { addLivedInGuest, setPoolSize } from "../../sim/churn.ts";
import { Monitors } from "../../sim/monitors.ts";
import { simulateLinks } from "../../sim/programs/links.ts";
import { serveDashboards } from "../../sim/programs/monitor.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { limitUplinks } from "../../sim/uplink.ts";
import { shell } from "../replication/auto/simulated.ts";
import { owner, setupWork } from "./simulated.ts";
import { acceptWebhooks, newOwner, prepareSetup, typeSetup, WEBHOOK } from "./typed.ts";

interface Story {
  readonly storage?: "zfs" | "thin";
  /** The owner's change of the selected stages. */
  readonly stages?: string;
  readonly before?: (sim: Simulator) => Promise<unknown>;
}

function afterSetup(
  { storage = "thin", stages = "", before }: Story,
  check: (sim: Simulator, monitors: Monitors) => Promise<void>,
) {
  return simulate({ nodes: 2, storage, namedSites: { home: ["pve1"], parents: ["pve2"] } }, async (sim) => {
    using _mail = spyOn(notify, "mailToRoot").mockReturnValue({ name: "mail", send: async () => undefined });
    serveDashboards(sim);
    simulateLinks(sim, { only: /^(?:tc|measure|cat -- \/sys|systemctl|corosync-cmap|sysctl)/ });
    for (const node of sim.nodes) setPoolSize(node, 140e9);
    await addLivedInGuest(sim, "100", 20e9);
    await addLivedInGuest(sim, "101", 1e9);
    await before?.(sim);
    limitUplinks(sim, 100);
    await sim.applySettings();
    await stagesOf(sim, stages);
    await check(sim, new Monitors(sim));
  });
}

async function stagesOf(sim: Simulator, changes = "") {
  const guide = owner(sim, [/Which stages/, changes]);
  const reports = await sim.run("pve2", setupWork(sim, { guide, skip: ["qdevice", "guest-network"] }));
  return Object.fromEntries(reports.map((one) => [one.id, one]));
}

/** Lets the timer and the monitors run for some hours, and returns the results that have been sent. */
async function passHours(sim: Simulator, monitors: Monitors, hours: number) {
  for (let round = 0; round < 6 * hours; round++) {
    await sim.applySettings();
    await sim.wait(600_000);
    await monitors.round();
  }
  return monitors.sent.filter(({ kind }) => kind === "first test");
}

const testStatus = async (sim: Simulator) =>
  (await sim.run("pve1", (cluster) => readStatus(cluster, 0))).cluster?.testFailover;

test.each([
  ["thin", ""],
  ["zfs", ""],
  ["thin", "-scheduled-tests"],
] as const)(
  "on %s with the stages %p, the test follows by itself, and one message has its result",
  (storage, stages) =>
    afterSetup({ storage, stages }, async (sim, monitors) => {
      const waiting = await stagesOf(sim, stages);
      for (const id of ["replication", "test-failover"])
        expect(waiting[id]).toMatchObject({ state: "waiting", endsByItself: true });
      expect((await testStatus(sim))?.waiting).toContain("100");

      const sent = await passHours(sim, monitors, 4);
      expect(sent).toMatchObject([
        { level: "good", title: expect.stringContaining("2 of 2 guests started") },
      ]);
      expect(await testStatus(sim)).toMatchObject({
        schedule: stages === "" ? "sun 03:00" : null,
        waiting: [],
        guests: [{ outcome: "passed" }, { outcome: "passed" }],
      });
      expect((await stagesOf(sim, stages))["test-failover"]?.state).toBe("done");

      // The other node takes over the alerts, and must know that this one has been sent.
      monitors.restart(sim.node("pve2"));
      await sim.crash("pve1");
      for (let round = 0; round < 5; round++) await sim.wait(120_000).then(() => monitors.round());
      expect(monitors.sent.filter(({ kind }) => kind === "first test")).toHaveLength(1);
    }),
);

test("the test still follows by itself if the initial sync has ended before setup's summary", () =>
  afterSetup({ storage: "zfs" }, async (sim, monitors) => {
    while (sim.node("pve1").read(QUEUE_FILE) !== undefined) await sim.wait(1_000);
    expect((await stagesOf(sim, "-test-failover"))["test-failover"]).toMatchObject({
      state: "waiting",
      endsByItself: true,
    });
    expect(await passHours(sim, monitors, 1)).toMatchObject([{ level: "good" }]);
  }));

test("no test follows if the owner has not chosen it", () =>
  afterSetup({ stages: "-test-failover" }, async (sim, monitors) => {
    expect(await passHours(sim, monitors, 3)).toEqual([]);
    expect(await testStatus(sim)).toMatchObject({ waiting: [], guests: [] });
  }));

test("a guest that is deleted during its initial sync does not hold up the result", () =>
  afterSetup({}, async (sim, monitors) => {
    await shell(sim, "pve1", "qm stop 100");
    await shell(sim, "pve1", "qm destroy 100 --purge");
    const [sent] = await passHours(sim, monitors, 2);
    expect(sent?.title).toContain("1 of 2 guests started, 1 skipped");
    expect(sent?.text).toContain("Guest 100 was skipped: it was changed or deleted before its turn.");
  }));

test("if no guest starts at boot, the others are tested, as setup itself would", () => {
  const before = async (sim: Simulator) => {
    for (const id of ["100", "101"]) await shell(sim, "pve1", `qm set ${id} --onboot 0`);
  };
  return afterSetup({ before }, async (sim, monitors) => {
    expect((await passHours(sim, monitors, 4))[0]?.title).toContain("2 of 2 guests started");
  });
});

test("the command asks for no second run, and says where the result will be", () =>
  simulate({ nodes: 0, standalone: 2, storage: "thin", sites: [["pve1"], ["pve2"]] }, async (sim) => {
    using _mail = spyOn(notify, "mailToRoot").mockReturnValue({ name: "mail", send: async () => undefined });
    prepareSetup(sim);
    for (const node of sim.nodes) setPoolSize(node, 140e9);
    await sim.addGuest("100", { bytes: 20e9 });
    limitUplinks(sim, 20);
    using _webhooks = acceptWebhooks();
    const { asked, guide } = newOwner(sim, WEBHOOK);
    await typeSetup(sim, sim.node("pve1"), guide, {});
    const { screen, outcome } = await typeSetup(sim, sim.node("pve2"), guide, { join: "pve1" });
    expect([outcome, asked.length <= 12]).toEqual(["incomplete", true]);
    expect(screen.replace(/\s+/g, " ")).toMatch(
      /finishes by itself after the initial sync.*follows the initial sync of guest 100 The result of the test failover is sent/,
    );
    expect(screen).not.toContain("To continue");
  }));
