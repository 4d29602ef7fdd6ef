/* What is tailmox's follows from its own records, and never from a name or a note that the owner can write. */

import { describe, expect, test } from "bun:test";
import { readFootprint } from "../../../src/health/footprint.ts";
import { livedInPair, passDays } from "../../sim/churn.ts";
import { configOn } from "../../sim/programs/guests.ts";
import type { Simulator } from "../../sim/simulator.ts";
import { errorOf } from "../failover/on-simulator.ts";
import { byHand, pointsOf, restoring } from "../restore/with-points.ts";

const itemsOf = (sim: Simulator) => sim.run("pve1", (cluster) => readFootprint(cluster, "pve1"));
const clonesIn = async (sim: Simulator) =>
  (await itemsOf(sim)).flatMap(({ kind, command }) => (kind === "clone" ? command : []));

function editConfig(sim: Simulator, id: string, edit: (text: string) => string): void {
  const { path, text } = configOn(sim.node("pve1"), id);
  sim.node("pve1").write(path, edit(text));
}

function exec(sim: Simulator, line: string) {
  const [program = "", ...words] = line.split(" ");
  return sim.exec(sim.node("pve1"), sim.node("pve1").system, [program, ...words]);
}

describe.each(["thin", "zfs"] as const)("on %s", (storage) => {
  const it = (title: string, body: (sim: Simulator) => Promise<void>) =>
    test(title, () => livedInPair({ storage, guests: [1e9] }, body));

  /** Makes a disk from that of guest 100, as the owner might by hand. */
  async function copyDisk(sim: Simulator, name: string): Promise<string> {
    const lines =
      storage === "thin"
        ? [`lvcreate -s -prw -kn -n ${name} pve/vm-100-disk-0`]
        : [
            `zfs snapshot rpool/data/vm-100-disk-0@for-${name}`,
            `zfs clone rpool/data/vm-100-disk-0@for-${name} rpool/data/${name}`,
          ];
    for (const line of lines) await exec(sim, line);
    return `scsi0: local-${storage === "thin" ? "lvm" : "zfs"}:${name}\n`;
  }

  it("only the guest that tailmox has cloned is listed, whatever the notes of others say", async (sim) => {
    await passDays(sim, 1);
    const point = (await pointsOf(sim)).find(({ kind }) => kind === "scheduled")?.name;
    await sim.run("pve1", restoring(point, { as: "900" }));
    const [notes] = configOn(sim.node("pve1"), "900").text.split("\n");
    expect(notes).toStartWith("#Restore point ");
    const config = `${notes}\n${await copyDisk(sim, "vm-901-disk-0")}`;
    await sim.addGuest("901", { disks: [], config, running: false });
    editConfig(sim, "901", (text) => `${notes}\n${text.replace(`${notes}\n`, "")}`);
    editConfig(sim, "100", (text) => `#Restore point for my blog\n${text}`);
    expect(await clonesIn(sim)).toEqual(["qm stop 900; qm destroy 900"]);

    // A repeated command continues with its own guest, and with no other.
    await sim.run("pve1", restoring(point, { as: "900" }));
    expect(await errorOf(sim.run("pve1", restoring(point, { as: "901" })))).toMatchObject({
      message: "the VMID 901 is not free",
    });
    expect(sim.runningOn("901")).toEqual([]);

    editConfig(sim, "900", (text) => text.replace(notes ?? "", "#This one stays"));
    expect(await clonesIn(sim)).toEqual([]);
  });

  it("disks and snapshots with names like ours are not listed", async (sim) => {
    const before = await itemsOf(sim);
    await byHand(sim, "snapshot", "100", "auto-20250101-0000");
    await sim.addGuest("105", {
      disks: [],
      config: await copyDisk(sim, "vm-105-rehearsal-0"),
      running: false,
    });
    await copyDisk(sim, "tmx_data");
    const names = (items: typeof before) => items.flatMap((one) => one.names);
    expect(names(await itemsOf(sim))).toEqual(names(before));
  });
});
