import { expect, test } from "bun:test";
import { testFailover } from "../../../../src/guests/failover/test-failover.ts";
import type { Ui } from "../../../../src/host/ui.ts";
import type { Cluster } from "../../../../src/pve/cluster.ts";
import { killAtEachChange, type Simulator, simulate } from "../../../sim/simulator.ts";
import { before, disabledJobs, expectRefusal, failing, OPTIONS } from "./on-simulator.ts";

const rehearse =
  (options: object = {}) =>
  (cluster: Cluster, ui: Ui) =>
    testFailover(cluster, { ...OPTIONS, waitMs: 10_000, ...options }, ui);

function expectOnlyTheGuest(sim: Simulator): void {
  const { db, volumes, running } = sim.node("pve2");
  expect([[...db.guests.keys()], [...volumes.keys()], running.size]).toEqual([
    ["100"],
    ["rpool/data/vm-100-disk-0"],
    0,
  ]);
  expect([sim.runningOn("100"), disabledJobs(sim)]).toEqual([["pve1"], []]);
}

test("a test failover needs consent, boots a clone without a network, and deletes it", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"], config: "net0: virtio,bridge=vmbr0\n" });
    await expectRefusal(sim, "E_NOT_AGREED", "pve2", rehearse({ yes: false }));
    let config: string | undefined;
    before(sim, /qm start/, () => {
      config = sim.node("pve2").read("/etc/pve/nodes/pve2/qemu-server/999999000.conf");
    });
    expect((await sim.run("pve3", rehearse()))?.guests).toMatchObject([
      { guest: "100", on: "pve2", ok: true },
    ]);
    expect(config).toContain("scsi0: local-zfs:vm-999999000-rehearsal-0");
    expect(config).not.toMatch(/net0|onboot/);
    expectOnlyTheGuest(sim);
  }));

test("a clone that does not boot is reported and deleted", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"], config: "agent: 1\n" });
    failing(sim, /qm guest cmd/);
    expect((await sim.run("pve2", rehearse()))?.guests).toMatchObject([{ ok: false }]);
    expectOnlyTheGuest(sim);
  }));

test("a guest with a shared disk is not tested, and a guest that merely has the clones' tag is not deleted", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"], disks: ["local-zfs", "shared"] });
    await sim.addGuest("200", { on: "pve2", config: "tags: tailmox-rehearsal\n" });
    expect((await sim.run("pve2", rehearse()))?.guests).toEqual([]);
    expect(sim.runningOn("200")).toEqual(["pve2"]);
  }));

test("the next test removes what one that was killed at any change has left behind", async () => {
  const kills = await killAtEachChange({}, async (sim, interrupted) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    await interrupted("pve2", rehearse());
    await sim.run("pve2", rehearse());
    expectOnlyTheGuest(sim);
  });
  expect(kills).toBeGreaterThan(5);
});
