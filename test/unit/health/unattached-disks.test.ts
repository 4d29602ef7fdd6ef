import { expect, test } from "bun:test";
import { diagnoseCluster } from "../../../src/health/doctor.ts";
import { editFailovers } from "../../../src/state/records/failover-file.ts";
import type { FailoverRecord } from "../../../src/state/records/failovers.ts";
import { play } from "../../sim/histories/play.ts";
import { historyOf } from "../../sim/histories/seeds.ts";
import { migrateGuest } from "../../sim/programs/guests.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { allocate } from "../../sim/storages.ts";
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

test("on LVM-thin, a restored config.db that names the former disk of a running guest is reported", async () => {
  const { log } = await play({ ...(await historyOf(62696)), storage: "thin" });
  expect(log.join()).toContain(
    "(doctor) disk-unattached: the configuration of guest 101 does not name local-lvm:vm-101-disk-1 on pve1",
  );
});

test("on LVM-thin, a disk that is saved data under its own name is not reported", () =>
  simulate({ storage: "thin" }, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    expect(await diskFindings(sim)).toEqual([]);
    const volid = "local-lvm:vm-100-disk-1";
    allocate(sim.node("pve1"), volid, { data: ["empty"], snapshots: [] });
    expect(await diskFindings(sim)).toEqual(["disk-unattached"]);
    const record: FailoverRecord = {
      ...{ guest: "100", fromNode: "pve1", serviceNode: "pve2", takenMs: 1_000, copiedMs: 0 },
      ...{ cause: "failover", stage: "closed", pools: [], jobs: [], savedDisks: [], oldDisks: [volid] },
    };
    await sim.run("pve2", ({ here }) => editFailovers(here, "note an old disk", () => [record]));
    expect(await diskFindings(sim)).toEqual([]);
  }));
