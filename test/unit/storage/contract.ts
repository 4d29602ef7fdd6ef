/* What the features rely on in src/storage/. Nothing here may depend on how a driver stores its data. */

import { describe, expect, test } from "bun:test";
import { basename, dirname } from "node:path/posix";
import type { Cluster } from "../../../src/cluster/cluster.ts";
import { configPath, readSetup } from "../../../src/pve/guests/guest.ts";
import type { Failover } from "../../../src/state/records/failovers.ts";
import type { DataSwitch } from "../../../src/state/records/switches.ts";
import { driver } from "../../../src/storage/disks.ts";
import { type Copy, pointOf } from "../../../src/storage/driver.ts";
import { savedName, volumeOf } from "../../../src/storage/names.ts";
import { Transfers } from "../../../src/storage-tools/pipe.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";

interface Subject {
  readonly storage?: "thin";
  /** Adds the stopped guest 100 to pve1, with two disks on the driver's storage and a replica on pve2. */
  addGuest(sim: Simulator, kind: "vm" | "ct"): Promise<unknown>;
  write(sim: Simulator, volume: string, text: string, node?: string): void;
  /** The last text that was written to a volume, or undefined if there is no such volume. */
  read(sim: Simulator, node: string, volume: string): string | undefined;
}

const POINT = "auto-20260105-1200";

/** Both disks have "then" in a point that pve2 has too, and "now" at present. */
async function prepare({ write, read }: Subject, sim: Simulator, cluster: Cluster) {
  const setup = await readSetup(await cluster.config(), "100");
  const guest = { ...setup, text: (await cluster.here.text(configPath(setup, "pve1"))) ?? "" };
  const volumes = guest.disks.flatMap(({ dataset }) => dataset ?? []);
  for (const volume of volumes) write(sim, volume, "then");
  expect(await driver.takePoint(cluster, guest, volumes, POINT)).toBe("taken");
  const job = (await cluster.replication.jobs("100"))[0]?.id ?? "";
  await driver.sync(cluster, cluster.here, job);
  for (const volume of volumes) write(sim, volume, "now");
  const snapshots = async (node = "pve1") => driver.snapshots(await cluster.node(node), volumes);
  const copies = (await snapshots())
    .filter(pointOf)
    .map((snapshot) => ({ node: "pve1", volume: snapshot.volume, snapshot }));
  expect(copies).toHaveLength(2);
  const list = () => driver.list(cluster, ["pve1", "pve2"], ["100"]);
  const contents = (names: readonly string[], node = "pve1") => names.map((name) => read(sim, node, name));
  return { sim, cluster, job, guest, volumes, snapshots, copies, list, contents };
}

async function twice(change: () => Promise<unknown>): Promise<void> {
  await change();
  await change();
}

export function describeDriver(title: string, subject: Subject): void {
  describe.each(["vm", "ct"] as const)(`${title}, for a %s`, (kind) => {
    const it = (claim: string, check: (given: Awaited<ReturnType<typeof prepare>>) => Promise<void>) =>
      test(claim, () =>
        simulate({ storage: subject.storage ?? "zfs" }, async (sim) => {
          await subject.addGuest(sim, kind);
          await sim.run("pve1", async (cluster) => check(await prepare(subject, sim, cluster)));
        }),
      );

    it("a sync brings the points along, and the replica needs its snapshots", async ({
      cluster,
      guest,
      snapshots,
    }) => {
      const own = await snapshots();
      expect(new Set(await snapshots("pve2"))).toEqual(new Set(own));
      const syncs = own.filter((one) => one.kind === "sync");
      expect(syncs).toMatchObject([{}, { name: syncs[0]?.name, timeMs: syncs[0]?.timeMs }]);
      expect(await driver.neededSnapshots(cluster, guest, own)).toEqual(syncs);
    });

    it("a node that does not answer is unknown, and not empty", async ({ sim, list }) => {
      await sim.crash("pve2");
      const { nodes, unknown } = await list();
      expect([[...nodes.keys()], [...unknown.keys()]]).toEqual([["pve1"], ["pve2"]]);
    });

    it("it reports the space of each volume's pool", async ({ cluster, volumes }) => {
      const pools = await driver.space(cluster.here, volumes);
      for (const volume of volumes) expect(pools.get(dirname(volume))?.freeBytes).toBeGreaterThan(0);
    });

    it("no point is taken after the configuration has changed", async ({
      cluster,
      guest,
      volumes,
      snapshots,
    }) => {
      const before = await snapshots();
      expect(await driver.takePoint(cluster, { ...guest, text: "" }, volumes, "auto-20260106-1200")).toBe(
        "changed",
      );
      expect(await snapshots()).toEqual(before);
    });

    it("a clone has the point's content, and leaves the guest alone", async ({
      sim,
      cluster,
      copies,
      contents,
    }) => {
      for (const copy of copies) {
        const volume = copy.volume.replace("-100-", "-200-");
        await driver.clone(cluster.here, copy, volume);
        expect(contents([volume])).toEqual(["then"]);
        subject.write(sim, volume, "own");
        expect(await driver.clone(cluster.here, copy, volume)).toBeTrue();
        expect(contents([volume, copy.volume])).toEqual(["own", "now"]);
        await twice(() => driver.delete(cluster, [{ node: "pve1", volume }]));
        expect(contents([volume, copy.volume])).toEqual([undefined, "now"]);
      }
    });

    it("a point is mounted through a clone, which goes away without a trace", async (given) => {
      const { sim, cluster, copies, contents } = given;
      const data = () => new Map([...sim.node("pve1").volumes].map(([name, one]) => [name, one.data]));
      const before = data();
      for (const copy of copies) {
        const volume = `${dirname(copy.volume)}/mounted-100-${POINT}-${basename(copy.volume)}`;
        await driver.clone(cluster.here, copy, volume);
        const mounted = await driver.mount(cluster.here, volume);
        expect(mounted).toMatchObject({ node: "pve1", dataset: volume, folders: [expect.any(String)] });
        expect(await driver.mount(cluster.here, volume)).toEqual(mounted);
        expect(contents([volume])).toEqual(["then"]);
        await twice(() => driver.delete(cluster, [{ node: "pve1", volume }]));
      }
      expect(data()).toEqual(before);
    });

    it("mounting leaves saved data as it is, and does not keep it from being deleted", async (given) => {
      const {
        sim,
        cluster,
        volumes: [disk = ""],
      } = given;
      const volume = savedName({ guest: "100", takenMs: 1e12 }, disk);
      const saved = () =>
        [...sim.node("pve1").volumes].filter(([name]) => name.includes("kept-")).map(([, one]) => one.data);
      await twice(() => driver.rename(cluster.here, disk, volume));
      const [before] = saved();
      await twice(() => driver.mount(cluster.here, volume, 0));
      expect(saved()[0]).toEqual(before);
      await twice(() => driver.delete(cluster, [{ node: "pve1", volume }]));
      expect(saved()).toEqual([]);
    });

    it("nothing is cloned in place of a deleted point", async ({ cluster, guest, copies }) => {
      for (const copy of copies) {
        expect(await driver.deleteSnapshot(cluster, guest, copy.snapshot)).toBeTrue();
        expect(await driver.clone(cluster.here, copy, copy.volume.replace("-100-", "-200-"))).toBeFalse();
      }
    });

    it("what only another node has survives a sync, and is saved before that node is a replica again", async (given) => {
      const { sim, cluster, guest, volumes, contents } = given;
      const failed = await cluster.node("pve2");
      const sides = { cluster, config: await cluster.config(), failed, home: cluster.here };
      const record: Failover = {
        guest: "100",
        fromNode: "pve2",
        serviceNode: "pve1",
        cause: "detected",
        stage: "saving",
        takenMs: 1e12,
        copiedMs: 0,
        pools: [...guest.pools],
        jobs: [],
        savedDisks: [],
      };
      // A sync may start this service, which would save the data before this test does.
      sim.interceptors.push((line) => (/ start .*tailmox-compare/.test(line) ? { exitCode: 0 } : undefined));
      expect(await driver.compare(sides, record, guest)).toMatchObject({ hasData: false });
      await driver.promote(cluster, failed, guest);
      for (const volume of volumes) subject.write(sim, volume, "unsent", "pve2");
      await twice(() => driver.zfsGuard.protect(failed, [record]));
      await driver.turnIntoReplica(sides, record);
      await driver.sync(cluster, cluster.here, given.job).catch(() => undefined);
      expect(contents(volumes, "pve2")).toEqual(["unsent", "unsent"]);
      expect(await driver.compare(sides, record, guest)).toMatchObject({ hasData: true });

      const options = { transfers: new Transfers(), onShortage: () => undefined };
      await twice(() => driver.saveChanges(sides, record, options));
      expect(await driver.saveChanges(sides, record, options)).toBeFalse();
      const savedDisks = await driver.listSaved([cluster.here, failed], record);
      for (const node of [cluster.here, failed])
        await driver.zfsGuard.keepBases(node, [{ ...record, savedDisks }]);
      await twice(() => driver.turnIntoReplica(sides, { ...record, savedDisks }));
      await driver.sync(cluster, cluster.here, given.job);
      expect(contents(volumes, "pve2")).toEqual(["now", "now"]);
      expect(savedDisks.flatMap(({ dataset, node }) => contents([dataset], node))).toEqual([
        "unsent",
        "unsent",
      ]);
    });

    it("a point becomes live, and so does the state that this has saved", async (given) => {
      const { cluster, guest, volumes, list, contents } = given;
      let copies: readonly Copy[] = given.copies;
      for (const [takenMs, live, saved] of [
        [1e12, "then", "now"],
        [2e12, "now", "then"],
      ] as const) {
        const [found, id] = [await list(), { guest: "100", node: "pve1", takenMs }];
        const disks = copies.flatMap((copy) => found.replacement(id, volumeOf(copy.volume), [copy]) ?? []);
        const change: DataSwitch = {
          ...id,
          disks,
          kind: "undo",
          stage: "switching",
          source: "",
          writtenOn: "pve1",
          sinceMs: 0,
          jobs: [],
        };
        await found.assertPossible(change, guest, ["pve2"]);
        await twice(() => driver.gather(cluster, change, undefined, () => undefined));
        await twice(() => driver.exchange(cluster, change, guest));
        await twice(() => driver.rebase(cluster, change));
        for (const job of await cluster.replication.jobs("100")) await driver.send(cluster, change, job);
        const aside = volumes.map((volume) => savedName(change, volume));
        expect([...contents(volumes), ...contents(volumes, "pve2")]).toEqual([live, live, live, live]);
        expect(contents(aside)).toEqual([saved, saved]);
        copies = aside.map((volume) => ({ node: "pve1", volume }));
      }
    });
  });
}
