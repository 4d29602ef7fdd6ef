import { expect, test } from "bun:test";
import { diagnoseCluster } from "../../../src/health/doctor.ts";
import { play } from "../../sim/histories/play.ts";
import { migrateGuest } from "../../sim/programs/guests.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { addEquipped, bringBack, failOverFrom, LEFT_DISK, VM } from "../migrate/failed-over.ts";
import { editConfig, scenario } from "../migrate/simulated.ts";

async function diskFindings(sim: Simulator): Promise<string[]> {
  const { findings } = await sim.run("pve3", (cluster) => diagnoseCluster(cluster, 8_000));
  return findings.map(({ id }) => id).filter((id) => id === "disk-unattached" || id === "left-out");
}

test("a disk that was added while two nodes ran in turn comes back if the owner follows doctor", async () => {
  const { failure, log } = await play({
    nodes: 2,
    qdevice: "elsewhere",
    guests: [{ kind: "vm", replicas: 1 }],
    events: [{ kind: "crash", seconds: 96 }, "crash", "boot", "add a disk"],
  });
  expect(failure).toBeUndefined();
  expect(log.join()).toContain("(doctor) changes-set-aside");
  expect(log.join()).not.toContain("qm rescan");
});

scenario("doctor's advice brings back a disk that no configuration names", {}, async (sim) => {
  const node = sim.node("pve1");
  node.volumes.set(LEFT_DISK, { data: ["empty"], snapshots: [] });
  const { findings } = await sim.run("pve3", (cluster) => diagnoseCluster(cluster, 8_000));
  const [command = ""] = findings.flatMap(
    ({ fix }) => /^on pve1: (qm rescan --vmid \d+)/.exec(fix)?.[1] ?? [],
  );
  await sim.exec(node, node.system, command.split(" "));
  expect(await diskFindings(sim)).toEqual([]);
});

for (const [when, edit] of [
  ["it is an unused disk", (text: string) => `${text}unused0: local-zfs:vm-100-disk-1\n`],
  ["a snapshot names it", (text: string) => `${text}\n[old]\nscsi1: local-zfs:vm-100-disk-1\n`],
  ["its guest is locked", (text: string) => `lock: create\n${text}`],
] as const)
  scenario(`a volume is not reported if ${when}`, {}, async (sim) => {
    sim.node("pve1").volumes.set(LEFT_DISK, { data: ["empty"], snapshots: [] });
    expect(await diskFindings(sim)).toEqual(["disk-unattached"]);
    editConfig(sim, edit);
    expect(await diskFindings(sim)).toEqual([]);
  });

test("a disk that waits for its failback is reported only as left out", () =>
  simulate({}, async (sim) => {
    await addEquipped(sim, VM);
    await failOverFrom(sim);
    await bringBack(sim);
    await migrateGuest(sim.node("pve2"), "100", sim.node("pve1"), true);
    expect(await diskFindings(sim)).toEqual(["left-out"]);
  }));
