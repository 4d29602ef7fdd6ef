/* Runs each operation on guest 100, and says whether it has done its work. */

import type { Operation } from "../../../src/activity/rules.ts";
import { forgetAdjustments } from "../../../src/failover/unreplicated/forget.ts";
import { showSavedData } from "../../../src/failover/unreplicated/saved-data.ts";
import { repairCards } from "../../../src/guest-network/rewire.ts";
import { formatState } from "../../../src/host/state-file.ts";
import { leaveCluster } from "../../../src/membership/leave/leave.ts";
import { enqueue } from "../../../src/replication/queue.ts";
import { runScheduledPoints } from "../../../src/services/restore-points.ts";
import { runScheduledTests } from "../../../src/services/test-failover.ts";
import { ADJUSTMENTS_FILE } from "../../../src/state/records/adjustments.ts";
import { QUEUE_FILE } from "../../../src/state/records/initial-syncs.ts";
import { NETWORK_FILE, NETWORK_STATE } from "../../../src/state/records/network.ts";
import { TESTS_STATE } from "../../../src/state/records/scheduled-tests.ts";
import { RESTORE_POINTS, TEST_FAILOVER } from "../../../src/state/settings/keys.ts";
import { tableOf } from "../../sim/guest-network.ts";
import { freezeServices } from "../../sim/programs/ha.ts";
import { offerKernel } from "../../sim/programs/upgrade.ts";
import type { Simulator } from "../../sim/simulator.ts";
import { failback } from "../failover/failback/simulated.ts";
import { failover } from "../failover/on-simulator.ts";
import { migrate } from "../migrate/simulated.ts";
import { AUTO, applyPart, set } from "../replication/auto/simulated.ts";
import { DISK, remove, replicate } from "../replication/simulated.ts";
import { pointsOf } from "../restore/scheduled/on-simulator.ts";
import { restoring } from "../restore/with-points.ts";
import { reboots, upgrade } from "../upgrade/simulated.ts";
import type { Past } from "./activities.ts";
import { homeOf } from "./simulated.ts";

const SERVICE = { isService: true };

export const PLAYS: Record<Operation, (sim: Simulator, home: string) => Promise<boolean>> = {
  async failover(sim, node) {
    freezeServices(homeOf(sim));
    await sim.crash(node);
    await sim.run("pve3", failover({ node, guests: ["100"] }));
    return homeOf(sim).name !== node;
  },
  migrate: async (sim) => (await migrate(sim, { target: "pve3", limitMbit: 80 })).length > 0,
  undo: async (sim) =>
    (await sim.run("pve3", failback({ guests: ["100"], undo: true }))).outcome === "undone",
  restore: async (sim) => (await sim.run("pve3", restoring("zero"))).outcome === "restored",
  async inspect(sim) {
    const options = { id: "100", command: "failover", yes: true, dryRun: false, acceptRisks: [] };
    await sim.run("pve3", (cluster, ui) => showSavedData(cluster, options, ui));
    return true;
  },
  async forget(sim) {
    const records = [{ guest: "100", tool: "qm", node: "pve1", atMs: 0, original: {}, adjustments: [] }];
    const node = sim.node("pve3");
    node.write(
      ADJUSTMENTS_FILE,
      node.read(ADJUSTMENTS_FILE) ?? JSON.stringify({ schemaVersion: 1, records }),
    );
    const options = { id: "100", command: "failover", yes: true, dryRun: false, acceptRisks: [] };
    return sim.run("pve3", (cluster, ui) => forgetAdjustments(cluster, options, ui));
  },
  replicate: async (sim) => (await sim.run("pve3", replicate({ target: "pve4" }))).outcome === "queued",
  stop: async (sim) => (await sim.run("pve3", remove({ target: "pve3", keep: true }))).outcome === "stopped",
  remove: async (sim) => (await sim.run("pve3", remove({ target: "pve3" }))).outcome === "stopped",
  async leave(sim, home) {
    const options = { command: "leave", yes: true, dryRun: true, acceptRisks: ["away" as const] };
    return (await sim.run(home, (cluster, ui) => leaveCluster(cluster, options, ui))).outcome === "dry run";
  },
  async reboot(sim, home) {
    offerKernel(homeOf(sim));
    await upgrade(sim, {}, "pve3");
    return reboots(sim).includes(home);
  },
  async save(sim) {
    if (!sim.node("pve1").isOn) await sim.boot("pve1");
    await sim.wait(30_000);
    return sim.nodes.some(({ volumes }) =>
      [...volumes].some(([name, { data }]) => name.includes("/kept-") && data.join().includes("on pve1")),
    );
  },
  // An earlier release queues a sync whatever is happening to its guest.
  async sync(sim, home) {
    const sizes = { askedMs: 0, datasets: [DISK], sent: [], totalBytes: 1, leftBytes: 1, mbit: 80 };
    await sim.run(home, ({ here }) =>
      enqueue(here, [{ guest: "100", target: "pve4", stage: "queued", ...sizes }]),
    );
    await sim.wait(30_000);
    return sim.node("pve4").volumes.has(DISK);
  },
  async auto(sim, home) {
    await set(sim, ...AUTO);
    await sim.run(home, applyPart, SERVICE);
    return sim.node(home).read(QUEUE_FILE) !== undefined || sim.node("pve4").volumes.has(DISK);
  },
  async points(sim, home) {
    await set(sim, [RESTORE_POINTS, "keep-hourly=2"]);
    await sim.run(home, runScheduledPoints, SERVICE);
    return pointsOf(sim).some((name) => name.startsWith("auto-"));
  },
  async test(sim) {
    await set(sim, [TEST_FAILOVER, "3:00 UTC"]);
    const nowMs = sim.clock.now();
    const tests = {
      nextTests: { schedule: "3:00 UTC", afterMs: nowMs },
      testQueue: [{ guest: "100", on: "pve3", queuedMs: nowMs, attempts: 0 }],
      testResults: [],
    };
    sim.node("pve3").write(TESTS_STATE.path, formatState(TESTS_STATE, tests));
    await sim.run("pve3", runScheduledTests, SERVICE);
    return sim.logged(/qm start 9999/).length > 0;
  },
  async rewire(sim, home) {
    sim.node(home).write(NETWORK_FILE, formatState(NETWORK_STATE, tableOf(sim)));
    return sim.run(home, (cluster) => repairCards(cluster, "100"));
  },
};

export const NEEDS: Partial<Record<Operation, Past>> = { undo: "saved", inspect: "saved", save: "away" };
