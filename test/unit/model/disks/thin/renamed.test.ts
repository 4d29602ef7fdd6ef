import { expect } from "bun:test";
import { editConfig } from "../../../../sim/programs/guest-tasks.ts";
import { slowLinks } from "../../../../sim/programs/zfs-streams.ts";
import { failover } from "../../../guests/failover/on-simulator.ts";
import { add, it, liveData, owner } from "./syncing.ts";

for (const [home, target, effect] of [
  ["pve2", "pve1", "changed"],
  ["pve3", "pve2", "exchanged"],
] as const)
  it(`a guest fails over during the first sync after a live migration has ${effect} its disks' names`, async (sim) => {
    await add(sim);
    await sim.applySettings(home);
    editConfig(sim.node("pve1"), "100", {
      scsi0: "local-lvm:vm-100-disk-1,size=1G",
      scsi1: "local-lvm:vm-100-disk-0,size=1G",
    });
    sim.write("100");
    await sim.runJob("100-thin0");
    const data = liveData(sim);
    slowLinks.add(sim);
    await owner(sim, `qm migrate 100 ${home} --online --with-local-disks`);
    await sim.wait(90_000);
    await sim.crash(home);
    await sim.run(target, failover({ node: home }));
    expect(sim.runningOn("100")).toEqual([target]);
    expect(liveData(sim, target)).toEqual(data);
  });
