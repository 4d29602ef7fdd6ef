import { expect, test } from "bun:test";
import { statusLines } from "../../../src/commands/status.ts";
import { showSavedData } from "../../../src/failover/unreplicated/saved-data.ts";
import { diagnoseCluster, isSerious, repairCluster } from "../../../src/health/doctor.ts";
import { assessSituation } from "../../../src/health/situation/situation.ts";
import { recoverCluster } from "../../../src/membership/recover/recover.ts";
import { powerGuests } from "../../../src/start-guests/power.ts";
import { PLANNED_ABSENCE_FILE } from "../../../src/state/records/planned-absence.ts";
import { readStatus } from "../../../src/status/overview.ts";
import { readGuestFacts } from "../../../src/status/site-status.ts";
import { addBackupStorage, addThinGuest, backUp } from "../../sim/programs/backups.ts";
import { listing } from "../../sim/programs/linux.ts";
import { type Simulator, simulate, type Work } from "../../sim/simulator.ts";
import { parse } from "../cli/parse.ts";
import { failback } from "../failover/failback/simulated.ts";
import { failover, failPve1, killBefore, user } from "../failover/on-simulator.ts";

const TWO_AND_ONE = { namedSites: { home: ["pve1", "pve2"], parents: ["pve3"] } };
const THREE_SITES = { namedSites: { a: ["pve1"], b: ["pve2"], c: ["pve3"] } };

async function statusOn(sim: Simulator, node: string) {
  const report = await sim.run(node, (cluster) => readStatus(cluster, 1_600));
  const lines = statusLines(report);
  expect(lines.filter(({ length }) => length > 80)).toEqual([]);
  const { situation } = report;
  return {
    ...{ report, lines, text: lines.join(" ").replace(/\s+/g, " ") },
    ...{ phase: situation?.phase, command: situation?.next?.command },
    states: Object.fromEntries(situation?.guests.map(({ guest, state }) => [guest, state]) ?? []),
  };
}

/** Runs the command that status prints last, as a user who confirms what it asks. */
async function follow(sim: Simulator, node: string): Promise<string> {
  const { lines } = await statusOn(sim, node);
  expect(lines.at(-1)).toStartWith("  tailmox ");
  const { name, args, flags } = await parse(lines.at(-1)?.replace("tailmox", "") ?? "");
  const [named] = args.filter((word) => !/^\d+$/.test(word));
  const options = { guests: args.filter((word) => word !== named), yes: false, dryRun: false };
  const commands: Record<string, Work<unknown>> = {
    status: (cluster) => readStatus(cluster, 1_600),
    doctor: (cluster, ui) =>
      flags["--fix"]
        ? repairCluster(cluster, { ...options, withinMs: 8_000 }, ui)
        : diagnoseCluster(cluster, 8_000),
    failover: flags["--unreplicated"]
      ? (cluster, ui) =>
          showSavedData(
            cluster,
            { ...options, acceptRisks: [], command: name, id: String(flags["--unreplicated"]) },
            ui,
          )
      : failover({ ...options, node: named ?? "" }),
    failback: failback({ ...options, node: named }),
    recover: (cluster, ui) => recoverCluster(cluster, { ...options, keep: undefined, acceptRisks: [] }, ui),
    "guest start": (cluster, ui) => powerGuests(cluster, { ...options, action: "start" }, ui),
  };
  const command = commands[name];
  if (!command) throw new Error(`cannot follow ${name}`);
  const result = await sim.run(node, command, { ask: user(true) });
  if (name === "failback") expect(result).toMatchObject({ left: [] });
  return name;
}

/** The situation as the monitor has it while it still waits for a second reading of its findings. */
function beforeConfirmation(sim: Simulator, node: string) {
  return sim.run(node, async (cluster) => {
    const inspection = await cluster.inspect({ withinMs: 8_000 });
    return (
      inspection &&
      assessSituation(inspection.facts, [], await readGuestFacts(inspection), sim.clock.now()).situation
    );
  });
}

const editConfig = (sim: Simulator, id: string, edit: (text: string) => string) => {
  const path = sim.node("pve1").db.guests.get(id)?.path ?? "";
  sim.node("pve1").write(path, edit(sim.node("pve1").read(path) ?? ""));
};

test("following the last line of status leads from a site's failure back to normal", () =>
  simulate(TWO_AND_ONE, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve3"], config: "name: nextcloud\n" });
    await sim.addGuest("104", {
      on: "pve2",
      replicas: ["pve3"],
      config: "name: mail\nusb0: host=1234:5678\n",
    });
    await sim.addGuest("120", { config: "name: test\n" });
    await sim.addGuest("130", { on: "pve3" });
    const healthy = await statusOn(sim, "pve3");
    expect(healthy).toMatchObject({ phase: "normal", command: undefined });
    expect(healthy.lines).toContain("4 of 4 guests are running: 2 on pve1, 1 on pve2, 1 on pve3.");

    await sim.wait(300_000);
    await sim.crash("pve1");
    await sim.crash("pve2");
    const outage = await statusOn(sim, "pve3");
    expect(outage.lines[0]).toBe("Site home (pve1, pve2) is unreachable. Quorum is lost.");
    expect(outage.text).toContain(
      "100 nextcloud pve1 can start on pve3 6 min ago 104 mail pve2 can start on pve3 5 min ago without usb0 120 test pve1 NOT PROTECTED",
    );
    expect(outage.lines.filter((line) => line.startsWith("!!"))).toEqual([]);
    expect(outage.command).toBe("tailmox failover home");

    await follow(sim, "pve3");
    expect([sim.runningOn("100"), sim.runningOn("104")]).toEqual([["pve3"], ["pve3"]]);
    const after = await statusOn(sim, "pve3");
    expect(after).toMatchObject({ phase: "failed-over", command: null });
    expect(await follow(sim, "pve3")).toBe("status");
    expect(after.states).toEqual({ 100: "failed-over", 104: "failed-over", 120: "unprotected" });
    expect(after.text).not.toMatch(/tailmox (failover|failback|remove)/);
    const { lines } = await sim.run("pve3", (cluster) => diagnoseCluster(cluster, 8_000));
    expect(lines.join(" ")).not.toContain("tailmox failover");

    await sim.boot("pve1");
    await sim.boot("pve2");
    await sim.wait(300_000);
    // Nothing had to be saved, so only the record of the guests' settings still says where they belong.
    expect(await statusOn(sim, "pve1")).toMatchObject({ phase: "returned", command: "tailmox failback" });
    await follow(sim, "pve1");
    expect([sim.runningOn("100"), sim.runningOn("104")]).toEqual([["pve1"], ["pve2"]]);
    expect((await statusOn(sim, "pve3")).phase).toBe("normal");
  }));

test("an outage hides its consequences from people, and keeps them in --json and in the exit code", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    await sim.addGuest("101", { on: "pve2", replicas: ["pve1"], schedule: "*/5" });
    await sim.crash("pve1");
    await sim.wait(600_000);
    const { report, text, command } = await statusOn(sim, "pve2");
    expect(command).toBe("tailmox failover pve1");
    expect(text).not.toMatch(/pvesr|tailmox upgrade|Quorum is lost/);
    expect(report.cluster?.members[0]).toMatchObject({ name: "pve1", rttMs: null });
    const hidden = report.cluster?.findings.filter((one) => one.hidden).map(({ id }) => id);
    expect(hidden).toEqual(expect.arrayContaining(["member-away", "replication", "old-corosync"]));
    const doctor = await sim.run("pve2", (cluster) => diagnoseCluster(cluster, 8_000));
    expect(doctor.lines.join(" ")).toMatch(/1\. pve1 is offline.*Not shown until the outage is over/);
    expect(doctor.lines.join(" ")).not.toContain("pvesr");
    expect(doctor.findings.filter(isSerious).map(({ id }) => id)).toContain("replication");
  }));

test("saved changes come before the failback, which would end the choice between the two histories", () =>
  simulate({}, async (sim) => {
    await failPve1(sim);
    await follow(sim, "pve2");
    await sim.boot("pve1");
    await sim.wait(300_000);
    const { text, command } = await statusOn(sim, "pve2");
    expect(command).toBe("tailmox failover --unreplicated 100");
    expect(text).toContain("To fail back afterwards: tailmox failback pve1");
    expect(text.match(/data has been saved/g)).toHaveLength(1);
    expect((await beforeConfirmation(sim, "pve2"))?.next?.command).toBe(command ?? "");
    expect([await follow(sim, "pve2"), await follow(sim, "pve2")]).toEqual(["failover", "failback"]);
  }));

test("a guest without a replica starts from its backup, and its failback is advised", () =>
  simulate({}, async (sim) => {
    addBackupStorage(sim, "nfs");
    await addThinGuest(sim, "110", "vm", "");
    backUp(sim, "110");
    await sim.applySettings();
    await sim.wait(7_200_000);
    await sim.crash("pve1");
    expect((await statusOn(sim, "pve2")).text).toMatch(/110 pve1 can start on pve\d a backup, 2 h/);
    await follow(sim, "pve2");
    expect(sim.runningOn("110")).toHaveLength(1);
    await sim.boot("pve1");
    expect((await statusOn(sim, "pve2")).text).toContain("tailmox failback pve1");
    expect(await follow(sim, "pve2")).toBe("failover");
  }));

test.each([
  [true, "unprotected", "tailmox check pve1"],
  [false, "unknown", "tailmox failover pve1"],
])("status lists no backups itself (the nodes have recorded theirs: %p)", (isRecorded, state, command) =>
  simulate({}, async (sim) => {
    addBackupStorage(sim, "nfs");
    await addThinGuest(sim, "110", "vm", "");
    if (isRecorded) await sim.applySettings();
    await sim.crash("pve1");
    sim.interceptors.push((line) => void expect(line).not.toContain("/content"));
    expect(await statusOn(sim, "pve2")).toMatchObject({ states: { 110: state }, command });
  }),
);

test("a guest that does not start at boot is named in the command, and is not advised again after a failover", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    await sim.addGuest("101", { on: "pve3", replicas: ["pve2"] });
    await sim.addGuest("102", { on: "pve3", replicas: ["pve2"] });
    for (const id of ["100", "101"]) editConfig(sim, id, (text) => text.replace("onboot: 1\n", ""));
    await sim.crash("pve3");
    await follow(sim, "pve2");
    expect(await statusOn(sim, "pve2")).toMatchObject({ phase: "failed-over", states: { 101: "skipped" } });
    await sim.boot("pve3");
    await sim.wait(300_000);
    await sim.crash("pve1");
    expect((await statusOn(sim, "pve2")).command).toBe("tailmox failover pve1 100");
    await follow(sim, "pve2");
    expect(sim.runningOn("100")).toEqual(["pve2"]);
  }));

test("after the failover of one guest, that of the others is still advised", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("101", { replicas: ["pve2"] });
    await failPve1(sim);
    await sim.run("pve2", failover({ guests: ["101"] }));
    expect(await statusOn(sim, "pve3")).toMatchObject({
      phase: "outage",
      states: { 100: "startable", 101: "failed-over" },
    });
    await follow(sim, "pve3");
    expect(sim.runningOn("100")).toEqual(["pve2"]);
  }));

test("an interrupted failover is not called done", () =>
  simulate({}, async (sim) => {
    await failPve1(sim);
    await killBefore(sim, /qm start/);
    const { phase, text } = await statusOn(sim, "pve3");
    expect(phase).toBe("outage");
    expect(text).toContain("Guest 100 has not been started after its failover from pve1");
    expect(await beforeConfirmation(sim, "pve3")).toMatchObject({
      phase: "outage",
      next: { command: "tailmox failover" },
    });
    expect(text).toContain("Fix: wait");
    await sim.wait(300_000);
    await follow(sim, "pve3");
    expect(sim.runningOn("100")).toEqual(["pve2"]);
  }));

test("a guest that cannot start says why, and no failover is advised for it", () =>
  simulate({}, async (sim) => {
    await failPve1(sim, { config: "cores: 64\n" });
    const { text, states } = await statusOn(sim, "pve2");
    expect(states).toEqual({ 100: "blocked" });
    expect(text).toMatch(/CANNOT START .*but it needs 64/);
    expect(text).not.toContain("tailmox failover");
  }));

test("a guest that HA recovers needs no command", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { disks: ["shared"], ha: true });
    await sim.crash("pve1");
    expect(await statusOn(sim, "pve2")).toMatchObject({
      states: { 100: "ha" },
      command: "ha-manager status",
    });
    await sim.wait(300_000);
    expect(sim.runningOn("100")).toHaveLength(1);
  }));

test("the node that has lost its internet connection does not advise a failover, and the others do", () =>
  simulate(THREE_SITES, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve3"] });
    await sim.addGuest("103", { on: "pve3", replicas: ["pve1"] });
    await sim.partition("pve3");
    const own = await statusOn(sim, "pve3");
    expect(own).toMatchObject({ phase: "cut-off", command: null });
    expect(own.lines[0]).toStartWith("pve3 cannot reach Tailscale's control server");
    expect(await follow(sim, "pve3")).toBe("status");
    expect(own.text).not.toContain("failover");
    expect((await statusOn(sim, "pve1")).command).toBe("tailmox failover pve3");
  }));

test.each([
  ["two other sites", THREE_SITES, ["pve1", "pve3"]],
  [
    "the other site and the QDevice",
    { nodes: 2, qdevice: true, namedSites: { a: ["pve1"], b: ["pve2"], c: ["qdevice"] } },
    ["pve1"],
  ],
])("a node that reaches the internet, but neither of %s, suspects itself", (_, layout, others) =>
  simulate(layout, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    sim.qdeviceIsland = 1;
    await sim.partition(...others);
    const { phase, command, text } = await statusOn(sim, "pve2");
    expect({ phase, command }).toEqual({ phase: "cut-off", command: "tailmox check pve1" });
    expect(text).toContain("Only if you know that the other sites have failed: tailmox failover pve1");
  }),
);

test("a node that runs without corosync gets its repair, and no failover", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    await sim.wait(300_000);
    await sim.run("pve1", ({ here }) =>
      here.change({ what: "stop", undo: "" }, (writer) => writer.run(["systemctl", "stop", "corosync"])),
    );
    await sim.wait(30_000);
    const { phase, text } = await statusOn(sim, "pve2");
    expect(phase).toBe("disconnected");
    expect(text).toMatch(
      /^corosync is not running on pve1.*1 of 1 guest is running on pve1.*Fix: tailmox doctor --fix/,
    );
    expect(text).not.toContain("failover");
    await follow(sim, "pve2");
    expect((await statusOn(sim, "pve2")).phase).toBe("normal");
  }));

test("a planned absence is one line, and a further failure is not blamed on it", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    await sim.addGuest("103", { on: "pve3", replicas: ["pve2"] });
    sim.node("pve1").write(PLANNED_ABSENCE_FILE, `${sim.node("pve3").address} pve3\n`);
    await sim.crash("pve3");
    const away = await statusOn(sim, "pve2");
    expect(away).toMatchObject({ phase: "away", command: undefined });
    expect(away.lines).toContain("pve3 is offline on purpose, with 1 guest.");
    await sim.crash("pve1");
    const failed = await statusOn(sim, "pve2");
    expect(failed.lines[0]).toBe("pve1 is unreachable. Quorum is lost.");
    expect(failed.states).toEqual({ 100: "startable" });
    await follow(sim, "pve2");
    expect(sim.runningOn("100")).toEqual(["pve2"]);
  }));

test("without quorum, status offers to start this node's own guests before it offers to force quorum", () =>
  simulate({ nodes: 2 }, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    await sim.addGuest("101", { disks: ["shared"] });
    await sim.addGuest("102", { config: "tags: tailmox-wait-for-quorum\n" });
    await sim.wait(60_000);
    for (const name of ["pve2", "pve1"]) await sim.crash(name);
    await sim.boot("pve1");
    await sim.wait(600_000);
    expect((await statusOn(sim, "pve1")).command).toBe("tailmox guest start 100");
    expect(await follow(sim, "pve1")).toBe("guest start");
    expect([sim.runningOn("100"), (await statusOn(sim, "pve1")).command]).toEqual([
      ["pve1"],
      "tailmox recover",
    ]);
  }));

test.each([
  ["failover", 2, "pve1"],
  ["failover", 3, "pve1"],
  ["recover", 2, "pve2"],
])(
  "%s is the last line on %d nodes while the tailnet still lists the node, and waits for that to end",
  (name, nodes, on) =>
    simulate({ nodes }, async (sim) => {
      await sim.addGuest("100", { on, replicas: [on === "pve1" ? "pve2" : "pve1"] });
      await sim.crash("pve1");
      sim.node("pve1").remember(listing).isStale = true;
      sim.clock.after(120_000, () => Object.assign(sim.node("pve1").remember(listing), { isStale: false }));
      expect(await follow(sim, "pve2")).toBe(name);
      expect([sim.node("pve2").canWrite, sim.runningOn("100")]).toEqual([true, ["pve2"]]);
    }),
);

test("the failback that is advised right after a node's return works at once", () =>
  simulate({ nodes: 2 }, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    await sim.crash("pve1");
    await follow(sim, "pve2");
    await sim.boot("pve1");
    expect([await follow(sim, "pve2"), sim.runningOn("100")]).toEqual(["failback", ["pve1"]]);
  }));

test("a standalone host is sent to setup", () =>
  simulate({ nodes: 2, standalone: 1 }, async (sim) => {
    expect((await statusOn(sim, "pve3")).lines.at(-1)).toBe("  tailmox setup");
  }));
