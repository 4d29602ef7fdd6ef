import { expect, test } from "bun:test";
import { diagnose } from "../../../../src/health/diagnose.ts";
import { diagnoseCluster } from "../../../../src/health/doctor.ts";
import { leavesUnprotected } from "../../../../src/health/kinds.ts";
import { runAdvice } from "../../../sim/advice.ts";
import { livedInPair, monitorsOf, passDays } from "../../../sim/churn.ts";
import { beginBackupJob, editConfig } from "../../../sim/programs/guest-tasks.ts";
import { configOn, moveConfig } from "../../../sim/programs/guests.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { statusOn } from "../figures/stories.ts";
import { ofKind } from "./owner.ts";

/* States that no wait ends: a lock without a task, and a guest on a node without its disks. */

const STORAGES = ["thin", "zfs"] as const;

function it(title: string, storage: (typeof STORAGES)[number], story: (sim: Simulator) => Promise<void>) {
  test(`on ${storage}, ${title}`, () => livedInPair({ storage, guests: [5e9] }, story));
}

async function findingsOf(sim: Simulator, guest = "100") {
  const { findings } = await sim.run("pve1", (cluster) => diagnoseCluster(cluster, 8_000));
  return findings.filter((one) => one.guest === guest || one.guests?.includes(guest));
}

/** Whether what the guest writes now reaches pve2 within half a day. */
async function isReplicated(sim: Simulator, guest = "100"): Promise<boolean> {
  const [write] = sim.write(guest);
  await passDays(sim, 0.5);
  return sim.whereIs(write).some((place) => place.startsWith("pve2:"));
}

const stateOf = async (sim: Simulator) => (await statusOn(sim, "pve1")).figures?.guests?.[0]?.state;
const lock = (sim: Simulator, name: string | undefined) =>
  editConfig(sim.node("pve1"), "100", { lock: name });
const alerts = (sim: Simulator) => JSON.stringify(ofKind(monitorsOf(sim).sent, "alert"));

for (const storage of STORAGES) {
  it(
    "the syncs go on under the lock of a failed snapshot deletion, and the advice clears it",
    storage,
    async (sim) => {
      const node = sim.node("pve1");
      await sim.exec(node, node.system, ["qm", "snapshot", "100", "nightly"]);
      const { path, text } = configOn(node, "100");
      node.write(path, `lock: snapshot-delete\n${text.replace("[nightly]\n", "$&snapstate: delete\n")}`);
      expect(await isReplicated(sim)).toBe(true);
      await passDays(sim, 2);
      const findings = await findingsOf(sim);
      expect([findings, alerts(sim)]).toMatchObject([[{ id: "lock-left" }], "[]"]);
      await runAdvice(sim, findings[0]?.fix ?? "");
      expect(configOn(node, "100").text).not.toMatch(/lock|nightly/);
      expect([await isReplicated(sim), await findingsOf(sim)]).toEqual([true, []]);
    },
  );

  it("a new guest gets its replica under the lock of a killed backup", storage, async (sim) => {
    await sim.addGuest("101");
    editConfig(sim.node("pve1"), "101", { lock: "backup" });
    expect(await isReplicated(sim, "101")).toBe(true);
  });

  for (const name of ["rollback", "create"])
    it(`the lock ${name} without a task alerts, and the advice resumes the syncs`, storage, async (sim) => {
      lock(sim, name);
      // Proxmox's own replication ignores every lock, but the replica of a guest that is being restored gets a hold.
      expect(await isReplicated(sim)).toBe(storage === "zfs" && name === "rollback");
      expect(await stateOf(sim)).toMatch(/behind|blocked/);
      expect(alerts(sim)).toMatch(/although no task.*qm unlock 100/);
      expect(alerts(sim)).not.toMatch(/wait for that|the scheduler/);
      const finding = (await findingsOf(sim)).find(({ id }) => id === "guest-locked");
      expect(leavesUnprotected(finding?.id ?? "")).toBe(true);
      await runAdvice(sim, finding?.fix ?? "");
      expect(await isReplicated(sim)).toBe(true);
      await passDays(sim, 1);
      expect(await findingsOf(sim)).toEqual([]);
    });
}

it("the other locks that spare the disks stop no sync either", "thin", async (sim) => {
  for (const name of ["backup", "snapshot", "suspending", "mounted", "fstrim", "migrate"]) {
    lock(sim, name);
    expect([name, await isReplicated(sim)]).toEqual([name, true]);
  }
});

it("a sync gives way to the backup job that holds the lock", "thin", async (sim) => {
  beginBackupJob(sim.node("pve1"), "100");
  expect(await isReplicated(sim)).toBe(false);
  expect((await findingsOf(sim)).filter(({ id }) => id.includes("lock"))).toEqual([]);
});

for (const storage of STORAGES)
  test(`on ${storage}, a guest that was moved to a node without its disks is led back to them`, () =>
    simulate({ storage }, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2"] });
      const [write] = sim.write("100");
      await sim.crash("pve1");
      await sim.wait(30_000);
      moveConfig(sim.node("pve2"), "100", "pve3");
      await sim.boot("pve1");
      await sim.wait(600_000);
      // The monitor runs these checks, but not all of doctor's.
      const inspection = await sim.run("pve2", (cluster) => cluster.inspect({ withinMs: 8_000 }));
      const ids = (inspection ? diagnose(inspection.facts) : []).map(({ id }) => id);
      expect(ids).toContain("guest-stranded");
      expect([leavesUnprotected("guest-stranded"), ids.includes("hold-waiting")]).toEqual([true, false]);
      const [advice = "", ...others] = (await findingsOf(sim))
        .filter(({ id }) => id.startsWith("guest-"))
        .map(({ fix }) => fix);
      expect(others).toEqual([]);
      expect(await stateOf(sim)).toMatch(/behind|blocked|unprotected/);
      const [, move = "", start = ""] = /: (mv .*); then (.*)/.exec(advice) ?? [];
      await runAdvice(sim, move, "pve1");
      await sim.wait(5_000);
      await runAdvice(sim, start);
      await sim.wait(120_000);
      await sim.runJob(storage === "zfs" ? "100-0" : "100-thin0");
      expect(sim.runningOn("100")).toEqual(["pve1"]);
      expect(sim.whereIs(write).join()).toContain("pve2:");
      // Unlike Proxmox, the simulator keeps the failed runs on pve3 after the guest has left.
      expect((await findingsOf(sim)).filter(({ members }) => !members.includes("pve3"))).toEqual([]);
    }));
