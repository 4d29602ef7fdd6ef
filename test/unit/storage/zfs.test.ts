import { volumeOn } from "../../sim/programs/zfs.ts";
import { describeDriver } from "./contract.ts";

describeDriver("the ZFS driver", {
  async addGuest(sim, kind) {
    await sim.addGuest("100", { kind, replicas: ["pve2"], disks: ["local-zfs", "local-zfs"] });
    sim.node("pve1").running.delete("100");
  },
  write(sim, name, text, node = "pve1") {
    const volume = volumeOn(sim.node(node), name);
    volume.data = [...volume.data, text];
  },
  read: (sim, node, name) => sim.node(node).volumes.get(name)?.data.at(-1),
});
