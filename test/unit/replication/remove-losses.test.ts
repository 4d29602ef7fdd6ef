import { expect, test } from "bun:test";
import { planRemoval } from "../../../src/replication/remove.ts";
import { POOL } from "../../sim/programs/zfs.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { fillThinPool } from "../../sim/thin-pools.ts";
import { user } from "../failover/on-simulator.ts";
import { addHistory, JOB, THIN } from "../restore/thin/history.ts";
import { byHand, namesOf, restoring } from "../restore/with-points.ts";
import { remove } from "./simulated.ts";

const REQUEST = { guests: ["100"], target: "pve2" };
const ONLY = "This is the only replica of guest 100. Without it, only a backup can bring it back";

/** Returns the questions. */
async function removeAnswering(sim: Simulator, answers: boolean[], yes = false): Promise<string[]> {
  const asked: string[] = [];
  const goOn = async (question: string) => answers[asked.push(question) - 1] ?? false;
  await sim.run("pve1", remove({ ...REQUEST, yes }), { ask: { ...user(false), goOn } });
  return asked;
}

async function deleteAndRestore(sim: Simulator) {
  await byHand(sim, "stop", "100");
  await byHand(sim, "destroy", "100", "--purge");
  return sim.run("pve1", restoring(undefined));
}

for (const storage of ["thin", "zfs"] as const) {
  test(`on ${storage}, an owner who takes the offer to keep the replica can restore the deleted guest`, () =>
    simulate({ storage }, async (sim) => {
      await sim.addGuest("100", { replicas: ["pve2"] });
      expect(await removeAnswering(sim, [false, true])).toEqual([
        "Delete the replica? No offers to keep it.",
        "Stop replicating, and keep the replica?",
      ]);
      expect(sim.output.join(" ")).toContain(ONLY);
      expect(await deleteAndRestore(sim)).toMatchObject({ outcome: "undeleted", node: "pve2" });
    }));

  test.each([[false], [true]])(
    `on ${storage} and with --yes %p, consent deletes it, with the loss that was named`,
    (yes) =>
      simulate({ storage }, async (sim) => {
        await sim.addGuest("100", { replicas: ["pve2"] });
        expect(await removeAnswering(sim, [true], yes)).toHaveLength(yes ? 0 : 1);
        expect(sim.output.join(" ")).toContain(ONLY);
        await expect(deleteAndRestore(sim)).rejects.toThrow("no deleted guest");
      }),
  );
}

test("declining both changes nothing", () =>
  simulate(THIN, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    await expect(removeAnswering(sim, [])).rejects.toMatchObject({ code: "E_NOT_AGREED" });
    await sim.runJob(JOB);
    expect(await namesOf(sim)).toEqual(["replica"]);
  }));

test("one of two replicas is no loss", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2", "pve3"] });
    expect(await removeAnswering(sim, [true])).toEqual(["Continue?"]);
    expect(sim.output.join(" ")).not.toContain("!!");
  }));

test("a restore point that only the replica has is named", () =>
  simulate(THIN, async (sim) => {
    const { point } = await addHistory(sim);
    fillThinPool(sim.node("pve1"), { data: 0.97 });
    await sim.wait(70_000);
    fillThinPool(sim.node("pve1"), {});
    await sim.runJob(JOB);
    await removeAnswering(sim, [true]);
    expect(sim.output).toContain(`!! Guest 100 can no longer go back to ${point}, which only pve2 has.`);
    expect(await namesOf(sim)).toEqual(["one"]);
  }));

test("a dataset of which the plan says that it stays is not deleted if it has become a replica meanwhile", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    const name = `${POOL}/vm-100-disk-0`;
    const replica = sim.node("pve2").volumes.get(name);
    if (replica) replica.data = [...replica.data, "written on pve2"];
    await sim.run("pve1", async (cluster) => {
      const { losses, steps } = await planRemoval(cluster, { ...REQUEST, keep: false });
      expect(losses.join()).toContain(`${name} stays on pve2`);
      await cluster.replication.run(await cluster.node("pve1"), "100-0");
      for (const step of steps) await step.do(cluster.here, () => undefined);
    });
    expect(sim.node("pve2").volumes.has(name)).toBe(true);
  }));
