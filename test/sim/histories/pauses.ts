import { readPauses } from "../../../src/activity/pauses.ts";
import { isOn, parseSections, setting } from "../../../src/pve/files/section-file.ts";
import { CONFLICTS_STATE } from "../../../src/state/records/conflicts.ts";
import { QUEUE_FILE } from "../../../src/state/records/initial-syncs.ts";
import { HA_RESOURCES } from "../programs/ha.ts";
import { allJobsOf } from "../programs/replication.ts";
import type { Simulator } from "../simulator.ts";

/** The owner pauses nothing in these histories. Throws if tailmox has paused something that no record will give back. */
export async function assertNoLostPause(sim: Simulator): Promise<void> {
  const node = sim.nodes.find(({ canWrite, isStandalone }) => canWrite && !isStandalone);
  if (!node) return;
  const isSyncing = (job: string) =>
    sim.nodes.some(({ files }) => files.get(QUEUE_FILE)?.includes(`"${job.split("-")[0]}"`));
  const conflicts = node.read(CONFLICTS_STATE.path) ?? "";
  // A root that is rolled back to the time of a failover brings its pause back, and `doctor` asks about its record.
  const isAskedAbout = (job: string) =>
    conflicts.includes(`"${job}"`) ||
    (sim.logged(/^-- roll back a root/).length > 0 &&
      new RegExp(`takeovers\\W+${job.split("-")[0]}\\b`).test(conflicts));
  const disabled = allJobsOf(node.db).filter(
    (job) => isOn(job, "disable") && !isSyncing(job.id) && !isAskedAbout(job.id),
  );
  const ignored = parseSections(node.read(HA_RESOURCES) ?? "").filter(
    (one) => setting(one, "state") === "ignored",
  );
  if (disabled.length + ignored.length === 0) return;
  const { all } = await sim.run(node.name, async (cluster) => readPauses(await cluster.config()));
  const job = disabled.find(
    ({ id }) => node.db.guests.has(id.split("-")[0] ?? "") && !all.some(({ jobs }) => jobs.includes(id)),
  );
  if (job) throw new Error(`job ${job.id} stays disabled for good`);
  const guest = ignored.find(
    ({ id }) => node.db.guests.has(id) && !all.some((one) => one.guest === id && one.haState),
  );
  if (guest) throw new Error(`HA ignores guest ${guest.id} for good`);
}
