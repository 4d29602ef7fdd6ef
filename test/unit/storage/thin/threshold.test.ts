import { expect, test } from "bun:test";
import { shortageOf } from "../../../../src/space/decide.ts";
import { alertsOf, fillOfPool, livedInPair, passDays } from "../../../sim/churn.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { ATTACHED_PROFILES, createLv, fillThinPool, thinPoolOn } from "../../../sim/thin-pools.ts";
import { rehearse } from "../../failover/backed-up.ts";
import { failover } from "../../failover/on-simulator.ts";
import { keepUp, pointsOf } from "./lived-in.ts";

const setting = (percent: number) => `activation {\n\tthin_pool_autoextend_threshold = ${percent}\n}\n`;

function inLvmConf(sim: Simulator, percent: number): void {
  for (const node of sim.nodes) node.write("/etc/lvm/lvm.conf", setting(percent));
}

function inProfile(sim: Simulator, percent: number): void {
  for (const node of sim.nodes) {
    node.write("/etc/lvm/profile/grow.profile", setting(percent));
    node.write(`${ATTACHED_PROFILES}/pve/data`, "grow");
  }
}

const PAIR = { storage: "thin", guests: [50e9, 38e9] } as const;

test.each([
  ["lvm.conf", inLvmConf],
  ["a profile", inProfile],
])("restore points stay below a threshold in %s, so that Proxmox can still create volumes", (_, set) =>
  livedInPair({ ...PAIR, beforeSetup: (sim) => set(sim, 80) }, async (sim) => {
    await keepUp(sim, 8, { 100: 0.05, 101: 0.05 });
    for (const node of sim.nodes) {
      expect(fillOfPool(sim, node.name)).toBeWithin(0.7, 0.78);
      createLv(node, "pve/vm-102-disk-0");
    }
    expect(pointsOf(sim, "100").length).toBeGreaterThan(2);
    expect(alertsOf(sim)).toEqual([]);
    await sim.crash("pve1");
    await sim.run("pve2", failover({ acceptRisks: ["alone"] }));
    expect([sim.runningOn("100"), sim.runningOn("101")]).toEqual([["pve2"], ["pve2"]]);
  }),
);

test("if the guests alone pass the threshold, syncs go on, the last points stay, and an alert names the setting", () =>
  livedInPair(PAIR, async (sim) => {
    await keepUp(sim, 2, { 100: 0.01, 101: 0.01 });
    inProfile(sim, 60);
    await keepUp(sim, 1, { 100: 0.01, 101: 0.01 });
    expect(pointsOf(sim, "100")).toHaveLength(2);
    expect(alertsOf(sim).join()).toContain("threshold = 100 in /etc/lvm/profile/grow.profile on pve2");
    inProfile(sim, 100);
    await passDays(sim, 1.5);
    expect(pointsOf(sim, "100").length).toBeGreaterThan(2);
  }));

test.each([{ data: 0.82 }, { metadata: 0.82 }])(
  "beyond the threshold (%j), a test and a failover start a VM, and create its cloud-init drive",
  (fill) =>
    simulate({ nodes: 3, storage: "thin" }, async (sim) => {
      createLv(sim.node("pve1"), "pve/vm-100-cloudinit");
      await sim.addGuest("100", {
        replicas: ["pve2"],
        config: "ide2: local-lvm:vm-100-cloudinit,media=cdrom\n",
      });
      inLvmConf(sim, 80);
      fillThinPool(sim.node("pve2"), fill);
      expect(() => createLv(sim.node("pve2"), "pve/vm-102-disk-0")).toThrow("reached threshold");
      expect((await sim.run("pve2", rehearse()))?.guests).toMatchObject([{ ok: true }]);
      await sim.crash("pve1");
      await sim.run("pve2", failover());
      expect(sim.runningOn("100")).toEqual(["pve2"]);
    }),
);

test("the part of small metadata that LVM keeps for itself counts as used", () =>
  simulate({ nodes: 3, storage: "thin" }, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    thinPoolOn(sim.node("pve2")).metadataBytes = 2 ** 24;
    fillThinPool(sim.node("pve2"), { metadata: 0.76 });
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    expect(sim.output.join(" ").replace(/\s+/g, " ")).toContain("the thin pool pve/data on pve2 is full");
  }));

test("metadata near the threshold ends new points, but not syncs", () => {
  const pool = { totalBytes: 100e9, freeBytes: 90e9, metadata: 0.69, threshold: 0.7 };
  expect(shortageOf(pool, { purpose: "new point" })).toMatchObject({ of: "metadata", isOfThreshold: true });
  expect(shortageOf(pool, { purpose: "sync" })).toBeUndefined();
});
