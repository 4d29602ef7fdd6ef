/** Records the owner's decision that a guest needs no replica on a node, so that it is neither reported nor restored. */

import type { Cluster } from "../../cluster/cluster.ts";
import {
  changeRecords,
  REPLICATION_PART,
  readRecords,
  recordOf,
  unlessDamaged,
  withLost,
} from "../../cluster/replicas/remembered.ts";
import { formatGuests } from "../../format.ts";
import { usableState } from "../../host/state-file.ts";
import type { Step } from "../../host/step.ts";
import { applyOn, askAllNodes } from "../../parts/steps.ts";
import { readSetup } from "../../pve/guests/guest.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { DEFAULT_SCHEDULE, findJob } from "../../pve/replication/jobs.ts";
import { APPLIED_STATE } from "../../state/records/applied.ts";
import type { ReplicaRecord } from "../../state/records/replicas.ts";

/** The step of `replicate --remove` for those of the guests whose job to `target` has ended already. */
export async function acceptSteps(
  config: ClusterConfig,
  guests: readonly string[] | "all",
  target: string,
): Promise<Step[]> {
  const records = await readRecords(config.here).catch(unlessDamaged);
  const isLost = (record: ReplicaRecord) =>
    record.lost.some((job) => job.target === target && job.cause !== "accepted") ||
    (jobTo(config, record, target) && !findJob(config, { guest: record.guest, target }));
  const ids = [...(records?.values() ?? [])]
    .filter(isLost)
    .map(({ guest }) => guest)
    .filter((id) => config.homes.has(id) && (guests === "all" || guests.includes(id)));
  const step: Step = {
    name: "lost jobs",
    title: `stop reporting and restoring the replication of ${formatGuests(ids)} to ${target}`,
    usually: "usually under 1 s",
    do: () => acceptLoss(config, ids, target).then(() => "accepted"),
  };
  return ids.length > 0 ? [step] : [];
}

export async function acceptLoss(
  config: ClusterConfig,
  ids: readonly string[],
  target: string,
): Promise<void> {
  const guests = await Promise.all(
    ids.filter((id) => config.homes.has(id)).map((id) => readSetup(config, id)),
  );
  await changeRecords(config.here, (stored) =>
    guests.map((guest) => {
      const record = recordOf(stored.get(guest.id), guest);
      const ended = findJob(config, { guest: guest.id, target }) ?? jobTo(config, record, target);
      return {
        ...record,
        jobs: record.jobs.filter(({ id }) => id !== ended?.id),
        lost: withLost(record.lost, { target, cause: "accepted", schedule: DEFAULT_SCHEDULE }),
      };
    }),
  ).catch(unlessDamaged);
}

function jobTo({ homes }: ClusterConfig, { guest, jobs }: ReplicaRecord, target: string) {
  return homes.get(guest) === target ? undefined : jobs.find(({ nodes }) => nodes.includes(target));
}

/** Has the nodes with a finding about replicas look again, because `status` would show it until their next timer run. */
export async function refreshFindings(cluster: Cluster): Promise<void> {
  await askAllNodes(cluster, async (node) => {
    const { parts = [] } =
      usableState(APPLIED_STATE, await node.text(APPLIED_STATE.path).catch(() => undefined)) ?? {};
    return parts.some(({ id }) => id === REPLICATION_PART)
      ? applyOn(node, [REPLICATION_PART])
      : { kind: "answered", parts };
  });
}
