/** Answers the driver's requests for room with the decisions of thin-space.ts. */

import { dirname } from "node:path/posix";
import type { Driver, SpaceRequest } from "../driver.ts";
import { asPool } from "./holdings.ts";
import { findSnapshot } from "./inventory.ts";
import { readThin, type ThinNode } from "./pools.ts";
import { assertPlanned, makeRoom, planRoom, type RoomClaim } from "./thin-space.ts";

export const thinRoom: Pick<Driver, "planRoom" | "makeRoom"> = {
  async planRoom(cluster, request) {
    const node = await cluster.node(request.node);
    const thin = await readThin(node);
    const plans = await planRoom(node, request.needs, claimOf(request, thin), thin);
    assertPlanned(
      node.name,
      plans.filter(({ pool }) => pool.health !== "ok" && pool.health !== "full"),
    );
    return plans.flatMap(({ storage, pool, decision }) =>
      decision.verdict === "go"
        ? []
        : { pool: { ...asPool(pool), name: storage, guests: [], fullVolumes: [] }, decision },
    );
  },
  async makeRoom(cluster, request) {
    const node = await cluster.node(request.node);
    const thin = await readThin(node);
    await makeRoom(node, request.needs, claimOf(request, thin), thin);
    return [];
  },
};

function claimOf({ purpose, guest, spared = [] }: SpaceRequest, thin: ThinNode): RoomClaim {
  return {
    purpose,
    guest,
    spared: spared.flatMap((guid) => findSnapshot(thin, guid) ?? []),
    // A storage has no aliases before the first sync.
    poolOf: ({ pools }, name) => pools.get(dirname(name)),
  };
}
