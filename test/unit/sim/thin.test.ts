/* The simulated LVM-thin refuses what the real one refuses, and does not hide a wrong transfer. */

import { expect, test } from "bun:test";
import { listThin } from "../../../src/storage-tools/lvm/list.ts";
import { transferLv } from "../../../src/storage-tools/lvm/transfer.ts";
import { WRITE_BYTES } from "../../sim/pool-space.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { addThinStorage, createLv, fillThinPool, lvOn, lvsOn, thinPoolOn } from "../../sim/thin-pools.ts";

const onThin = (body: (sim: Simulator) => Promise<void>) => () => simulate({ storage: "thin" }, body);

/** Returns the output or the error. */
const type = (sim: Simulator, command: string) =>
  sim.exec(sim.node("pve1"), sim.node("pve1").system, command.split(" ")).catch(String);

const seal = (sim: Simulator, node: string, name: string, blocks: string) =>
  createLv(sim.node(node), `pve/${name}`, { data: [...blocks], tags: [name], isReadOnly: true });

const BASE = { base: { onSource: "old", onTarget: "old", identity: "old" } };

/** Returns the contents of the copy and the number of blocks sent so far, or the error. */
function copy(sim: Simulator, options: Partial<Parameters<typeof transferLv>[0]> = {}) {
  return sim
    .run("pve1", async (cluster) => {
      await transferLv({
        ...{ from: cluster.here, to: await cluster.node("pve2"), name: "copy", limitPercent: 90, ...options },
        ...{ source: { vg: "pve", name: "new", identity: "new" }, pool: { vg: "pve", name: "data" } },
      });
      return `${lvOn(sim.node("pve2"), "pve/copy").data.join("")} ${thinPoolOn(sim.node("pve1")).sentBytes / WRITE_BYTES}`;
    })
    .catch(String);
}

test.each([
  ["a first copy sends everything", "", {}, "abcd 4"],
  ["a delta sends what differs, and discards", "abxyz", BASE, "abcd 2"],
  ["a delta on a wrong base gives wrong data", "qbxyz", BASE, "qbcd 2"],
  ["checksums repair any base", "qbcdz", { similar: "old" }, "abcd 1"],
])("%s", (_, onTarget, options, expected) =>
  onThin(async (sim) => {
    seal(sim, "pve1", "old", "abxyz");
    seal(sim, "pve1", "new", "abcd");
    seal(sim, "pve2", "old", onTarget);
    expect(await copy(sim, options)).toBe(expected);
  })(),
);

test(
  "a transfer keeps its volume open, and resumes after a power failure",
  onThin(async (sim) => {
    seal(sim, "pve1", "new", "abcd");
    const first = copy(sim);
    await sim.wait(1_500);
    expect(await type(sim, "lvremove -f pve/new")).toContain("in use");
    await sim.crash("pve2");
    expect(await first).toContain("pve2");
    await sim.boot("pve2");
    const before = thinPoolOn(sim.node("pve1")).sentBytes / WRITE_BYTES;
    expect(await copy(sim)).toBe(`abcd ${before + 2}`);
  }),
);

test(
  "a full pool refuses transfers and new volumes",
  onThin(async (sim) => {
    seal(sim, "pve1", "new", "abcd");
    fillThinPool(sim.node("pve2"), { data: 0.91 });
    expect(await copy(sim)).toContain("too full");
    fillThinPool(sim.node("pve1"), { metadata: 1 });
    expect(await type(sim, "lvcreate -s -n other pve/new")).toContain("reached threshold");
    expect((await sim.run("pve1", ({ here }) => listThin(here))).pools).toMatchObject([
      { health: "read-only" },
    ]);
  }),
);

test(
  "Proxmox rolls back to any snapshot, and neither migrates it nor replicates the disk",
  onThin(async (sim) => {
    await sim.addGuest("100");
    await type(sim, "qm snapshot 100 one");
    const [write] = sim.write("100");
    await type(sim, "qm snapshot 100 two");
    expect(await type(sim, "qm rollback 100 one")).toBe("");
    expect(sim.whereIs(write)).toEqual(["pve1:snap_vm-100-disk-0_two"]);
    expect(await type(sim, "qm migrate 100 pve2")).toContain("non-migratable snapshot");
    expect(await type(sim, "pvesr create-local-job 100-0 pve2")).toContain("missing replicate feature");
    await type(sim, "qm destroy 100");
    expect(lvsOn(sim.node("pve1"))).toEqual([]);
  }),
);

test.each([
  [false, "old_vm-100-disk-0", 0],
  [false, "vm-100-disk-0", 1],
  [true, "old_vm-100-disk-0", 1],
])("a migration (online: %p) to a node with %s makes disk %d", (running, existing, number) =>
  onThin(async (sim) => {
    addThinStorage(sim, { id: "ssd", group: "fast", nodes: ["pve2"] });
    createLv(sim.node("pve2"), `fast/${existing}`);
    await sim.addGuest("100", { running });
    expect(await type(sim, "qm migrate 100 pve2 --online --with-local-disks --targetstorage ssd")).toBe("");
    expect(sim.node("pve2").read("/etc/pve/nodes/pve2/qemu-server/100.conf")).toContain(
      `ssd:vm-100-disk-${number},`,
    );
    expect(lvsOn(sim.node("pve1"))).toEqual([]);
  })(),
);
