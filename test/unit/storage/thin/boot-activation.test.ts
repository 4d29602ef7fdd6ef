/** Which of the volumes that tailmox makes a boot activates. */

import { expect } from "bun:test";
import { driver } from "../../../../src/storage/disks.ts";
import { planArchiveVolume } from "../../../../src/storage/thin/archive-volume.ts";
import { sealLv, unsealLv } from "../../../../src/storage-tools/lvm/lvm.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { createLv, lvOn } from "../../../sim/thin-pools.ts";
import { failover } from "../../failover/on-simulator.ts";
import { addWritten, DISKS, dataOn, it } from "../../failover/on-thin.ts";

const STORAGE = "lvmthin:local-lvm";

function activatedAtBoot(sim: Simulator, node: string, names: readonly string[]): readonly string[] {
  return names.filter((name) => {
    const { skipsActivation, staysOffAtBoot } = lvOn(sim.node(node), `pve/${name}`).lv;
    return !skipsActivation && !staysOffAtBoot;
  });
}

async function failOver(sim: Simulator): Promise<void> {
  const { synced } = await addWritten(sim);
  await sim.crash("pve1");
  await sim.run("pve2", failover());
  expect(dataOn(sim, "pve2")).toEqual(synced);
}

it("on Proxmox VE 9, the boot leaves the disks of a failover inactive", async (sim) => {
  await failOver(sim);
  expect(activatedAtBoot(sim, "pve2", DISKS)).toEqual([]);
});

it("on Proxmox VE 8, the boot activates them, as it does Proxmox's own", async (sim) => {
  sim.node("pve2").write("/etc/os-release", 'VERSION_ID="12"\nVERSION_CODENAME=bookworm\n');
  await failOver(sim);
  expect(activatedAtBoot(sim, "pve2", DISKS)).toEqual(DISKS);
});

it("a failover starts the guest even if LVM does not store that", async (sim) => {
  sim.interceptors.push((line) => (line.includes("--setautoactivation") ? { exitCode: 1 } : undefined));
  await failOver(sim);
  expect(activatedAtBoot(sim, "pve2", DISKS)).toEqual(DISKS);
});

it("new, cloned and restored disks stay inactive too, but the volume for archives does not", async (sim) => {
  const saved = { vg: "pve", name: "vm-202-disk-0" };
  createLv(sim.node("pve1"), `pve/${saved.name}`);
  await sim.run("pve1", async ({ here }) => {
    const volume = `${STORAGE}/vm-200-disk-0`;
    await driver.create(here, volume, 2 ** 30);
    await driver.clone(here, { node: "pve1", volume }, `${STORAGE}/vm-201-disk-0`);
    await sealLv(here, { ...saved, isReadOnly: false });
    await unsealLv(here, { ...saved, isReadOnly: true });
    await (await planArchiveVolume(here, false))?.step.do(here, () => undefined);
  });
  const names = ["vm-200-disk-0", "vm-201-disk-0", saved.name, "tailmox-backups"];
  expect(activatedAtBoot(sim, "pve1", names)).toEqual(["tailmox-backups"]);
});

it("a container's clone from before a boot is activated for its check", async (sim) => {
  createLv(sim.node("pve1"), "pve/vm-200-disk-0");
  const copy = { node: "pve1", volume: `${STORAGE}/vm-200-disk-0` };
  const clone = () =>
    sim.run("pve1", ({ here }) => driver.clone(here, copy, `${STORAGE}/vm-201-disk-0`, true));
  await clone();
  await sim.crash("pve1");
  await sim.boot("pve1");
  expect(await clone()).toBeTrue();
});
