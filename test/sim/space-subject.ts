import type { Change } from "./blocks.ts";
import { writeAsGuest } from "./guest-writes.ts";
import { simulate } from "./simulator.ts";
import {
  type Kind,
  MIB,
  type Observation,
  POOL_MIB,
  playSpace,
  THIN_POOL,
  ZFS_POOL,
} from "./space-contract.ts";
import { addThinPool } from "./thin-pools.ts";
import { hostOf } from "./transport.ts";
import { HOLE, largeWrite } from "./volumes.ts";

/** Plays space-contract.ts on the simulator, with blocks of 1 MiB. */
export function simulateSpace(kind: Kind): Promise<Observation[]> {
  return simulate({ nodes: 1, storage: kind, isProtected: false }, (sim) => {
    const node = sim.node("pve1");
    if (kind === "thin")
      addThinPool(node, `${THIN_POOL.vg}/${THIN_POOL.name}`, { dataBytes: POOL_MIB * MIB });
    else node.zfsPools.set("rpool", { totalBytes: POOL_MIB * MIB, otherBytes: 0 });
    const change = async (name: string, from: number, to: number, contentAt: (at: number) => string) => {
      const volume = node.volumes.get(`${kind === "thin" ? THIN_POOL.vg : ZFS_POOL}/${name}`);
      const changes = Array.from({ length: to - from }, (_, at): Change => [from + at, contentAt(from + at)]);
      if (!volume || !writeAsGuest(node, volume, changes)) throw new Error(`the write to ${name} has failed`);
    };
    return playSpace(kind, {
      host: hostOf({ node, process: node.system }),
      write: (name, from, to, content) =>
        change(name, from, to, (at) => largeWrite(`${content} at ${at}`, MIB)),
      discard: (name, from, to) => change(name, from, to, () => HOLE),
      settle: async () => undefined,
    });
  });
}
