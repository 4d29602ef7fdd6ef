/** tailmox-test-failover.service, which src/failover/scheduled-tests/part.ts describes and starts. */

import { findHindrance } from "../activity/read.ts";
import { isScheduledVmid } from "../activity/test-failovers.ts";
import type { Cluster } from "../cluster/cluster.ts";
import { readClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { messageOf, UserError } from "../errors.ts";
import type { Planned } from "../failover/plan/place.ts";
import { lackOfStorage, whyNotRestored } from "../failover/scheduled-tests/backups.ts";
import { withComparison } from "../failover/scheduled-tests/compare.ts";
import { findArrived, queueArrived } from "../failover/scheduled-tests/first-test.ts";
import { deleteLeftovers } from "../failover/scheduled-tests/leftovers.ts";
import { clusterObstacle, lackOfRoom, shortage } from "../failover/scheduled-tests/obstacles.ts";
import {
  beginRound,
  dutiesOf,
  editQueued,
  inFirstTest,
  isWanted,
  recordResults,
  resultOf,
  sortOut,
} from "../failover/scheduled-tests/round.ts";
import { BOOT_MS, type GuestResult, testGuest } from "../failover/test-failover/test-failover.ts";
import { clock } from "../host/clock.ts";
import { withDeadline } from "../host/run.ts";
import { resultText, type Step } from "../host/step.ts";
import { routinely } from "../host/unattended.ts";
import { findSetup, type GuestSetup, readSetup } from "../pve/guests/guest.ts";
import { listRunning } from "../pve/membership.ts";
import { syncNode } from "../pve/publish-address.ts";
import { openTask, taskArgv } from "../pve/task.ts";
import { hasCurrentFiles, untilMembershipChanges } from "../quorum/splits/current-files.ts";
import {
  FIRST_SCHEDULED_VMID,
  type QueuedTest,
  type ScheduledTests,
  TESTS_STATE,
  type TestResult,
  testResultOf,
} from "../state/records/scheduled-tests.ts";

/** Returns when this node has nothing left to test, or has to wait. */
export async function runScheduledTests(cluster: Cluster): Promise<void> {
  for (let isFirst = true; ; isFirst = false) {
    await deleteLeftovers(cluster);
    const obstacle =
      (await clusterObstacle(cluster)) ??
      ((await hasCurrentFiles(cluster)) ? undefined : "/etc/pve is still being synchronised");
    if (obstacle !== undefined) return console.log(`The tests wait, because ${obstacle}.`);
    // A clone has to be deleted in any case, so only the records depend on the membership.
    const guarded = untilMembershipChanges(cluster);
    const tests = await cluster.state(TESTS_STATE).read();
    const {
      isRoundDue,
      own: [next],
      orphaned,
    } = await dutiesOf(cluster, cluster.here.name, tests);
    const arrived = await findArrived(cluster, tests);
    if (isRoundDue && isFirst) await beginRound(guarded);
    else if (arrived.length > 0) await queueArrived(guarded, tests, arrived);
    else if (orphaned.length > 0)
      await recordResults(
        guarded,
        orphaned.map(({ guest, on }) => resultOf(guest, "skipped", `${on} was offline`)),
      );
    else if (next) {
      const asker = inFirstTest(tests).includes(next.guest)
        ? "tailmox setup has asked"
        : "the setting test-failover asks";
      const result = await routinely(`${asker} for a test of guest ${next.guest}`, () =>
        testQueued(cluster, guarded, next, tests),
      );
      if (!result) return;
      console.log(`guest ${result.guest} ${result.outcome}: ${result.message}`);
      await recordResults(guarded, [result]);
    } else return;
  }
}

/** A clone that crashes its node must not do so after every boot. */
const MOST_ATTEMPTS = 3;

/** Returns undefined if the test has given way, and is to be repeated. */
async function testQueued(
  cluster: Cluster,
  guarded: Cluster,
  { guest: id, attempts, comparison }: QueuedTest,
  tests: ScheduledTests | undefined,
): Promise<TestResult | undefined> {
  const { here } = cluster;
  const skip = (why: string) => resultOf(id, "skipped", why);
  if (attempts >= MOST_ATTEMPTS) return skip(`its test on ${here.name} was interrupted ${attempts} times`);
  const config = await cluster.config();
  const guest = await findSetup(config, id);
  if (!guest || !isWanted(await readClusterFacts(here), guest, tests) || guest.home === here.name)
    return skip("it was moved, changed or deleted before its turn");
  const busy = await findHindrance(config, "test", guest);
  if (busy) return skip(busy.why);
  const begin = async () => {
    await editQueued(guarded, id, "the start of the test", { attempts: attempts + 1 });
    await syncNode(here);
  };
  const lack = comparison ? undefined : await lackOfRoom(cluster, guest);
  const withoutClone = lack === undefined ? comparison : { boot: skip(lack) };
  if (withoutClone) {
    await begin();
    return withComparison(cluster, guarded, guest, withoutClone);
  }
  const disturbance = await watchFor(cluster, guest);
  const {
    testable: [planned],
    results,
  } = await sortOut(cluster, guest.home, [guest], [here]);
  if (!planned) return results[0];
  const unrestored =
    planned.restore && (await whyNotRestored(here, planned.restore, await firstVmidOf(cluster)));
  if (unrestored) return skip(unrestored);
  await begin();
  // A slow guest gets the time that it has needed, for example in a test by hand with --boot-timeout.
  const last = tests?.testResults.find((one) => one.guest === id);
  const allowedMs = (inFirstTest(tests).includes(id) && tests?.firstTest?.bootMs) || BOOT_MS;
  const waitMs = Math.max(allowedMs, 2 * (last?.startMs ?? 0));
  const result = await boot(cluster, planned, waitMs, disturbance, attempts + 1 < MOST_ATTEMPTS);
  return result && withComparison(cluster, guarded, guest, { boot: result });
}

/** Returns a reason to give way. */
type Disturbance = () => Promise<string | undefined>;

/** This also sees what Proxmox's own tools and HA do. */
async function watchFor(cluster: Cluster, { id, home }: GuestSetup): Promise<Disturbance> {
  const before = await listRunning(cluster.here);
  const find = async () => {
    const started = (await listRunning(cluster.here)).find(
      (one) => !before.includes(one) && !isScheduledVmid(one),
    );
    if (started !== undefined) return `guest ${started} has started on this node`;
    const config = await cluster.config();
    const guest = await readSetup(config, id);
    if (guest.home !== home) return "it has moved";
    return (await findHindrance(config, "test", guest))?.why ?? clusterObstacle(cluster);
  };
  // A connection to a node that has just failed hangs for longer than corosync needs to notice.
  return () => withDeadline(find(), 10_000, () => new Error("a node does not answer")).catch(messageOf);
}

/** The nodes test at the same time, so each has VMIDs of its own. */
async function firstVmidOf(cluster: Cluster): Promise<number> {
  return FIRST_SCHEDULED_VMID + 5 * [...(await cluster.config()).members.keys()].indexOf(cluster.here.name);
}

const MEASURE_MS = 30_000;

async function boot(
  cluster: Cluster,
  planned: Planned,
  waitMs: number,
  disturbance: Disturbance,
  mayRepeat: boolean,
): Promise<TestResult | undefined> {
  const { here } = cluster;
  const { guest, restore } = planned;
  let givenWay: string | undefined;
  let lack: string | undefined;
  let measuredMs = clock.monotonic();
  const mustEnd = async () => {
    givenWay ??= await disturbance();
    lack ??= await shortage(cluster, guest);
    // Guests and syncs may take the room that the restore has counted on. Asking Proxmox for it takes seconds.
    if (restore && clock.monotonic() - measuredMs >= MEASURE_MS) {
      measuredMs = clock.monotonic();
      lack ??= await lackOfStorage(here, restore, 0);
    }
    return (givenWay ?? lack) !== undefined;
  };
  const options = {
    waitMs,
    mustEnd,
    firstVmid: await firstVmidOf(cluster),
  };
  const results: GuestResult[] = [];
  try {
    if (!(await mustEnd())) await asTask(cluster, guest.id, testGuest(cluster, planned, options, results));
  } catch (error) {
    if (!(error instanceof UserError)) throw error;
    // What has failed during a disturbance says nothing about the guest.
    await mustEnd();
    // Replication continues during a test, and can replace the snapshot that was about to be cloned.
    if (error.code === "E_NO_POINT" && mayRepeat) givenWay ??= error.message;
  }
  const [result] = results;
  if (lack !== undefined) return resultOf(guest.id, "skipped", lack);
  if (givenWay !== undefined || !result) {
    console.log(`The test of guest ${guest.id} has given way, because ${givenWay}.`);
    return undefined;
  }
  return testResultOf(result, clock.now());
}

/** Proxmox's task log shows the start of the clone, which would otherwise be a riddle there. */
async function asTask({ here }: Cluster, guest: string, step: Step): Promise<void> {
  const change = { what: `log the test of guest ${guest} as a task`, undo: "nothing" };
  const task = await here.change(change, async (writer) =>
    openTask(here.spawn(writer, taskArgv("test-failover", guest))),
  );
  task.write(`This scheduled test is going to ${step.title}.\n`);
  task.write(
    `The clone is isolated, and has a VMID from ${FIRST_SCHEDULED_VMID} on. More: tailmox help protection\n`,
  );
  try {
    task.write(`${resultText(await step.do(here, (message) => task.write(`${message}\n`)))}\n`);
    await task.end();
  } catch (error) {
    await task.end(messageOf(error));
    throw error;
  }
}
