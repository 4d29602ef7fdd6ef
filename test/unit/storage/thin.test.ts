import { basename } from "node:path/posix";
import type { Simulator } from "../../sim/simulator.ts";
import { lvOn, lvsOn } from "../../sim/thin-pools.ts";
import { describeDriver } from "./contract.ts";

/** A volume, or else the sync that stands for it. */
function pathOf(sim: Simulator, node: string, volume: string): string | undefined {
  const all = lvsOn(sim.node(node));
  const lv = basename(volume);
  return (
    all.find((one) => one === `pve/${lv}`) ?? all.findLast((one) => one.startsWith(`pve/tmx_${lv}_sync-`))
  );
}

describeDriver("the LVM-thin driver", {
  storage: "thin",
  async addGuest(sim, kind) {
    await sim.addGuest("100", { kind, replicas: ["pve2"], disks: ["local-lvm", "local-lvm"] });
    sim.node("pve1").running.delete("100");
  },
  write(sim, name, text, node = "pve1") {
    const volume = lvOn(sim.node(node), `pve/${basename(name)}`);
    volume.data = [...volume.data, text];
  },
  read: (sim, node, name) =>
    sim
      .node(node)
      .volumes.get(pathOf(sim, node, name) ?? "")
      ?.data.at(-1),
});
