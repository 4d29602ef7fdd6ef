/** A clone takes no space at first, but whatever it writes while it boots does. No restore point gives way to a test. */

import type { Cluster } from "../../cluster/cluster.ts";
import { obstacleOf, throwAll, UserError } from "../../errors.ts";
import { size } from "../../format.ts";
import type { Placed } from "../../placement/assess.ts";
import { replicatedVolumes } from "../../storage/names.ts";
import { assertIntake } from "../../versions/intake.ts";

/** Throws E_COPY_ROOM. */
async function assertRoomToTest(cluster: Cluster, { guest, node, source }: Placed, mayNotFit: boolean) {
  if (source.kind === "replica") {
    const needs = replicatedVolumes(guest).map((dataset) => ({ dataset, bytes: 0 }));
    await assertIntake(
      cluster,
      { node, purpose: "test", needs },
      { what: "what the clone of a test writes" },
    );
  }
  if (source.kind !== "backup" || "why" in source.backup.target || mayNotFit) return;
  // The failover has counted on restore points giving way.
  const { storageId, needBytes, freeBytes } = source.backup.target;
  if (needBytes <= freeBytes) return;
  throw new UserError(
    "E_COPY_ROOM",
    `${storageId} on ${node} lacks ${size(needBytes - freeBytes)} for the full size of its disks`,
    {
      likely: "restore points give way to a failover, but not to a test",
      fix: `if you know that its data fits, add --accept-risk disk-space. Or free up space, as tailmox doctor --space shows on ${node}`,
    },
  );
}

/** Leaves out the guests whose pools are too full, which says nothing about their failover. Throws if that is all of them. */
export async function withRoom<T extends Placed>(cluster: Cluster, all: readonly T[], mayNotFit: boolean) {
  const errors = new Map<T, UserError>();
  for (const one of all) {
    const error = await obstacleOf(() => assertRoomToTest(cluster, one, mayNotFit));
    // The test itself reports a node that does not answer.
    if (error?.code === "E_COPY_ROOM") errors.set(one, error);
  }
  if (errors.size === all.length) throwAll([...errors.values()]);
  return {
    fitting: all.filter((one) => !errors.has(one)),
    notes: [...errors].map(
      ([{ guest }, { message, fix }]) =>
        `!! ${guest.title} is not tested: ${message} (${fix.replaceAll("\n", ". ")})`,
    ),
  };
}
