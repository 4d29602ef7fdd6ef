/** A disk that cannot come along costs the guest neither its replica nor its syncs, and the owner hears of it once. */

import { expect, test } from "bun:test";
import { canSeeEnd } from "../../../src/health/age.ts";
import { listReplicas } from "../../../src/replication/index.ts";
import { REPLICA_CHANGED, REPLICAS_STATE } from "../../../src/state/records/replicas.ts";
import { loadHome } from "../../sim/homes.ts";
import { configOn } from "../../sim/programs/guests.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { auto, editGuest, settle, tick } from "./auto/simulated.ts";
import { replicate, untilSynced } from "./simulated.ts";

const HOUR_MS = 3_600_000;
const pairOn = (storage: "thin" | "zfs") => ({
  nodes: 2,
  storage,
  namedSites: { home: ["pve1"], parents: ["pve2"] },
});
const textOf = (sim: Simulator) => configOn(sim.node("pve1"), "100").text;

function addMount(sim: Simulator, number: number): void {
  sim.node("pve1").write(`/srv/${number}/file`, "");
  editGuest(sim, "100", (text) => `${text}mp${number}: /srv/${number},mp=/${number}\n`);
}

/** It is much quicker than simulating the hours. */
function ageRecord(sim: Simulator, hours: number): void {
  const node = sim.node("pve1");
  const older = (ms: string) => `${Number(ms) - hours * HOUR_MS}`;
  node.write(REPLICAS_STATE.path, node.read(REPLICAS_STATE.path)?.replace(/(?<="foundMs": ?)[\d.]+/g, older));
}

async function expectCurrentReplica(sim: Simulator): Promise<void> {
  const [write] = sim.write("100");
  await sim.wait(20 * 60_000);
  expect(sim.whereIs(write).join()).toContain("pve2:");
}

test.each(["thin", "zfs"] as const)(
  "on %s, a bind mount that is added later is reported once, and the syncs go on",
  (kind) =>
    simulate(pairOn(kind), async (sim) => {
      await sim.addGuest("100", { kind: "ct" });
      addMount(sim, 5);
      await sim.run("pve1", auto());
      expect(sim.output.join("\n")).toMatch(
        /!! The replica of guest 100 will lack \/srv\/5 \(a bind mount, 4.1 kB\)/,
      );
      expect(await settle(sim)).toEqual([]);

      addMount(sim, 6);
      expect(await tick(sim)).toMatchObject([
        { id: REPLICA_CHANGED, level: "danger", what: expect.stringMatching(/lacks \/srv\/6 \([^)]*\)$/) },
      ]);
      await expectCurrentReplica(sim);
      expect(textOf(sim).includes("replicate=0")).toBe(kind === "zfs");
      expect((await sim.run("pve1", listReplicas))[0]?.protection?.text).toBe(
        "starts on pve2 without /srv/5 and /srv/6",
      );

      // A second change must not hide in the alert that has been sent.
      addMount(sim, 7);
      ageRecord(sim, 13);
      expect(await tick(sim)).toEqual([]);
      ageRecord(sim, 3);
      expect(await tick(sim)).toMatchObject([
        { id: REPLICA_CHANGED, what: expect.stringMatching(/lacks \/srv\/7 /) },
      ]);
      await sim.run("pve1", replicate());
      expect(await tick(sim)).toEqual([]);
    }),
);

test.each(["thin", "zfs"] as const)(
  "on %s, a new guest's bind mount is reported, because no plan has listed it",
  (kind) =>
    simulate(pairOn(kind), async (sim) => {
      await sim.run("pve1", auto());
      await sim.addGuest("100", { kind: "ct" });
      addMount(sim, 5);
      expect(await settle(sim)).toMatchObject([{ id: REPLICA_CHANGED }]);
    }),
);

test("a disk that an existing job has always skipped is no change, but one that is skipped later is", () =>
  simulate(pairOn("zfs"), async (sim) => {
    await sim.addGuest("100", { kind: "ct", replicas: ["pve2"], config: "mp5: /srv,mp=/srv,replicate=0\n" });
    expect(await tick(sim)).toEqual([]);
    editGuest(sim, "100", (text) => `${text}mp6: /mnt,mp=/mnt,replicate=0\n`);
    expect(await tick(sim)).toMatchObject([
      { id: REPLICA_CHANGED, what: expect.stringContaining("lacks /mnt ") },
    ]);
  }));

test("the end of that finding is never reported as resolved", () => {
  expect(canSeeEnd({ name: "home", members: [] }, REPLICA_CHANGED, ["pve1"])).toBe(false);
});

test("on ZFS, the plan sets replicate=0 on a running container and in its snapshots, and changes no other byte", () =>
  simulate(pairOn("zfs"), async (sim) => {
    const settings = "mp0: /srv/films,mp=/films\nrootfs: local-zfs:subvol-100-disk-0,size=8G\n";
    const text = `#my notes\n${settings}\n[old]\n${settings}snaptime: 1\n`;
    await loadHome(sim, { storages: "", guests: { 100: text } });
    await sim.run("pve1", replicate());
    await untilSynced(sim);
    expect(textOf(sim)).toBe(text.replaceAll("mp=/films", "mp=/films,replicate=0"));
    await expectCurrentReplica(sim);
  }));

test("without automatic replication, the timer changes no disk, and its advice does", () =>
  simulate(pairOn("zfs"), async (sim) => {
    await sim.addGuest("100", { kind: "ct" });
    await sim.run("pve1", replicate());
    await untilSynced(sim);
    addMount(sim, 5);
    expect(await tick(sim)).toContainEqual(
      expect.objectContaining({
        id: "disk-not-skipped",
        fix: expect.stringMatching(/tailmox replicate 100 pve2$/),
      }),
    );
    expect(textOf(sim)).not.toContain("replicate=0");
    await sim.run("pve1", replicate());
    expect(await tick(sim)).toEqual([]);
    await expectCurrentReplica(sim);
  }));

test("a replica that does not fit names the pool of its target, in the finding and in the list", () =>
  simulate(pairOn("thin"), async (sim) => {
    await loadHome(sim, { guests: { 100: "scsi0: local-lvm:vm-100-disk-0,size=700G\n" } });
    await loadHome(sim, { sizes: { "local-lvm": [140] } }, "pve2");
    await sim.run("pve1", auto());
    const fix = expect.stringMatching(/^free up space on pve2/);
    expect(await settle(sim)).toMatchObject([
      { id: "replica-no-room", what: expect.stringContaining("local-lvm on pve2"), fix },
    ]);
    expect((await sim.run("pve1", listReplicas))[0]?.protection?.obstacles).toMatchObject([
      { code: "no-room", fix },
    ]);
  }));
