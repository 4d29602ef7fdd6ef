/** The second half of a scheduled test. A clone reads only a small part of its disks while it boots. */

import { reasonOf, UserError } from "../../errors.ts";
import type { Cluster } from "../../model/cluster.ts";
import { driver } from "../../model/disks/disks.ts";
import { syncSoon } from "../../model/disks/replicas.ts";
import type { TestResult } from "../../model/records/scheduled-tests.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import { clusterObstacle } from "./obstacles.ts";
import { resultOf } from "./round.ts";

/** Adds to the result of the boot whether the guest's replicas equal their source. Returns undefined if it has given way. */
export async function withComparison(
  cluster: Cluster,
  guest: GuestSetup,
  result: TestResult,
): Promise<TestResult | undefined> {
  const remarks: string[] = [];
  const failures: string[] = [];
  let isDamaged = false;
  let obstacle: string | undefined;
  const mustStop = async () => {
    obstacle ??= await clusterObstacle(cluster);
    return obstacle !== undefined;
  };
  for (const job of jobsOf(await cluster.config(), guest.id)) {
    if (!(await cluster.isOnline(job.target)) || !(await cluster.isOnline(guest.home))) continue;
    const replica = `its replica on ${job.target}`;
    try {
      const comparison = await driver.verify(cluster, guest, job.target, mustStop);
      if (comparison === "equal") remarks.push(`${replica} equals its source`);
      if (comparison === "unknown")
        remarks.push(`${replica} was not compared, because ${guest.home} no longer has that sync`);
      if (comparison === "different") {
        failures.push(`${replica} differed from its source`);
        isDamaged = true;
        await syncSoon(cluster, job);
      }
    } catch (error) {
      if (!(error instanceof UserError)) throw error;
      if (!(await mustStop()))
        failures.push(`${replica} could not be compared with its source: ${reasonOf(error)}`);
    }
    if (obstacle !== undefined) break;
  }
  if (failures.length > 0) {
    const message = [...failures, ...(result.outcome === "failed" ? [result.message] : [])].join("; ");
    return { ...resultOf(guest.id, "failed", message), isDamaged };
  }
  if (obstacle === undefined) return { ...result, message: [result.message, ...remarks].join("; ") };
  console.log(`The comparison of guest ${guest.id} has given way, because ${obstacle}.`);
  return undefined;
}
