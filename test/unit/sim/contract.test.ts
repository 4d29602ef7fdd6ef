import { test } from "bun:test";
import { openCluster } from "../../../src/cluster/cluster.ts";
import { CONTRACT, type Subject } from "../../sim/contract.ts";
import { POOL, volumeOn } from "../../sim/programs/zfs.ts";
import { simulate } from "../../sim/simulator.ts";
import { hostOf } from "../../sim/transport.ts";

for (const [index, [title]] of CONTRACT.entries()) {
  test(title, () =>
    simulate({ nodes: 2 }, async (sim) => {
      await sim.addGuest("100", { running: false });
      const open = (name: string) =>
        openCluster(hostOf({ node: sim.node(name), process: sim.node(name).system }));
      const subject: Subject = {
        pve1: open("pve1"),
        pve2: open("pve2"),
        async write(node, name) {
          const volume = volumeOn(sim.node(node), `${POOL}/${name}`);
          volume.data = [...volume.data, sim.nextSerial()];
        },
        crash: (node) => sim.crash(node),
      };
      for (const [, run] of CONTRACT.slice(0, index + 1)) await run(subject);
    }),
  );
}
