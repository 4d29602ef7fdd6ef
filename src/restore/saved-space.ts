/**
 * Saved data takes more space with everything that its guest overwrites. Each node measures its own a few times a day, in
 * the unit of the restore points, and src/health/checks/saved-space.ts asks the owner from the result.
 */

import type { Cluster } from "../cluster/cluster.ts";
import { reasonOf } from "../errors.ts";
import { clock } from "../host/clock.ts";
import type { Reader } from "../host/host.ts";
import { usableState } from "../host/state-file.ts";
import type { Part } from "../parts/part.ts";
import { backgroundStep } from "../parts/runner.ts";
import { replaceState } from "../state/records/access.ts";
import { readFailovers } from "../state/records/failover-file.ts";
import { isOpen, nameOf } from "../state/records/failovers.ts";
import { SAVED_SPACE_STATE } from "../state/records/saved-space.ts";
import { hasIndependentSnapshots } from "../storage/names.ts";
import { readSavedSpace } from "../versions/cost.ts";
import { readVersions } from "../versions/list.ts";
import { POINTS_JOB } from "./scheduled/part.ts";

const EVERY_MS = 6 * 3_600_000;

async function readDue(here: Reader, node: string) {
  // Each replica keeps the origin of a ZFS clone too.
  const records = (await readFailovers(here))
    .filter((one) => !isOpen(one))
    .filter(({ savedDisks }) =>
      savedDisks.some((one) => one.node === node || (one.origin && !hasIndependentSnapshots(one.dataset))),
    )
    .map(nameOf);
  const last = usableState(SAVED_SPACE_STATE, await here.text(SAVED_SPACE_STATE.path));
  const isCurrent =
    last?.records.join() === records.join() &&
    Math.floor(last.triedMs / EVERY_MS) === Math.floor(clock.now() / EVERY_MS);
  return { records, last, isDue: records.length > 0 && !isCurrent };
}

export const savedSpacePart: Part = {
  id: "saved-space",
  title: "the measurement of saved data",
  async plan({ cluster: { here }, node }) {
    const { records, last, isDue } = await readDue(here, node);
    if (isDue) return { steps: [backgroundStep(POINTS_JOB, "measure the saved data")], isBookkeeping: true };
    const forget = {
      title: `remove ${SAVED_SPACE_STATE.path}`,
      do: () => replaceState(here, SAVED_SPACE_STATE, undefined),
    };
    return { steps: last && records.length === 0 ? [forget] : [], isBookkeeping: true };
  },
};

/** It only reads the pools, and does nothing unless a measurement is due. */
export async function measureSavedData(cluster: Cluster, node: string): Promise<void> {
  const { records, last, isDue } = await readDue(cluster.here, node);
  if (!isDue) return;
  const tried = { triedMs: clock.now(), records, pools: last?.pools ?? [] };
  const measure = async () => {
    const found = await readVersions(cluster, undefined, { only: node });
    if (!found.nodes.has(node)) throw new Error(found.unknown.get(node));
    return { pools: await readSavedSpace(cluster, found, node, tried.pools) };
  };
  const result = await measure().catch((error: unknown) => ({ error: reasonOf(error) }));
  await replaceState(
    cluster.here,
    SAVED_SPACE_STATE,
    SAVED_SPACE_STATE.schema.parse({ ...tried, ...result }),
  );
}
