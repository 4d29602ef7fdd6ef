import { expect } from "bun:test";
import { RESTORE_POINTS } from "../../../../src/state/settings/keys.ts";
import { editConfig } from "../../../sim/programs/guest-tasks.ts";
import { failback } from "../../failover/failback/simulated.ts";
import { failover } from "../../failover/on-simulator.ts";
import { on } from "../../failover/on-thin.ts";
import { set, timer } from "../scheduled/on-simulator.ts";
import { byHand, dataOf, restoring } from "../with-points.ts";
import { GUEST, it, JOB, nameOfKind } from "./history.ts";

for (const fate of ["kept", "lost"])
  it(`saved disks return to their slots after a live migration, if the failover's configuration is ${fate}`, async (sim) => {
    await sim.addGuest("100", GUEST);
    await sim.applySettings("pve3");
    editConfig(sim.node("pve1"), "100", {
      scsi0: "local-lvm:vm-100-disk-1,size=1G",
      scsi1: "local-lvm:vm-100-disk-0,size=1G",
    });
    await sim.runJob(JOB);
    sim.write("100");
    const data = dataOf(sim);
    await sim.crash("pve1");
    await sim.run("pve2", failover());
    const saved = sim.node("pve2").find("/etc/pve/priv/tailmox-saved");
    expect(saved).toHaveLength(1);
    if (fate === "lost") for (const path of saved) sim.node("pve2").write(path, undefined);
    await sim.boot("pve1");
    await sim.wait(60_000);
    await byHand(sim, "migrate", "100", "pve3", "--online", "--with-local-disks");
    const name = await nameOfKind(sim, "unreplicated");
    const undo = failback({ guests: ["100"], node: "pve1", undo: true });
    expect((await sim.run("pve2", undo)).left[0]).toMatchObject({
      fix: expect.stringContaining(`tailmox restore 100 ${name}`),
    });
    await sim.run("pve2", restoring(name));
    expect(dataOf(sim)).toEqual(data);
  });

for (const [home, target] of [
  ["pve2", "pve1"],
  ["pve3", "pve2"],
] as const)
  it(`a guest fails over to a point right after a live migration to ${home}`, async (sim) => {
    await sim.addGuest("100", GUEST);
    editConfig(sim.node("pve1"), "100", {
      scsi0: "local-lvm:vm-100-disk-1,size=1G",
      scsi1: "local-lvm:vm-100-disk-0,size=1G",
    });
    sim.write("100");
    await set(sim, RESTORE_POINTS, "keep-daily=2");
    await timer(sim);
    const [data, from] = [dataOf(sim), await nameOfKind(sim, "scheduled")];
    sim.write("100");
    await sim.runJob(JOB);
    await on(sim, home, "systemctl stop tailmox-thin.service");
    await byHand(sim, "migrate", "100", home, "--online", "--with-local-disks");
    await sim.crash(home);
    await sim.run(target, failover({ node: home, from }));
    expect(
      sim
        .node(target)
        .running.get("100")
        ?.map((disk) => disk.data),
    ).toEqual(data);
  });
