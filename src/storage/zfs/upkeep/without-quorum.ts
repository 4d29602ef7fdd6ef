/**
 * The rest of the upkeep writes to /etc/pve, but guests also write while their node has no quorum. That lasts for weeks at
 * the smaller site of two, so this does what needs only the node itself.
 */

import type { Cluster } from "../../../cluster/cluster.ts";
import type { PartStep } from "../../../parts/part.ts";
import { readSetups } from "../../../pve/guests/guest.ts";
import { lacksQuorum } from "../../../pve/membership.ts";
import { readRuns } from "../../../pve/replication/state.ts";
import { shortageOf } from "../../../space/decide.ts";
import type { PoolSpace } from "../../../storage-tools/pool.ts";
import type { HeldPoint } from "../holdings.ts";
import { makeRoom, planRoom } from "../zfs-space.ts";
import { giveUpBases, planBases } from "./bases.ts";
import { isOutOfStep, setWaiting } from "./postpone.ts";
import { judgeRuns } from "./runs.ts";
import { withDatasets } from "./upkeep.ts";

/** `spaces` has the pool of each storage's dataset. */
export async function stepsWithoutQuorum(
  cluster: Cluster,
  node: string,
  spaces: readonly (readonly [string, PoolSpace])[],
): Promise<PartStep[]> {
  if (!(await lacksQuorum(cluster.here))) return [];
  const config = await cluster.config();
  const own = await readSetups(
    config,
    [...config.homes].flatMap(([id, home]) => (home === node ? id : [])),
  );
  if (own.length === 0) return [];
  // Nothing can be changed under a run, so its guest has no step until that has ended.
  const running = (await readRuns(cluster.here)).map(({ guest }) => guest);
  const idle = own.filter(({ id }) => !running.includes(id)).map((guest) => ({ ...guest, points: [] }));
  const read = () => withDatasets(cluster, idle);
  const guests = await read();
  const steps = (await judgeRuns(cluster, guests, async () => []))
    .filter(({ waitsFor, state }) => waitsFor === "unseen" && isOutOfStep(state, true))
    .map(
      ({ job }): PartStep => ({
        title: `postpone the replication job ${job.id} until ${job.target} has been measured`,
        async do() {
          await setWaiting(cluster, job, true);
        },
      }),
    );
  const purpose = "guests";
  const needs = spaces.flatMap(([parent, space]) =>
    shortageOf(space, { purpose }) ? { dataset: `${parent}/any`, bytes: 0 } : [],
  );
  const spare = ({ guest }: HeldPoint) => running.includes(guest);
  const request = { node, purpose, needs, spare } as const;
  if ((await planRoom(cluster, request)).some(({ decision }) => decision.verdict === "free"))
    steps.unshift({
      title: "delete restore points, because a pool is almost full",
      async do() {
        await makeRoom(cluster, request);
      },
    });
  if ((await planBases(cluster, guests)).length > 0)
    steps.push({
      title: "delete the snapshots of replication jobs, because a pool is almost full",
      do: async () => giveUpBases(cluster, await read()),
    });
  return steps;
}
