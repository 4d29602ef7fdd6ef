import { expect, test } from "bun:test";
import { HOME_NAMES, loadHome, readHome, runsWithOwnData } from "../../sim/homes.ts";
import { simulate } from "../../sim/simulator.ts";
import { listStorages } from "../../sim/storage-status.ts";
import { addThinReplica } from "../../sim/thin-jobs.ts";
import type { SimNode } from "../../sim/world.ts";

const sizesOn = (node: SimNode) =>
  Object.fromEntries(
    listStorages(node)
      .filter(({ active }) => active)
      .map(({ storage, total, used }) => [storage, [total / 2 ** 30, Math.round(used / 2 ** 30)]]),
  );

test.each(HOME_NAMES)("%s runs on a standalone host, with the sizes that it states", (name) =>
  simulate({ nodes: 0, standalone: 1 }, async (sim) => {
    const [home, node] = [readHome(name), sim.node("pve1")];
    const guests = await loadHome(sim, home);
    expect(guests.filter((guest) => !runsWithOwnData(node, guest))).toEqual([]);
    expect<unknown>(sizesOn(node)).toEqual(home.sizes);
  }),
);

test("in a cluster, a replica takes the room of its guest, and the other node has none of the home's pools", () =>
  simulate({ nodes: 2, storage: "thin", sites: [["pve1"], ["pve2"]] }, async (sim) => {
    await loadHome(sim, {
      storages: "zfspool: barn\n\tpool barn\n\nnfs: nas\n\tserver 192.168.1.5\n",
      guests: { 100: "scsi0: local-lvm:vm-100-disk-0,size=100G\n" },
    });
    await addThinReplica(sim, "100", "pve2", "*/15");
    expect(Object.keys(sizesOn(sim.node("pve1")))).toEqual(expect.arrayContaining(["barn", "nas"]));
    expect(sizesOn(sim.node("pve2"))).not.toContainAnyKeys(["barn", "nas"]);
    expect(sizesOn(sim.node("pve2"))["local-lvm"]).toEqual([1024, 40]);
  }));
