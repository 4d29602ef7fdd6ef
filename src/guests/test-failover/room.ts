/** A clone takes no space at first, but whatever it writes while it boots does. No restore point gives way to a test. */

import { obstacleOf, throwAll, type UserError } from "../../errors.ts";
import type { Cluster } from "../../model/cluster.ts";
import { replicatedVolumes } from "../../model/disks/names.ts";
import type { Placed } from "../../model/placement/assess.ts";
import { assertIntake } from "../../model/versions/intake.ts";

/** Throws E_COPY_ROOM. A restore from a backup has been checked with the full size of its disks. */
async function assertRoomToTest(cluster: Cluster, { guest, node, source }: Placed): Promise<void> {
  if (source.kind !== "replica") return;
  const needs = replicatedVolumes(guest).map((dataset) => ({ dataset, bytes: 0 }));
  await assertIntake(cluster, { node, purpose: "test", needs }, { what: "what the clone of a test writes" });
}

/** Leaves out the guests whose pools are too full, which says nothing about their failover. Throws if that is all of them. */
export async function withRoom<T extends Placed>(cluster: Cluster, all: readonly T[]) {
  const errors = new Map<T, UserError>();
  for (const one of all) {
    const error = await obstacleOf(() => assertRoomToTest(cluster, one));
    // The test itself reports a node that does not answer.
    if (error?.code === "E_COPY_ROOM") errors.set(one, error);
  }
  if (errors.size === all.length) throwAll([...errors.values()]);
  return {
    fitting: all.filter((one) => !errors.has(one)),
    notes: [...errors].map(
      ([{ guest }, { message, fix }]) => `!! ${guest.title} is not tested: ${message} (${fix})`,
    ),
  };
}
