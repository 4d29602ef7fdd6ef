import { expect, test } from "bun:test";
import { reasonOf, UserError } from "../../../src/errors.ts";
import { findMigrations } from "../../../src/migrate/plan.ts";
import { parseSections } from "../../../src/pve/files/section-file.ts";
import { migrateCommand } from "../../../src/pve/guests/guests.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { addThinStorage, fillThinPool } from "../../sim/thin-pools.ts";
import { errorOf } from "../failover/on-simulator.ts";
import { byHand, dataOf } from "../restore/with-points.ts";
import { configOf } from "./failed-over.ts";
import { expectSettled, scenario, TWO_DISKS } from "./on-thin.ts";
import { cannotStartOn, editConfig, migrate, prepare, requestOf, stateOf } from "./simulated.ts";

const RATE = { limitMbit: 80 };
const skipSecondDisk = (sim: Simulator) =>
  editConfig(sim, (text) => text.replace("disk-1,", "disk-1,replicate=0,"));

scenario(
  "a thin guest with a disk that is not replicated is copied, and its job follows",
  { ...TWO_DISKS, ha: true },
  async (sim) => {
    skipSecondDisk(sim);
    const writes = sim.write("100");
    await migrate(sim, RATE);
    expect(sim.logged(/qm migrate/)).toEqual([
      "pve1: qm migrate 100 pve2 --online --with-local-disks --bwlimit 9766",
    ]);
    expect(dataOf(sim).flat()).toEqual(expect.arrayContaining(writes));
    await sim.wait(120_000);
    await sim.runJob("100-thin0");
    expect([stateOf(sim), sim.whereIs(writes[0]).join()]).toEqual([
      "running on pve2",
      expect.stringContaining("pve1:tmx_"),
    ]);
  },
);

scenario(
  "with a snapshot it is refused, until that disk is replicated as advised",
  TWO_DISKS,
  async (sim) => {
    await byHand(sim, "snapshot", "100", "old");
    skipSecondDisk(sim);
    expect(await errorOf(migrate(sim, RATE))).toMatchObject({
      fix: expect.stringMatching(/delsnapshot 100 old.*replicate=0.*scsi1/),
    });
    editConfig(sim, (text) => text.replace("replicate=0,", ""));
    await migrate(sim, RATE);
    await expectSettled(sim, "pve2", "pve1", []);
  },
);

test("on ZFS, only the disk that is not replicated is copied", () =>
  simulate({}, async (sim) => {
    await prepare(sim, { disks: ["local-zfs", "local-zfs"] });
    skipSecondDisk(sim);
    sim.write("100");
    const data = dataOf(sim);
    expect(await planOf(sim, true)).toContain("up to 1.1 GB");
    await migrate(sim, RATE);
    expect([stateOf(sim), dataOf(sim)]).toEqual(["running on pve2", data]);
  }));

test("a running VM moves from LVM-thin to ZFS", () =>
  simulate({ storage: "both" }, async (sim) => {
    addThinStorage(sim, { nodes: ["pve1"] });
    await prepare(sim, { disks: ["local-lvm"], replicas: [] });
    const [write] = sim.write("100");
    await migrate(sim, RATE);
    expect([stateOf(sim), sim.whereIs(write)]).toEqual(["running on pve2", ["pve2:vm-100-disk-0"]]);
    expect(configOf(sim)).toContain("scsi0: local-zfs:");
  }));

/** The plan's summary and Proxmox's command, or the refusal. */
function planOf(sim: Simulator, restart: boolean): Promise<string> {
  return sim
    .run("pve3", async (cluster) => {
      const [one] = (await findMigrations(cluster, requestOf({ ...RATE, restart }))).migrations;
      return one
        ? `${one.summary}: ${migrateCommand(one.guest, "pve2", one.way === "live", one.fullCopy ?? {}).join(" ")}`
        : "";
    })
    .catch((error: unknown) => `${reasonOf(error)}: ${error instanceof UserError && error.fix}`);
}

const STORAGES = `dir: local\n\tpath /var/lib/vz\n\tcontent iso,snippets\n
dir: hdd\n\tpath /hdd\n\tnodes pve1\n
lvm: thick\n\tvgname big\n
zfspool: local-zfs\n\tpool rpool/data\n\tnodes pve1\n
lvmthin: local-lvm\n\tvgname pve\n\tthinpool data\n\tnodes pve2\n`;

test("the plan chooses a storage that can take each kind of disk, and says what the copy costs", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100");
    const spaces = parseSections(STORAGES).map(({ id, type }) => ({
      storage: id,
      type,
      active: 1,
      avail: 1e11,
    }));
    sim.interceptors.push((line) =>
      /get \/nodes\/pve2\/storage /.test(line) ? { exitCode: 0, stdout: JSON.stringify(spaces) } : undefined,
    );
    const plan = (disk: string, restart = true, storages = STORAGES) => {
      sim.node("pve3").write("/etc/pve/storage.cfg", storages);
      editConfig(sim, () => `memory: 512\nscsi0: ${disk}\n`);
      return planOf(sim, restart);
    };
    expect(await plan("thick:vm-100-disk-0,size=32G")).toMatch(
      /up to 34 GB \(57 min\)\. Downtime: all of that time.*--bwlimit 9766$/,
    );
    expect(await plan("thick:vm-100-disk-0,size=1T")).toContain("thick on pve2 lacks");
    expect(await plan("hdd:100/vm-100-disk-0.raw")).toEndWith("--targetstorage hdd:local-lvm");
    expect(await plan("hdd:9/base-9-disk-0.qcow2/100/vm-100-disk-0.qcow2")).toContain("linked clone");
    expect(await plan("local-zfs:vm-100-disk-0", false)).toMatch(/--online.*local-zfs:local-lvm$/);
    const content = "iso,snippets,images,rootdir";
    expect(await plan("local-zfs:vm-100-disk-0")).toContain(
      `pvesm set local --content ${content} && qm disk move 100 scsi0 local --delete 1`,
    );
    expect(await plan("hdd:100/vm-100-disk-0.qcow2")).toContain(`pvesm set local --content ${content}.`);
    const advised = STORAGES.replace("iso,snippets", content);
    expect(await plan("local:100/vm-100-disk-0.raw", true, advised)).toEndWith("--bwlimit 9766");
    expect(await plan("hdd:100/vm-100-disk-0.qcow2", true, advised)).toEndWith("hdd:local");
  }));

test("a stopped guest of HA is copied, and stays off", () =>
  simulate({}, async (sim) => {
    await prepare(sim, { disks: ["local-zfs", "local-zfs"], running: false, ha: true });
    skipSecondDisk(sim);
    await migrate(sim, RATE);
    expect(stateOf(sim)).toBe("off on pve2");
  }));

test.each([
  ["nvme", "nvme"],
  ["local-lvm", "local-lvm"],
])("after a failed start, disks from nvme and %s return to %s", (second, expected) =>
  simulate({ storage: "thin" }, async (sim) => {
    addThinStorage(sim, { id: "nvme", group: "nvme", nodes: ["pve1"] });
    await prepare(sim, { disks: ["nvme", second], replicas: [] });
    skipSecondDisk(sim);
    sim.write("100");
    const data = dataOf(sim);
    cannotStartOn(sim, "pve2");
    await errorOf(migrate(sim, { ...RATE, restart: true }));
    expect([stateOf(sim), dataOf(sim), sim.logged(/qm migrate/).length]).toEqual([
      "running on pve1",
      data,
      2,
    ]);
    expect(configOf(sim)).toContain(`scsi1: ${expected}:`);
  }),
);

test("a guest with a ZFS job to a third node is not copied to another storage", () =>
  simulate({ storage: "both" }, async (sim) => {
    await prepare(sim, { disks: ["local-zfs"], replicas: ["pve3"] });
    const [node, path] = [sim.node("pve3"), "/etc/pve/storage.cfg"];
    node.write(path, node.read(path)?.replace("zfspool: local-zfs\n", "$&\tnodes pve1,pve3\n") ?? "");
    expect(await errorOf(migrate(sim, RATE))).toMatchObject({ code: "E_COPY_STORAGE" });
    expect(sim.logged(/qm (?:migrate|shutdown)/)).toEqual([]);
  }));

for (const replicas of [[], ["pve2"]])
  scenario(
    `a guest with ${replicas.length} replicas leaves a nearly full pool`,
    { replicas },
    async (sim) => {
      sim.write("100");
      const data = dataOf(sim);
      fillThinPool(sim.node("pve1"), { data: 0.92 });
      await migrate(sim, RATE);
      expect([stateOf(sim), dataOf(sim)]).toEqual(["running on pve2", data]);
    },
  );
