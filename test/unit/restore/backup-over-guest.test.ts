/* The owner restores a backup over guest 100, or deletes it, with Proxmox's own tools. */

import { describe, expect, test } from "bun:test";
import { comparePass } from "../../../src/failover/unreplicated/holds.ts";
import { diagnose } from "../../../src/health/diagnose.ts";
import { GUEST_COPIES, PROTECT_UNIT } from "../../../src/state/records/hold-units.ts";
import { addBackupStorage, backUp } from "../../sim/programs/backups.ts";
import { moveConfig } from "../../sim/programs/guests.ts";
import { startUnit, stopUnit } from "../../sim/programs/systemd.ts";
import { POOL } from "../../sim/programs/zfs.ts";
import { type GuestSpec, killAtSomeChanges, type Simulator } from "../../sim/simulator.ts";
import { before, disabledJobs, errorOf, failover, records } from "../failover/on-simulator.ts";
import { inspect } from "../failover/with-router.ts";
import { replicate, until, untilSynced, writeOnTarget } from "../replication/simulated.ts";
import {
  addOldGuest,
  COMPARE,
  configOf,
  DISK,
  destroy,
  expectSetAside,
  formerFiles,
  NEW,
  OLD,
  type OldGuest,
  pinsOn,
  savedConfigs,
} from "./deleted-guests.ts";
import { byHand, dataOf, it, pointsOf, restoring } from "./with-points.ts";

/** The guest has written and replicated more since its backup. */
async function addBackedUp(sim: Simulator, spec: GuestSpec) {
  const vault = addBackupStorage(sim);
  const { text } = await addOldGuest(sim, spec);
  backUp(sim, "100");
  const [data] = dataOf(sim);
  const writes = sim.write("100");
  if (spec.replicas?.length !== 0) await sim.runJob("100-0");
  const archive = vault.backups[0]?.volid ?? "";
  const restore = async (on = "pve1") => {
    const node = sim.node(on);
    node.running.delete("100");
    const command = spec.kind === "ct" ? ["pct", "restore", "100", archive] : ["qmrestore", archive, "100"];
    await sim.exec(node, node.system, [...command, "--force", "1", "--storage", "local-zfs"]);
    expect(dataOf(sim)[0]).toEqual(data);
  };
  return { text, writes, vault, restore };
}

const volumesOn = (sim: Simulator, name: string) =>
  [...sim.node(name).volumes]
    .filter(([dataset]) => /\/(?:vm|subvol)-100-/.test(dataset))
    .map(([dataset, { data }]) => [dataset, data])
    .sort();

const alarms = async (sim: Simulator) =>
  diagnose(await inspect(sim)).flatMap(({ id, level }) => (level === "advice" ? [] : id));

/** Expects a new replica without further help, and the former one as a saved state. */
async function expectSettled(sim: Simulator, { text, writes }: OldGuest): Promise<void> {
  await sim.wait(180_000);
  expect(records(sim)).toMatchObject([{ lost: "pve2", stage: "shown", reason: "restore" }]);
  expect(sim.whereIs(writes[0])).toEqual([expect.stringContaining("pve2:kept-")]);
  expect(Object.values(savedConfigs(sim))).toEqual([text]);
  expect(volumesOn(sim, "pve2")).toEqual(volumesOn(sim, "pve1"));
  expect([...pinsOn(sim, "pve1"), ...pinsOn(sim, "pve2"), ...formerFiles(sim), ...disabledJobs(sim)]).toEqual(
    [],
  );
}

/** The guest's node keeps the holds of its boot, because the node with the replica cannot be asked. */
async function bootWithoutReplica(sim: Simulator): Promise<void> {
  await sim.crash("pve2");
  await sim.crash("pve1");
  await sim.boot("pve1");
  await sim.wait(30_000);
  expect(pinsOn(sim, "pve1")).not.toEqual([]);
}

describe.each(["vm", "ct"] as const)("a replicated %s", (kind) => {
  it("is restored without a hold or a renaming on its node, and without an alarm", async (sim) => {
    const guest = await addBackedUp(sim, { kind });
    const before = await alarms(sim);
    sim.log.length = 0;
    await guest.restore();
    await expectSettled(sim, guest);
    expect(sim.logged(/^pve1: (?:\(protect.sh holds|zfs (?:hold|rename))/)).toEqual([]);
    expect(await alarms(sim)).toEqual(before);
    const saved = (await pointsOf(sim)).find((one) => one.kind === "saved");
    await sim.run("pve1", restoring(saved?.name, { as: "900" }));
    expect(dataOf(sim, "900")[0]?.at(-1)).toBe(guest.writes[0]);
  });

  it("is restored twenty times in a row", async (sim) => {
    const { restore } = await addBackedUp(sim, { kind });
    for (let round = 0; round < 20; round++) await restore().then(() => sim.wait(round * 3_000));
    // Proxmox retries a run that has met a stub after up to half an hour.
    await sim.wait(31 * 60_000);
    expect(new Set(records(sim).map(({ reason }) => reason))).toEqual(new Set(["restore"] as const));
    expect(volumesOn(sim, "pve2")).toEqual(volumesOn(sim, "pve1"));
  });

  it("is restored after a boot, while the node with its replica is off", async (sim) => {
    const guest = await addBackedUp(sim, { kind });
    await bootWithoutReplica(sim);
    await guest.restore();
    expect(volumesOn(sim, "pve1").length).toBe(1);
    await sim.boot("pve2");
    await expectSettled(sim, guest);
  });

  it("is deleted after such a boot", async (sim) => {
    const guest = await addBackedUp(sim, { kind });
    await bootWithoutReplica(sim);
    await destroy(sim);
    await sim.boot("pve2");
    await sim.wait(90_000);
    expect(sim.node("pve1").volumes.size).toBe(0);
    expectSetAside(sim, guest);
  });

  it("is restored after a failover, and the failed node's data is still reported", async (sim) => {
    const { restore } = await addBackedUp(sim, { kind });
    const [write] = sim.write("100");
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    expect(pinsOn(sim, "pve2")).not.toEqual([]);
    await restore("pve2");
    await sim.boot("pve1");
    await sim.wait(240_000);
    expect(sim.whereIs(write)).toEqual([expect.stringContaining("pve1:kept-")]);
    expect(records(sim).map(({ stage }) => stage)).toEqual(["kept"]);
    expect(volumesOn(sim, "pve1")).toEqual(volumesOn(sim, "pve2"));
  });

  it("is restored after a move by hand, and what it had written before is still reported", async (sim) => {
    const { restore } = await addBackedUp(sim, { kind });
    const [write] = sim.write("100");
    await sim.crash("pve1");
    moveConfig(sim.node("pve2"), "100", "pve2");
    await restore("pve2");
    await sim.boot("pve1");
    await sim.wait(240_000);
    expect(sim.whereIs(write)).toEqual([expect.stringContaining("pve1:kept-")]);
    expect(records(sim).map(({ stage, reason }) => [stage, reason])).toEqual([["kept", undefined]]);
  });

  it("is restored during its initial sync, which waits for that", async (sim) => {
    const { restore } = await addBackedUp(sim, { kind, replicas: [] });
    void sim.run("pve1", replicate());
    await until(() => sim.logged(/zfs send -c/).length > 0);
    sim.log.length = 0;
    await restore();
    expect(sim.logged(/zfs (?:send|snapshot)|create-local-job/)).toEqual([]);
    await untilSynced(sim);
    expect(volumesOn(sim, "pve2")).toEqual(volumesOn(sim, "pve1"));
  });
});

describe("a VM's disk that is not in the backup", () => {
  const SECOND = `${POOL}/vm-100-disk-1`;
  const withSecond = (sim: Simulator, options: string) => {
    sim.node("pve1").volumes.set(SECOND, { data: ["empty"], snapshots: [] });
    return addBackedUp(sim, { config: `${OLD}scsi1: local-zfs:vm-100-disk-1,${options}\n` });
  };

  it("stays where it is if it has no replica", async (sim) => {
    const { restore, writes } = await withSecond(sim, "backup=0,replicate=0");
    await restore();
    await sim.wait(180_000);
    expect(sim.whereIs(writes[1])).toContain("pve1:vm-100-disk-1");
    expect(records(sim).map(({ lost }) => lost)).toEqual(["pve2"]);
  });

  it("stays even if the node has taken the guest for deleted, and the restore fails", async (sim) => {
    const { text, writes } = await withSecond(sim, "backup=0,replicate=0");
    const pve1 = sim.node("pve1");
    pve1.running.delete("100");
    pve1.volumes.delete(DISK);
    pve1.write(configOf(sim).path, "memory: 128\n");
    // An earlier release leaves this file on the guest's own node.
    pve1.write(`${GUEST_COPIES}/100.1.former`, text);
    await sim.wait(70_000);
    expect([sim.whereIs(writes[1]), formerFiles(sim)]).toEqual([["pve1:vm-100-disk-1"], []]);
  });

  it("keeps its replica", async (sim) => {
    const guest = await withSecond(sim, "backup=0");
    const replica = sim.node("pve2").volumes.get(SECOND);
    await guest.restore();
    await expectSettled(sim, guest);
    expect(sim.node("pve2").volumes.get(SECOND)).toBe(replica);
  });
});

it("an initial sync keeps what was written on the target to a disk that the guest no longer has", async (sim) => {
  const { restore } = await addBackedUp(sim, { kind: "ct", replicas: [] });
  void sim.run("pve1", replicate());
  await until(() => sim.logged(/zfs send -c/).length > 0);
  const restored = restore();
  await sim.wait(30_000);
  for (const volume of sim.node("pve2").volumes.values()) volume.data = [...volume.data, "only here"];
  await restored;
  await untilSynced(sim);
  expect(sim.whereIs("only here")).toEqual(["pve2:subvol-100-disk-0"]);
});

it("a replica that was written to is reported after a restore", async (sim) => {
  const { restore } = await addBackedUp(sim, {});
  writeOnTarget(sim);
  await restore();
  await sim.wait(180_000);
  expect(records(sim).map(({ stage, reason }) => [stage, reason])).toEqual([["kept", undefined]]);
});

it("a restore before the last sync does not explain why the guest has other disks", async (sim) => {
  const guest = await addBackedUp(sim, {});
  await guest.restore();
  await expectSettled(sim, guest);
  await sim.crash("pve2");
  sim.node("pve1").volumes.set(DISK, { data: ["other"], snapshots: [] });
  await sim.boot("pve2");
  await sim.wait(180_000);
  expect(records(sim).map(({ stage }) => stage)).toEqual(["shown", "kept"]);
});

it("nothing is decided if a task begins while the replica is compared", async (sim) => {
  const { restore } = await addBackedUp(sim, {});
  await restore();
  stopUnit(sim.node("pve2"), COMPARE);
  const running = "UPID:pve1:00000002:00000002:6B36EC8A:qmrestore:100:root@pam: 0\n";
  before(sim, /^pve2: stop-instance/, () => sim.node("pve1").write("/var/log/pve/tasks/active", running));
  expect(await sim.run("pve2", comparePass)).toMatchObject([{ state: "waiting" }]);
  expect(records(sim)).toEqual([]);
});

it("a VM that gets another UUID from its backup does not count as deleted", async (sim) => {
  const guest = await addBackedUp(sim, {});
  const text = guest.text.replace(OLD, NEW);
  sim.node("pve1").write(configOf(sim).path, text);
  await sim.wait(30_000);
  await guest.restore();
  await expectSettled(sim, { ...guest, text });
});

it("a container that Proxmox deletes after a failed restore keeps its replica", async (sim) => {
  const guest = await addBackedUp(sim, { kind: "ct" });
  guest.vault.isCorrupt = true;
  await errorOf(guest.restore());
  await sim.wait(70_000);
  expectSetAside(sim, guest);
});

it("a guest that is deleted and then restored, unseen by its replica's node, counts as deleted", async (sim) => {
  const guest = await addBackedUp(sim, {});
  await sim.crash("pve2");
  await destroy(sim);
  const restoring = guest.restore();
  await sim.boot("pve2");
  await restoring;
  await sim.wait(70_000);
  expectSetAside(sim, guest);
});

it("a deleted guest counts as deleted although another node restores another guest with its VMID", async (sim) => {
  const guest = await addBackedUp(sim, {});
  await sim.crash("pve2");
  await destroy(sim);
  await guest.restore("pve3");
  sim.node("pve3").write(configOf(sim).path, guest.text.replace(OLD, NEW));
  await sim.boot("pve2");
  await sim.wait(70_000);
  expectSetAside(sim, guest);
});

it("a failed node's last writes are reported although another guest was restored with that VMID", async (sim) => {
  const { restore, text } = await addBackedUp(sim, {});
  sim.write("100");
  await sim.crash("pve1");
  moveConfig(sim.node("pve2"), "100", "pve2");
  await destroy(sim, "pve2");
  await restore("pve3");
  sim.node("pve3").write(configOf(sim).path, text.replace(OLD, NEW));
  await sim.boot("pve1");
  await sim.wait(180_000);
  expect(records(sim).map(({ lost, stage, reason }) => [lost, stage, reason])).toEqual([
    ["pve1", "kept", undefined],
  ]);
});

it("a guest whose configuration file is removed keeps its disk", async (sim) => {
  const guest = await addOldGuest(sim);
  const before = volumesOn(sim, "pve1");
  sim.node("pve1").running.delete("100");
  sim.node("pve1").write(configOf(sim).path, undefined);
  await sim.wait(70_000);
  expect(volumesOn(sim, "pve1")).toEqual(before);
  expectSetAside(sim, guest);
});

it("the simulated Proxmox deletes a container whose hold does not give way", async (sim) => {
  const { restore } = await addBackedUp(sim, { kind: "ct" });
  await bootWithoutReplica(sim);
  stopUnit(sim.node("pve1"), PROTECT_UNIT);
  await errorOf(restore());
  expect(sim.node("pve1").db.guests.has("100")).toBe(false);
});

it("a container with a saved state and a mounted point is restored, and both can be removed afterwards", async (sim) => {
  const { restore } = await addBackedUp(sim, { kind: "ct" });
  await byHand(sim, "snapshot", "100", "one");
  const [write] = sim.write("100");
  await sim.run("pve1", restoring("one"));
  await byHand(sim, "snapshot", "100", "two");
  await sim.run("pve1", restoring("two", { action: "mount" }));
  await restore();
  await sim.wait(180_000);
  await sim.run("pve1", restoring(undefined, { action: "unmount" }));
  expect(sim.whereIs(write)).toEqual([expect.stringContaining("pve1:kept-")]);
  for (const { name } of (await pointsOf(sim)).filter(({ kind }) => kind === "saved"))
    await sim.run("pve1", restoring(name, { action: "delete", acceptRisks: ["whole-disk"] }));
  expect([records(sim), sim.node("pve1").volumes.size, sim.node("pve2").volumes.size]).toEqual([[], 1, 1]);
});

it("a VM with a saved state is restored, and keeps its former disk as an unused one", async (sim) => {
  const { restore } = await addBackedUp(sim, {});
  await byHand(sim, "snapshot", "100", "one");
  await sim.run("pve1", restoring("one"));
  await restore();
  await sim.wait(180_000);
  expect(configOf(sim).text).toContain("unused0: local-zfs:vm-100-disk-0");
  expect(records(sim).map(({ stage }) => stage)).toEqual(["shown"]);
  await sim.runJob("100-0");
  expect(volumesOn(sim, "pve2")).toEqual(volumesOn(sim, "pve1"));
});

test("setting the former replica aside continues after a kill", async () => {
  const kills = await killAtSomeChanges({}, async (sim, interrupted) => {
    const guest = await addBackedUp(sim, { disks: ["local-zfs", "local-zfs"] });
    await guest.restore();
    stopUnit(sim.node("pve2"), COMPARE);
    await interrupted("pve2", comparePass);
    startUnit(sim.node("pve2"), COMPARE);
    // A kill before the job is made due leaves it to its schedule.
    await sim.wait(30_000);
    await sim.runJob("100-0");
    await expectSettled(sim, guest);
  });
  expect(kills).toBeGreaterThan(1);
});
