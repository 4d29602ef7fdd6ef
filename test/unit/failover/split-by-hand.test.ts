import { describe, expect, test } from "bun:test";
import { readConflicts } from "../../../src/config-merge/conflicts.ts";
import { dismissSetAside, putBackSetAside } from "../../../src/failover/after-split/set-aside-changes.ts";
import { diagnoseCluster } from "../../../src/health/doctor.ts";
import { DATABASE } from "../../../src/host/pve-database.ts";
import { recoverCluster } from "../../../src/membership/recover/recover.ts";
import { PERIODS } from "../../../src/quorum/splits/periods.ts";
import { SET_ASIDE } from "../../../src/state/records/set-aside.ts";
import { addThinGuest } from "../../sim/programs/backups.ts";
import { migrateGuest } from "../../sim/programs/guests.ts";
import { JOBS } from "../../sim/programs/replication.ts";
import { type Simulator, simulate, type Work } from "../../sim/simulator.ts";
import { eventsOf } from "../../sim/unattended.ts";
import { errorOf, failover } from "./on-simulator.ts";

/* The owner repairs the cluster without tailmox. */

const USERS = "/etc/pve/user.cfg";
const YES = { yes: true, dryRun: false };
const users = (...names: string[]) => names.map((name) => `user:${name}@pve:1:0::::::\n`).join("");
const putBack: Work<unknown> = (cluster, ui) => putBackSetAside(cluster, YES, ui);
const dismiss: Work<unknown> = (cluster, ui) => dismissSetAside(cluster, YES, ui);
const recover: Work<unknown> = (cluster, ui) =>
  recoverCluster(cluster, { ...YES, keep: undefined, acceptRisks: ["alone", "alive"] }, ui);
const homeOf = (sim: Simulator, id = "100") => sim.node("pve1").db.guests.get(id)?.node;

async function isAsked(sim: Simulator, node = "pve1"): Promise<boolean> {
  const { findings } = await sim.run(node, (cluster) => diagnoseCluster(cluster, 8_000));
  return findings.some(({ id }) => id === "changes-set-aside");
}

async function forcePve3(sim: Simulator, how = "pvecm"): Promise<void> {
  await sim.wait(4_000);
  await sim.partition("pve3");
  if (how === "recover") await sim.run("pve3", recover);
  else sim.node("pve3").expectedVotes = 1;
  await sim.wait(4_000);
}

async function meet(sim: Simulator, winner: string): Promise<void> {
  await sim.wait(4_000);
  sim.node(winner).db.version += 100_000;
  await sim.partition();
  await sim.wait(90_000);
}

function moveByHand(sim: Simulator, id: string): void {
  const node = sim.node("pve3");
  const text = node.read(`/etc/pve/nodes/pve1/qemu-server/${id}.conf`);
  node.write(`/etc/pve/nodes/pve1/qemu-server/${id}.conf`, undefined);
  node.write(`/etc/pve/nodes/pve3/qemu-server/${id}.conf`, text);
}

describe.each(["pve1", "pve3"])("when the database of %s wins", (winner) => {
  const loser = winner === "pve1" ? "pve3" : "pve1";

  async function editBothSides(sim: Simulator, how?: string): Promise<void> {
    await forcePve3(sim, how);
    sim.node(winner).write(USERS, users("kept"));
    sim.node(loser).write(USERS, users("lost"));
    sim.node(loser).write("/etc/pve/priv/shadow.cfg", "lost:SECRET:\n");
    sim.node(loser).write(`/etc/pve/nodes/${loser}/pve-ssl.key`, "SECRET\n");
    sim
      .node(loser)
      .write(`/etc/pve/nodes/${loser}/qemu-server/300.conf`, "cipassword: SECRET\nname: \u001b[2J\n");
    await meet(sim, winner);
  }

  test("the lost changes wait for the owner, who sees them without their secrets", () =>
    simulate({}, async (sim) => {
      await editBothSides(sim);
      await sim.run("pve2", (cluster, ui) => putBackSetAside(cluster, { yes: false, dryRun: true }, ui));
      expect(sim.output.join("\n")).toContain("+user:lost@pve");
      for (const hidden of ["SECRET", "\u001b"]) expect(sim.output.join("\n")).not.toContain(hidden);
      expect([sim.node("pve1").read(USERS), await isAsked(sim)]).toEqual([users("kept"), true]);
      await sim.run("pve2", putBack);
      await sim.wait(10_000);
      expect([sim.node("pve1").read(USERS), await isAsked(sim)]).toEqual([users("kept", "lost"), false]);
      expect(sim.nodes.flatMap((node) => node.find(PERIODS))).toEqual([]);
      expect(await errorOf(sim.run("pve2", putBack))).toMatchObject({ code: "E_NOTHING_TO_RECOVER" });
    }));

  test("a damaged copy is refused, and can be dismissed as the error says", () =>
    simulate({}, async (sim) => {
      await editBothSides(sim);
      const node = sim.node(loser);
      node.write(node.find(SET_ASIDE).find((path) => path.endsWith(".last")) ?? "", "");
      expect(await errorOf(sim.run("pve2", putBack))).toMatchObject({
        fix: expect.stringContaining("--dismiss changes"),
      });
      await sim.run("pve2", dismiss);
      expect([node.read(USERS), await isAsked(sim)]).toEqual([users("kept"), false]);
      expect(node.find("/var/lib/tailmox/backups").join()).toContain(".base");
    }));

  test("a second run finishes one that has failed", () =>
    simulate({}, async (sim) => {
      await editBothSides(sim);
      let writes = 0;
      sim.interceptors.push((line) =>
        line.startsWith("pve2: change-pve") && ++writes === 3
          ? { exitCode: 1, stderr: "I/O error" }
          : undefined,
      );
      expect(await errorOf(sim.run("pve2", putBack))).toMatchObject({ code: "E_PVE_WRITE" });
      await sim.run("pve2", putBack);
      expect([sim.node("pve1").read(USERS), await isAsked(sim)]).toEqual([users("kept", "lost"), false]);
    }));

  test("recover covers its own split, but not the next one", () =>
    simulate({}, async (sim) => {
      await editBothSides(sim, "recover");
      expect([sim.node("pve1").read(USERS), await isAsked(sim)]).toEqual([users("kept", "lost"), false]);
      expect(eventsOf(sim).join()).toMatch(/Put back \/etc\/pve\/user.cfg .*failover or recover/);
      await forcePve3(sim);
      sim.node(loser).write(USERS, "");
      await meet(sim, winner);
      expect([sim.node("pve1").read(USERS), await isAsked(sim)]).toEqual([users("kept", "lost"), true]);
    }));

  test("a rotated key is no reason to ask", () =>
    simulate({}, async (sim) => {
      await forcePve3(sim);
      sim.node(loser).write("/etc/pve/authkey.pub", "new");
      await meet(sim, winner);
      expect([await isAsked(sim), sim.node(loser).find(PERIODS)]).toEqual([false, []]);
    }));
});

describe.each(["pvecm", "recover"])("after %s has forced quorum on a side that loses", (how) => {
  test("the majority's instance never stops, although HA has started the replica", () =>
    simulate({}, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2", "pve3"], ha: true });
      const instance = sim.node("pve1").running.get("100");
      await forcePve3(sim, how);
      await sim.wait(300_000);
      const [healthy, stale] = sim.write("100");
      // Proxmox reverses the jobs of a guest that has moved.
      sim
        .node("pve3")
        .write(
          JOBS,
          sim
            .node("pve3")
            .read(JOBS)
            ?.replace("target pve3", "target pve1")
            .replaceAll("source pve1", "source pve3"),
        );
      await meet(sim, "pve1");
      if (how === "pvecm") await sim.run("pve1", putBack);
      await sim.wait(180_000);
      expect([homeOf(sim), sim.runningOn("100")]).toEqual(["pve1", ["pve1"]]);
      expect(sim.node("pve1").running.get("100")).toBe(instance);
      expect([...sim.output, ...eventsOf(sim)].join()).not.toContain(JOBS);
      expect(sim.whereIs(healthy)).toContain("pve1:vm-100-disk-0");
      expect(sim.whereIs(stale).join()).toContain("kept-100");
    }));

  test.each([true, false])(
    "a guest on LVM stays with its disk, although its configuration was moved (running: %p)",
    (isRunning) =>
      simulate({}, async (sim) => {
        await addThinGuest(sim, "100");
        if (!isRunning) sim.node("pve1").running.delete("100");
        await forcePve3(sim, how);
        moveByHand(sim, "100");
        await meet(sim, "pve1");
        if (how === "pvecm") await sim.run("pve1", putBack);
        await sim.wait(90_000);
        expect([homeOf(sim), sim.runningOn("100")]).toEqual(["pve1", isRunning ? ["pve1"] : []]);
      }),
  );
});

test.each([true, false])(
  "guests that the losing side has created or migrated keep their disks (running: %p)",
  (isRunning) =>
    simulate({}, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2"] });
      await forcePve3(sim);
      await migrateGuest(sim.node("pve1"), "100", sim.node("pve2"), true);
      await sim.addGuest("200", { on: "pve2", replicas: ["pve1"] });
      const writes = ["100", "200"].flatMap((id) => sim.write(id));
      if (!isRunning) sim.node("pve2").running.clear();
      await meet(sim, "pve3");
      await sim.wait(300_000);
      await sim.run("pve3", putBack);
      expect(sim.output.join("\n")).toContain("moves from pve1 to pve2");
      await sim.wait(120_000);
      expect([homeOf(sim), homeOf(sim, "200")]).toEqual(["pve2", "pve2"]);
      for (const job of ["100-0", "200-0"]) await sim.runJob(job);
      expect(writes.map((write) => sim.whereIs(write).join())).toEqual(
        ["100", "200"].map((id) => `pve1:vm-${id}-disk-0,pve2:vm-${id}-disk-0`),
      );
      expect([...sim.node("pve1").volumes.keys()].join()).not.toContain("kept-");
      expect(sim.node("pve2").running.size).toBe(isRunning ? 2 : 0);
    }),
);

test("a plan is not applied if the guest that it moves has been started meanwhile", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve3"], running: false });
    await forcePve3(sim);
    moveByHand(sim, "100");
    sim.node("pve3").running.set("100", []);
    await meet(sim, "pve1");
    const start = {
      name: "start",
      title: "start",
      usually: "",
      do: async () => `${sim.node("pve1").running.set("100", []).size}`,
    };
    const late = sim.run("pve1", (cluster, ui) => putBackSetAside(cluster, YES, ui, () => [start]));
    expect(await errorOf(late)).toMatchObject({ code: "E_CLUSTER_CHANGED" });
    sim.node("pve1").running.delete("100");
    await sim.run("pve1", putBack);
    expect([homeOf(sim), sim.runningOn("100")]).toEqual(["pve3", ["pve3"]]);
  }));

test("a node whose root is rolled back to an old failover changes nothing, even during a new one", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { on: "pve3", replicas: ["pve1", "pve2"] });
    await sim.addGuest("101", { on: "pve2", replicas: ["pve1"] });
    await sim.crash("pve3");
    await sim.run("pve2", failover({ node: "pve3" }));
    const node = sim.node("pve2");
    node.write(USERS, users("admin"));
    await sim.wait(4_000);
    const [files, database] = [new Map(node.files), node.db.clone()];
    await sim.boot("pve3");
    await sim.wait(150_000);
    node.write(USERS, "");
    await sim.crash("pve2");
    await sim.run("pve1", failover({ node: "pve2" }));
    for (const [path, text] of files) if (path.startsWith(PERIODS)) node.files.set(path, text);
    Object.assign(node, { db: database, durable: database.clone() });
    await sim.boot("pve2");
    await sim.wait(150_000);
    expect([node.read(USERS), await isAsked(sim), node.find(PERIODS)]).toEqual(["", false, []]);
  }));

test("a restored config.db stands, although the owner has run recover before and after", () =>
  simulate({ nodes: 2 }, async (sim) => {
    const node = sim.node("pve1");
    node.write(USERS, users("old"));
    await sim.wait(32_000);
    const backup = node.read(DATABASE);
    await sim.crash("pve2");
    await sim.run("pve1", recover);
    node.write(USERS, users("mistake"));
    await sim.wait(4_000);
    for (const name of ["pve-cluster", "corosync"]) node.stopService(name);
    node.write(DATABASE, backup);
    await sim.wait(4_000);
    node.startService("pve-cluster");
    await sim.wait(30_000);
    expect(await errorOf(sim.run("pve1", putBack))).toMatchObject({ code: "E_RECOVER" });
    await sim.run("pve1", recover);
    await sim.boot("pve2");
    await sim.wait(90_000);
    expect([node.read(USERS), await isAsked(sim)]).toEqual([users("old"), true]);
  }));

test("changes that were dismissed do not come back with the failover of a later split", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    await sim.wait(4_000);
    await sim.partition("pve2");
    sim.node("pve3").island = 2;
    sim.formRings();
    for (const name of ["pve1", "pve3"]) sim.node(name).expectedVotes = 1;
    await sim.wait(4_000);
    sim.node("pve3").write(USERS, users("unwanted"));
    await sim.wait(4_000);
    sim.node("pve1").db.version += 1_000;
    await sim.partition("pve2");
    await sim.wait(30_000);
    await sim.run("pve1", dismiss);
    await sim.run("pve2", failover({ acceptRisks: ["alone", "alive"] }));
    await meet(sim, "pve2");
    expect([sim.node("pve1").read(USERS) ?? "", homeOf(sim)]).toEqual(["", "pve2"]);
  }));

test("a failover that needs no forced quorum and leaves all guests to HA also lets tailmox merge the split", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2", "pve3"], ha: true });
    await sim.wait(4_000);
    await sim.partition("pve1");
    await sim.wait(10_000);
    expect(await sim.run("pve2", failover({ acceptRisks: ["alone", "alive"] }))).toMatchObject({
      byHa: ["100"],
      alone: false,
    });
    sim.node("pve2").write(USERS, users("new"));
    await sim.wait(300_000);
    const [home] = sim.runningOn("100");
    await meet(sim, "pve1");
    await sim.wait(240_000);
    expect([sim.node("pve1").read(USERS), await isAsked(sim)]).toEqual([users("new"), false]);
    expect([homeOf(sim), ...sim.runningOn("100")]).toEqual([home, home]);
  }));

test("the plan of recover --put-back names the conflict of a guest that has moved", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve3"] });
    await forcePve3(sim);
    moveByHand(sim, "100");
    const path = "nodes/pve3/qemu-server/100.conf";
    sim
      .node("pve3")
      .write(`/etc/pve/${path}`, `usb0: host=1-1\n${sim.node("pve3").read(`/etc/pve/${path}`)}`);
    await meet(sim, "pve1");
    expect(await sim.run("pve1", putBack)).toMatchObject({ aside: [{ path }] });
    expect(await sim.run("pve1", ({ here }) => readConflicts(here))).toMatchObject([{ path }]);
  }));
