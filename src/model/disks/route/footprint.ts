import { inOrder } from "../advice.ts";
import type { FootprintDriver } from "../footprint.ts";
import { thinFootprint } from "../thin/footprint.ts";
import { footprint as zfsFootprint } from "../zfs/footprint.ts";

export const routedFootprint: FootprintDriver = {
  footprint: async (cluster, node) =>
    inOrder([...(await zfsFootprint(cluster, node)), ...(await thinFootprint(cluster, node))]),
};
