import { expect, test } from "bun:test";
import { QUEUE_FILE } from "../../../../src/state/records/initial-syncs.ts";
import { PLANNED_ABSENCE_FILE } from "../../../../src/state/records/planned-absence.ts";
import { REPLICATE_RATE, REPLICATE_WINDOW, SITE } from "../../../../src/state/settings/keys.ts";
import { forNode } from "../../../../src/state/settings/settings.ts";
import { fillPool, freePool, POOL_BYTES, reservations, WRITE_BYTES } from "../../../sim/pool-space.ts";
import { HARDWARE } from "../../../sim/programs/node-facts.ts";
import { POOL, takeSnapshot, volumeOn } from "../../../sim/programs/zfs.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { DISK, replicate } from "../simulated.ts";
import {
  auto,
  editGuest,
  jobs,
  laterWindow,
  set,
  settle,
  shell,
  TWO_TARGETS,
  tagged,
  tick,
  withAuto,
} from "./simulated.ts";

const saying = (text: string) => expect.stringContaining(text);

/** Gives pve1 and pve2 a guest each, and pve3 room for only one of them. */
async function competeForSpace(sim: Simulator): Promise<void> {
  await sim.addGuest("100");
  await sim.addGuest("200", { on: "pve2" });
  fillPool(sim.node("pve3"), 0.2 * POOL_BYTES + 1.5 * WRITE_BYTES);
}

test("it stops before a pool gets full and says so, also when two nodes plan at once", () =>
  withAuto(async (sim) => {
    await competeForSpace(sim);
    expect(await settle(sim)).toMatchObject([
      { id: "replica-no-room", level: "danger", what: saying("rpool/data on pve3 would get too full") },
    ]);
    expect(jobs(sim)).toHaveLength(1);
    freePool(sim.node("pve3"));
    expect(await settle(sim)).toEqual([]);
    expect(jobs(sim)).toHaveLength(2);
  }));

test("it counts a sync that the owner has queued on another node", () =>
  withAuto(async (sim) => {
    await competeForSpace(sim);
    await sim.run("pve1", replicate({ target: "pve3", window: laterWindow(sim) }));
    expect(await tick(sim)).toMatchObject([{ id: "replica-no-room", members: ["pve2"] }]);
    expect(sim.node("pve2").read(QUEUE_FILE)).toBeUndefined();
  }));

test("a guest that the only other site cannot start as it is still gets its replica there", () =>
  withAuto(async (sim) => {
    await sim.addGuest("100", { config: "cores: 512\n", running: false });
    expect(await settle(sim)).toEqual([]);
    expect(jobs(sim)).toEqual(["100-0 pve3"]);
  }));

test("memory never decides whether a guest gets a replica", () =>
  withAuto(async (sim) => {
    await sim.addGuest("100", { config: "memory: 99999\n" });
    await sim.addGuest("200", { on: "pve2", kind: "ct", config: "memory: 99999\n" });
    expect(await settle(sim)).toEqual([]);
    expect(jobs(sim)).toHaveLength(2);
  }));

test.each<[string, (sim: Simulator) => unknown]>([
  ["has less space", (sim) => fillPool(sim.node("pve2"), 0.5 * POOL_BYTES)],
  ["has another architecture", (sim) => sim.node("pve2").write(HARDWARE, "arch aarch64")],
  ["is offline", (sim) => sim.crash("pve2")],
  [
    "is often away",
    (sim) => sim.node("pve1").write(PLANNED_ABSENCE_FILE, `${sim.node("pve2").address} pve2\n`),
  ],
  ["is at an unknown site", (sim) => set(sim, [forNode(SITE, "pve2"), undefined])],
  ["has a volume in the way", (sim) => sim.node("pve2").volumes.set(DISK, { data: ["old"], snapshots: [] })],
  [
    "is forbidden by an HA rule",
    (sim) => {
      sim.node("pve1").write("/etc/pve/ha/resources.cfg", "vm: 100\n");
      sim
        .node("pve1")
        .write(
          "/etc/pve/ha/rules.cfg",
          "node-affinity: r\n\tnodes pve1,pve3\n\tresources vm:100\n\tstrict 1\n",
        );
    },
  ],
  [
    "is avoided by a negative HA rule",
    (sim) => {
      const rule = "node-affinity: r\n\taffinity negative\n\tnodes pve2\n\tresources vm:100\n\tstrict 1\n";
      sim.node("pve1").write("/etc/pve/ha/resources.cfg", "vm: 100\n");
      sim.node("pve1").write("/etc/pve/ha/rules.cfg", rule);
    },
  ],
])("it passes over a node that %s", (_, prepare) =>
  withAuto(async (sim) => {
    await sim.addGuest("100");
    await prepare(sim);
    expect(await settle(sim)).toEqual([]);
    expect(jobs(sim)).toEqual(["100-0 pve3"]);
  }, TWO_TARGETS),
);

test.each<[string, string, (sim: Simulator) => unknown]>([
  ["pve3 is offline", "advice", (sim) => sim.crash("pve3")],
  ["the site of pve1 is not known", "danger", (sim) => set(sim, [forNode(SITE, "pve1"), undefined])],
  ["no node at another site", "danger", (sim) => set(sim, [forNode(SITE, "pve3"), "home"])],
  ["could saturate the uplink", "danger", (sim) => set(sim, [REPLICATE_RATE, undefined])],
])("without a target it reports: %s", (reason, level, prepare) =>
  withAuto(async (sim) => {
    await sim.addGuest("100");
    await prepare(sim);
    expect(await settle(sim)).toMatchObject([{ id: "not-replicated", level, what: saying(reason) }]);
    editGuest(sim, "100", tagged);
    expect(await tick(sim)).toEqual([]);
    expect(jobs(sim)).toEqual([]);
  }),
);

test.each([
  ["overwrite", "vm-100-disk-0"],
  ["delete as stale", "vm-100-disk-1"],
])("a deleted guest's replica that the job would %s stays, and the advice sets it aside", (_, name) =>
  withAuto(async (sim) => {
    await sim.addGuest("100");
    sim.node("pve3").volumes.set(`${POOL}/${name}`, { data: ["old"], snapshots: [] });
    takeSnapshot(sim.node("pve3"), `${POOL}/${name}@__replicate_100-0_5__`);
    const [finding] = await settle(sim);
    expect(jobs(sim)).toEqual([]);
    expect(finding?.fix).toStartWith("if a guest with this VMID has just been deleted");
    await shell(sim, "pve3", /zfs rename \S+ [^\s.]+/.exec(finding?.fix ?? "")?.[0] ?? "");
    expect(await settle(sim)).toEqual([]);
    expect(jobs(sim)).toEqual(["100-0 pve3"]);
    expect(sim.whereIs("old")).toEqual([`pve3:kept-${name}`]);
  }),
);

test("a linked clone follows its template, unless that is excluded", () =>
  withAuto(async (sim) => {
    const [node, base] = [sim.node("pve1"), `${POOL}/base-900-disk-0`];
    node.volumes.set(base, { data: ["system"], snapshots: [] });
    takeSnapshot(node, `${base}@__base__`);
    await shell(sim, "pve1", `zfs clone ${base}@__base__ ${DISK}`);
    const off = { disks: [], running: false };
    await sim.addGuest("900", { ...off, config: tagged("template: 1\nscsi0: local-zfs:base-900-disk-0\n") });
    await sim.addGuest("100", { ...off, config: "scsi0: local-zfs:base-900-disk-0/vm-100-disk-0\n" });
    expect(await settle(sim)).toMatchObject([{ what: saying("template 900 has no replica") }]);
    editGuest(sim, "900", (text) => text.replace(/tags.*\n/, ""));
    expect(await settle(sim)).toEqual([]);
    expect(jobs(sim)).toEqual(["100-0 pve2", "900-0 pve2"]);
  }, TWO_TARGETS));

/** Its first snapshot takes WRITE_BYTES. */
async function addThick(sim: Simulator, id: string): Promise<void> {
  await sim.addGuest(id);
  reservations.set(volumeOn(sim.node("pve1"), `${POOL}/vm-${id}-disk-0`), 1e9);
}

test("thick disks leave 20 % of their own pool free together, and follow once they are thin", () =>
  withAuto(async (sim) => {
    await set(sim, [REPLICATE_WINDOW, laterWindow(sim)]);
    for (const id of ["100", "101"]) await addThick(sim, id);
    fillPool(sim.node("pve1"), 0.2 * POOL_BYTES + 1.5 * WRITE_BYTES);
    await sim.run("pve1", auto({ dryRun: true }));
    expect(sim.output.join("\n")).toContain("This also takes 66 kB on pve1");
    const refused = [{ id: "replica-no-room", what: saying("guest 101 on pve1") }];
    // The other guest is first planned, then queued, and then replicated.
    expect(await tick(sim)).toMatchObject(refused);
    const [{ fix = "" } = {}] = await tick(sim);
    await set(sim, [REPLICATE_WINDOW, undefined]);
    expect(await settle(sim)).toHaveLength(1);
    await shell(sim, "pve1", /zfs set [^.]+/.exec(fix)?.[0] ?? "");
    fillPool(sim.node("pve1"), 0.05 * POOL_BYTES);
    expect(await settle(sim)).toEqual([]);
    expect(jobs(sim)).toHaveLength(2);
  }));

test("a queued thick disk gets no snapshot if its pool has become low meanwhile", () =>
  withAuto(async (sim) => {
    await set(sim, [REPLICATE_WINDOW, laterWindow(sim)]);
    await addThick(sim, "100");
    await tick(sim);
    fillPool(sim.node("pve1"), 0.1 * POOL_BYTES);
    await set(sim, [REPLICATE_WINDOW, undefined]);
    await sim.wait(120_000);
    expect(sim.node("pve1").read(QUEUE_FILE)).toContain("too little free space");
    expect(volumeOn(sim.node("pve1"), DISK).snapshots).toEqual([]);
  }));
