import { describe, expect, test } from "bun:test";
import { nameOf } from "../../../src/state/records/failovers.ts";
import { GUEST_COPIES } from "../../../src/state/records/hold-units.ts";
import { readHolds } from "../../../src/state/records/holds.ts";
import { runTime } from "../../../src/storage-tools/zfs/names.ts";
import { ignoreExit, JOBS } from "../../sim/programs/replication.ts";
import { isActive } from "../../sim/programs/systemd.ts";
import { POOL, takeSnapshot, volumeOn } from "../../sim/programs/zfs.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { errorOf, failing, failover, records } from "../failover/on-simulator.ts";
import { jobs, settle, withAuto } from "../replication/auto/simulated.ts";
import { replicate, untilSynced } from "../replication/simulated.ts";
import {
  addOldGuest,
  COMPARE,
  configOf,
  createAtOnce,
  DISK,
  destroy,
  expectSetAside,
  formerFiles,
  NEW,
  OLD,
  pinsOn,
  savedConfigs,
} from "./deleted-guests.ts";

const reasons = async (sim: Simulator) =>
  (await sim.run("pve2", ({ here }) => readHolds(here))).map(({ reason }) => reason);

describe("a deleted guest", () => {
  test.each(["vm", "ct"] as const)("keeps its replica and its last configuration (%s)", (kind) =>
    simulate({}, async (sim) => {
      const old = await addOldGuest(sim, { kind, disks: ["local-zfs", "local-zfs"] });
      const [replica] = sim.node("pve2").volumes.values();
      const snapshots = replica?.snapshots.slice() ?? [];
      const text = `cores: 4\n${old.text}`;
      sim.node("pve1").write(configOf(sim).path, text);
      await sim.wait(60_000);
      await destroy(sim);
      await sim.wait(10_000);
      expectSetAside(sim, { ...old, text });
      expect(replica?.snapshots).toEqual(snapshots);
      expect(records(sim)[0]?.copiedMs).toBe(1000 * Math.max(...snapshots.map(runTime)));
      expect(sim.nodes.flatMap((node) => node.find(GUEST_COPIES))).toEqual([]);
      expect(sim.nodes.filter((node) => isActive(node, COMPARE))).toEqual([]);
    }),
  );

  test("gets a record on each node with a replica", () =>
    simulate({}, async (sim) => {
      const old = await addOldGuest(sim, { replicas: ["pve2", "pve3"] });
      await destroy(sim);
      await sim.wait(20_000);
      expectSetAside(sim, old, ["pve2", "pve3"]);
    }));

  test("keeps what was written to the replica, and loses only an unfinished stream", () =>
    simulate({}, async (sim) => {
      const old = await addOldGuest(sim);
      const { volumes } = sim.node("pve2");
      const replica = volumeOn(sim.node("pve2"), DISK);
      Object.assign(replica, { token: "998-997", data: [...replica.data, "only here"] });
      volumes.set(`${POOL}/vm-100-disk-1`, { data: [], snapshots: [], token: "999-" });
      sim.node("pve1").write(configOf(sim).path, `${old.text}scsi1: local-zfs:vm-100-disk-1\n`);
      await sim.wait(2_000);
      await destroy(sim);
      await sim.wait(10_000);
      expect([...volumes.keys()]).toEqual(records(sim).flatMap(({ kept }) => kept.map((one) => one.dataset)));
      expect([volumes.size, replica.token]).toEqual([1, undefined]);
      expect(replica.snapshots.at(-1)).toMatchObject({ data: replica.data, holds: new Set() });
    }));

  test("leaves its cloud-init drive, and a disk that another guest uses", () =>
    simulate({}, async (sim) => {
      const config = `${OLD}ide2: local-zfs:vm-100-cloudinit,media=cdrom\n`;
      sim.node("pve1").volumes.set(`${POOL}/vm-100-cloudinit`, { data: [], snapshots: [] });
      await addOldGuest(sim, { disks: ["local-zfs", "local-zfs"], config });
      sim.node("pve2").volumes.set(`${POOL}/vm-100-cloudinit`, { data: [], snapshots: [] });
      await sim.addGuest("200", { on: "pve2", config: "scsi1: local-zfs:vm-100-disk-1\n" });
      await destroy(sim);
      await sim.wait(10_000);
      expect([...sim.node("pve2").volumes.keys()].filter((name) => name.includes("/vm-100")).sort()).toEqual([
        `${POOL}/vm-100-cloudinit`,
        `${POOL}/vm-100-disk-1`,
      ]);
      expect(records(sim)).toMatchObject([{ kept: [{ dataset: expect.stringMatching(/disk-0$/) }] }]);
    }));

  test("leaves a disk alone that its own node could not destroy", () =>
    simulate({}, async (sim) => {
      await addOldGuest(sim, { disks: ["local-zfs", "local-zfs"] });
      const pve1 = sim.node("pve1");
      const origin = takeSnapshot(pve1, `${DISK}@base`);
      pve1.volumes.set(`${POOL}/clone`, { data: origin.data, snapshots: [], origin });
      await destroy(sim);
      createAtOnce(sim, { disk: "vm-100-disk-1" });
      await sim.wait(20_000);
      const counts = records(sim).map(({ lost, kept }) => `${lost} ${kept.length}`);
      expect(counts.sort()).toEqual(["pve2 2"]);
      expect([pve1.volumes.has(DISK), sim.whereIs("new guest")]).toEqual([true, ["pve1:vm-100-disk-1"]]);
    }));

  test.each(["before", "after"])("adds its configuration to a failover whose node returns %s it", (when) =>
    simulate({}, async (sim) => {
      const { text } = await addOldGuest(sim);
      const [write] = sim.write("100");
      await sim.crash("pve1");
      await sim.run("pve2", failover());
      const [name] = records(sim).map(nameOf);
      if (when === "before") await sim.boot("pve1").then(() => sim.wait(60_000));
      await destroy(sim, "pve2");
      await sim.boot("pve1");
      await sim.wait(120_000);
      const own = records(sim).find(({ kept }) => kept.some(({ node }) => node === "pve1"));
      expect(sim.whereIs(write)).toEqual([expect.stringContaining(`:kept-${name}-`)]);
      expect(own?.reason).toBe(when === "before" ? "deleted" : undefined);
      expect(savedConfigs(sim)[`${own && nameOf(own)}.conf`]).toBe(text);
      expect([formerFiles(sim), sim.node("pve1").volumes.has(DISK)]).toEqual([[], false]);
    }),
  );
});

describe("a new guest with the same VMID", () => {
  test("cannot destroy the replica with a run at once, and is replicated afterwards", () =>
    simulate({}, async (sim) => {
      const old = await addOldGuest(sim);
      await destroy(sim);
      // With another disk name, the job takes the old replica for a stale volume.
      createAtOnce(sim, { disk: "vm-100-disk-1", target: "pve2" });
      await sim.wait(1_000);
      await errorOf(sim.runJob("100-0"));
      expect(sim.node("pve1").read("/var/log/pve/replicate/100-0")).toContain("held");
      await sim.wait(90_000);
      expectSetAside(sim, old);
      expect(sim.whereIs("new guest")).toEqual(["pve1:vm-100-disk-1", "pve2:vm-100-disk-1"]);
    }));

  test.each(["", "pve2"])("is told apart by a node that was off all the time (job to %p)", (target) =>
    simulate({}, async (sim) => {
      const old = await addOldGuest(sim);
      await sim.crash("pve2");
      await destroy(sim);
      createAtOnce(sim, { target });
      await sim.boot("pve2");
      await sim.runJob("100-0").catch(ignoreExit);
      await sim.wait(30_000);
      expectSetAside(sim, old);
    }),
  );

  test("keeps its disk if it is created on the replica's node, even before its configuration names it", () =>
    simulate({}, async (sim) => {
      const old = await addOldGuest(sim);
      await destroy(sim);
      sim.node("pve2").write("/etc/pve/nodes/pve2/qemu-server/100.conf", "lock: create\n");
      sim.node("pve2").volumes.set(`${POOL}/vm-100-disk-1`, { data: [], snapshots: [] });
      await sim.wait(20_000);
      expect([await reasons(sim), records(sim)]).toEqual([
        ["the guest with this VMID is locked (create)"],
        [],
      ]);
      createAtOnce(sim, { on: "pve2", disk: "vm-100-disk-1" });
      await sim.wait(70_000);
      expectSetAside(sim, old);
      expect(sim.whereIs("new guest")).toEqual(["pve2:vm-100-disk-1"]);
    }));

  test.each(["migrate", "clone"])(
    "is waited for while it has the lock %s, which may bring disks here",
    (lock) =>
      simulate({}, async (sim) => {
        const old = await addOldGuest(sim);
        await destroy(sim);
        createAtOnce(sim);
        const { path, text } = configOf(sim);
        sim.node("pve1").write(path, `lock: ${lock}\n${text}`);
        await sim.wait(20_000);
        expect([sim.node("pve2").volumes.has(DISK), records(sim)]).toEqual([true, []]);
        sim.node("pve1").write(path, text);
        await sim.wait(70_000);
        expectSetAside(sim, old);
      }),
  );

  const conflicts = [
    {
      id: "a",
      period: "a",
      nodes: [],
      path: "nodes/pve3/qemu-server/100.conf",
      why: "a",
      duplicate: { jobs: [] },
    },
  ];
  const takeovers = [
    {
      guest: "100",
      lost: "pve2",
      keeper: "gone",
      takenMs: 1,
      copiedMs: 1,
      pools: [],
      jobs: [],
      mustStart: false,
      stage: "saving",
      kept: [],
    },
  ];
  const write = (sim: Simulator, name: string, content: object) =>
    sim.node("pve1").write(`/etc/pve/tailmox-${name}.json`, JSON.stringify({ schemaVersion: 1, ...content }));

  test.each<[string, (sim: Simulator) => unknown]>([
    ["a second guest has the VMID", (sim) => write(sim, "conflicts", { conflicts })],
    ["a failover is saving it", (sim) => write(sim, "takeovers", { takeovers, rehearsals: [] })],
    ["the guest has no other disk", (sim) => sim.node("pve1").volumes.delete(DISK)],
  ])("leaves the replica in place while %s", (_, arrange) =>
    simulate({}, async (sim) => {
      await addOldGuest(sim);
      await destroy(sim);
      createAtOnce(sim);
      arrange(sim);
      await sim.wait(20_000);
      expect([...sim.node("pve2").volumes.keys()]).toEqual([DISK]);
    }),
  );

  test("is waited for while its node is offline", () =>
    simulate({}, async (sim) => {
      const old = await addOldGuest(sim);
      await sim.crash("pve2");
      await destroy(sim);
      createAtOnce(sim);
      sim.node("pve1").sync();
      await sim.crash("pve1");
      await sim.boot("pve2");
      await sim.wait(30_000);
      expect([await reasons(sim), pinsOn(sim, "pve2").length]).toEqual([["its node pve1 is offline"], 1]);
      await sim.boot("pve1");
      await sim.wait(30_000);
      expectSetAside(sim, old);
    }));

  test("is replicated by the command, which until then only advises waiting", () =>
    simulate({}, async (sim) => {
      const old = await addOldGuest(sim);
      const repair = failing(sim, /^pve2: zfs rename/);
      await destroy(sim);
      await sim.addGuest("100", { config: NEW });
      const [write] = sim.write("100");
      expect(await errorOf(sim.run("pve1", replicate()))).toMatchObject({
        code: "E_COPY_IN_THE_WAY",
        fix: expect.stringMatching(/^wait (?!.*zfs rename)/),
      });
      repair();
      await sim.wait(70_000);
      await sim.run("pve1", replicate());
      await untilSynced(sim);
      expectSetAside(sim, old);
      expect(sim.whereIs(write)).toEqual(["pve1:vm-100-disk-0", "pve2:vm-100-disk-0"]);
    }));

  test("is replicated automatically, and gets a record of its own when it is deleted too", () =>
    withAuto(async (sim) => {
      const old = await addOldGuest(sim, { replicas: ["pve3"] });
      await settle(sim);
      await destroy(sim);
      await sim.addGuest("100", { config: NEW });
      const [write] = sim.write("100");
      await sim.wait(10_000);
      expect([await settle(sim), jobs(sim)]).toEqual([[], ["100-0 pve3"]]);
      expectSetAside(sim, old, ["pve3"]);
      const { text } = configOf(sim);
      await destroy(sim);
      await sim.wait(10_000);
      expect(Object.values(savedConfigs(sim))).toEqual([old.text, text]);
      expect(sim.whereIs(write)).toEqual(
        records(sim)
          .slice(1)
          .map((one) => `pve3:kept-${nameOf(one)}-vm-100-disk-0`),
      );
    }));
});

describe("it is no deletion", () => {
  const expectUntouched = async (sim: Simulator) => {
    await sim.wait(70_000);
    expect([records(sim), formerFiles(sim), pinsOn(sim, "pve1"), pinsOn(sim, "pve2")]).toEqual([
      [],
      [],
      [],
      [],
    ]);
    expect(sim.logged(/zfs rename|recv -A/)).toEqual([]);
    expect(sim.node("pve2").read(`${GUEST_COPIES}/100.conf`)).toBe(configOf(sim).text);
  };
  const CARD = "net0: name=eth0,hwaddr=BC:24:11:00:00:01\n";

  test("if a container gets another MAC address, also during the initial sync to a second node", () =>
    simulate({}, async (sim) => {
      const { text } = await addOldGuest(sim, { kind: "ct", config: CARD });
      const disk = `${POOL}/subvol-100-disk-0`;
      const token = `${volumeOn(sim.node("pve1"), disk).snapshots[0]?.guid}-`;
      sim.node("pve3").volumes.set(disk, { data: [], snapshots: [], token });
      sim.node("pve1").write(configOf(sim).path, text.replace(":01", ":02"));
      await sim.wait(2_000);
      expect(formerFiles(sim).length).toBe(3);
      await expectUntouched(sim);
    }));

  test("if a guest gets another UUID and loses a disk at the same moment", () =>
    simulate({}, async (sim) => {
      const { text } = await addOldGuest(sim, { disks: ["local-zfs", "local-zfs"] });
      sim.node("pve1").write(configOf(sim).path, text.replace(OLD, NEW).replace(/^scsi1.*\n/m, ""));
      await expectUntouched(sim);
    }));

  test("if the configuration is empty, also when the replica's node boots meanwhile", () =>
    simulate({}, async (sim) => {
      await addOldGuest(sim);
      const { path, text } = configOf(sim);
      sim.node("pve1").write(path, "");
      await sim.crash("pve2");
      await sim.boot("pve2");
      await sim.wait(30_000);
      expect(await reasons(sim)).toEqual(["its configuration is empty or cannot be read"]);
      sim.node("pve1").write(path, text);
      await expectUntouched(sim);
    }));

  test("if the configuration is gone for a moment", () =>
    simulate({}, async (sim) => {
      await addOldGuest(sim);
      const { path, text } = configOf(sim);
      sim.node("pve1").write(path, undefined);
      while (formerFiles(sim).length === 0) await sim.wait(100);
      sim.node("pve1").write(path, text);
      await expectUntouched(sim);
    }));

  test("if the disks are replaced without a task of Proxmox, and the replica is then saved as unreplicated data", () =>
    simulate({}, async (sim) => {
      const { writes, text } = await addOldGuest(sim);
      const [pve1, { path }] = [sim.node("pve1"), configOf(sim)];
      pve1.running.delete("100");
      pve1.write(path, `lock: create\n${text}`);
      await sim.wait(20_000);
      pve1.volumes.set(DISK, { data: ["backup"], snapshots: [] });
      pve1.write(path, text);
      await sim.wait(180_000);
      expect(records(sim).map(({ stage, reason }) => [stage, reason])).toEqual([["kept", undefined]]);
      expect(sim.whereIs(writes[0])).toEqual([expect.stringContaining("pve2:kept-")]);
      expect([Object.values(savedConfigs(sim)), formerFiles(sim)]).toEqual([[text], []]);
      expect(pve1.read(JOBS)).not.toContain("disable");
    }));
});
