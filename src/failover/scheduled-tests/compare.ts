/** The second half of a scheduled test. A clone reads only a small part of its disks while it boots. */

import type { Cluster } from "../../cluster/cluster.ts";
import { messageOf, reasonOf, UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import type { OpenComparison, TestResult } from "../../state/records/scheduled-tests.ts";
import { driver } from "../../storage/disks.ts";
import { syncSoon } from "../../storage/replicas.ts";
import { clusterObstacle } from "./obstacles.ts";
import { editQueued, resultOf } from "./round.ts";

/** Each record is a write to /etc/pve on all nodes. */
const RECORD_MS = 5 * 60_000;

/**
 * Adds to the result of the boot whether the guest's replicas equal their source. Returns undefined if it has given way. It
 * records its progress in the queue through `guarded`, so that any number of runs can share the reading.
 */
export async function withComparison(
  cluster: Cluster,
  guarded: Cluster,
  guest: GuestSetup,
  { boot, replicas: before = {} }: Pick<OpenComparison, "boot"> & Partial<OpenComparison>,
): Promise<TestResult | undefined> {
  const replicas = { ...before };
  const remarks: string[] = [];
  let obstacle: string | undefined;
  let [recordedMs, isRecorded] = [clock.monotonic(), true];
  const mustStop = async () => {
    obstacle ??= await clusterObstacle(cluster);
    return obstacle !== undefined;
  };
  const record = async () => {
    const comparison = { boot, atMs: clock.now(), replicas };
    [recordedMs, isRecorded] = [clock.monotonic(), true];
    try {
      await editQueued(guarded, guest.id, "the progress of the comparison", { attempts: 0, comparison });
    } catch (error) {
      if (!(error instanceof UserError)) throw error;
      obstacle ??= messageOf(error);
    }
  };
  for (const job of jobsOf(await cluster.config(), guest.id)) {
    const { target } = job;
    if (!(await cluster.isOnline(target)) || !(await cluster.isOnline(guest.home))) continue;
    if (replicas[target]?.failure !== undefined) continue;
    const replica = `its replica on ${target}`;
    try {
      const comparison = await driver.verify(cluster, guest, target, mustStop, {
        read: replicas[target]?.read ?? {},
        async onRead(read) {
          [replicas[target], isRecorded] = [{ read }, false];
          if (clock.monotonic() - recordedMs >= RECORD_MS) await record();
        },
      });
      if (comparison === "equal") remarks.push(`${replica} equals its source`);
      if (comparison === "unknown")
        remarks.push(`${replica} was not compared, because ${guest.home} no longer has that sync`);
      if (comparison === "different") {
        replicas[target] = { read: {}, failure: `${replica} differed from its source`, isDamaged: true };
        await syncSoon(cluster, job);
      }
    } catch (error) {
      if (!(error instanceof UserError)) throw error;
      const failure = `${replica} could not be compared with its source: ${reasonOf(error)}`;
      if (!(await mustStop()) && !replicas[target]?.isDamaged) replicas[target] = { read: {}, failure };
    }
    if (obstacle !== undefined) break;
  }
  const failures = Object.values(replicas).flatMap(({ failure }) => failure ?? []);
  if (failures.length > 0) {
    const message = [...failures, ...(boot.outcome === "failed" ? [boot.message] : [])].join("; ");
    const isDamaged = Object.values(replicas).some((one) => one.isDamaged);
    return { ...resultOf(guest.id, "failed", message), isDamaged };
  }
  if (obstacle === undefined) return { ...boot, message: [boot.message, ...remarks].join("; ") };
  console.log(`The comparison of guest ${guest.id} has given way, because ${obstacle}.`);
  if (!isRecorded) await record();
  return undefined;
}
