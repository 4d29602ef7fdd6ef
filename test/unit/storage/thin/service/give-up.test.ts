import { expect, test } from "bun:test";
import { moveConfig } from "../../../../sim/programs/guests.ts";
import { createLv, fillThinPool } from "../../../../sim/thin-pools.ts";
import { failing, failover } from "../../../failover/on-simulator.ts";
import { until } from "../../../replication/simulated.ts";
import { owner } from "../syncing.ts";
import { MINUTE, ours, withReplica } from "./simulated.ts";

test.each(["during", "after"])("a replica gives way to its own guest %s Proxmox's live migration", (time) =>
  withReplica({}, async (sim) => {
    const node = sim.node("pve2");
    fillThinPool(node, { data: 0.97 });
    if (time === "during") createLv(node, "pve/vm-100-disk-1").lv.users.add(node.system);
    else await owner(sim, "qm migrate 100 pve2 --online --with-local-disks");
    await sim.wait(2 * MINUTE);
    expect([ours(sim, "pve1").length, ours(sim, "pve2")]).toEqual([1, []]);
  }),
);

test("the base of a failover is given up without /etc/pve, although one of its disks has been deleted", () =>
  withReplica({ disks: ["local-lvm", "local-lvm"] }, async (sim) => {
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    await owner(sim, "qm set 100 --delete scsi1; qm set 100 --delete unused0", "pve2");
    sim.node("pve2").stopService("pve-cluster");
    fillThinPool(sim.node("pve2"), { data: 0.97 });
    await sim.wait(2 * MINUTE);
    expect(ours(sim, "pve2")).toEqual([]);
  }));

test("the versions of a guest that has no disks on its node stay", () =>
  withReplica({}, async (sim) => {
    await sim.addGuest("200", { on: "pve2" });
    await sim.crash("pve1");
    moveConfig(sim.node("pve2"), "100", "pve2");
    fillThinPool(sim.node("pve2"), { data: 0.97 });
    await sim.wait(2 * MINUTE);
    expect(ours(sim, "pve2")).toHaveLength(1);
  }));

test("a replica stays while something cheaper could not be deleted", () =>
  withReplica({}, async (sim) => {
    await sim.addGuest("200", { on: "pve2" });
    createLv(sim.node("pve2"), "pve/tmxpart_vm-300-disk-0_sync-1");
    const repair = failing(sim, /lvremove .*tmxpart/);
    fillThinPool(sim.node("pve2"), { data: 0.97 });
    await sim.wait(2 * MINUTE);
    expect(ours(sim, "pve2")).toHaveLength(2);
    repair();
    await sim.wait(MINUTE);
    expect(ours(sim, "pve2")).toEqual([]);
  }));

test("a replica also stays while an earlier state of a migrated guest could not be deleted", () =>
  withReplica({}, async (sim) => {
    await sim.addGuest("200", { replicas: ["pve2"] });
    const repair = failing(sim, /^pve2: .*lvremove .*tmx_vm-100-disk-0/);
    fillThinPool(sim.node("pve2"), { data: 0.97 });
    // The pool is not looked at while the migration is under way.
    const blind = failing(sim, /^pve2: dmsetup status/);
    await owner(sim, "qm migrate 100 pve2 --online --with-local-disks");
    blind();
    await sim.wait(2 * MINUTE);
    expect(ours(sim, "pve2").join()).toContain("vm-200");
    repair();
    await sim.wait(MINUTE);
    expect(ours(sim, "pve2")).toEqual([]);
  }));

test("the deletion of a replica that has failed is tried again within seconds", () =>
  withReplica({}, async (sim) => {
    await sim.addGuest("200", { on: "pve2" });
    const repair = failing(sim, /^pve2: .*lvremove/);
    fillThinPool(sim.node("pve2"), { data: 0.97 });
    const tried: string[] = [];
    sim.interceptors.unshift((line) => void (/^pve2: .*lvremove/.test(line) && tried.push(line)));
    await until(() => tried.length > 0);
    await sim.wait(3_000);
    repair();
    await sim.wait(10_000);
    expect(ours(sim, "pve2")).toEqual([]);
  }));
