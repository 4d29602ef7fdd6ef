/**
 * Scheduled test failovers. When a round is due, the first node queues each guest for the node on which a failover
 * would start it (round.ts). Each node works through its own entries, so a clone never depends on another node to be
 * stopped. Both happen in src/services/test-failover.ts, which this part starts. It watches for anything more important
 * (obstacles.ts), and then deletes its clone and leaves the entry for the timer's next run.
 */

import type { Cluster } from "../../cluster/cluster.ts";
import { readClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import { clock } from "../../host/clock.ts";
import { detail } from "../../host/plan.ts";
import { PROGRAM } from "../../host/programs.ts";
import type { Part, PartStep } from "../../parts/part.ts";
import { backgroundStep, type ScheduledUnit } from "../../parts/runner.ts";
import { NO_TEST_TAG, TEST_UNIT, TESTS_STATE } from "../../state/records/scheduled-tests.ts";
import { NO_SCHEDULE, TEST_FAILOVER, TEST_HOOKSCRIPTS } from "../../state/settings/keys.ts";
import { findTestRestores } from "./backups.ts";
import { findArrived } from "./first-test.ts";
import { findLeftovers, findOrphans } from "./leftovers.ts";
import { clusterObstacle } from "./obstacles.ts";
import { dutiesOf, editTests, isWanted, withFirstTestEnded } from "./round.ts";

const UNIT: ScheduledUnit = {
  unit: TEST_UNIT,
  name: "test failover",
  args: ["failover", "--scheduled", "run"],
  // A clone runs outside the unit, so it would outlive a kill.
  properties: ["RuntimeMaxSec=12h", `ExecStopPost=${PROGRAM} failover --scheduled clean-up`],
};

export const testFailoverPart: Part = {
  id: "test-failover",
  title: "scheduled test failovers",
  settings: [TEST_FAILOVER, TEST_HOOKSCRIPTS],
  async plan({ cluster, node, settings }) {
    const schedule = settings.get(TEST_FAILOVER) ?? NO_SCHEDULE;
    const tests = await cluster.state(TESTS_STATE).read();
    const duties = await dutiesOf(cluster, node, tests);
    if (schedule !== (tests?.nextTests.schedule ?? NO_SCHEDULE) || duties.isClockBehind)
      return { steps: [reschedule(cluster, schedule)] };
    const failed =
      tests?.testResults.flatMap(({ guest, outcome }) => (outcome === "failed" ? guest : [])) ?? [];
    const facts = failed.length > 0 && (await readClusterFacts(cluster.here));
    const unwanted = facts
      ? (await cluster.guests.list(node, failed)).filter((one) => !isWanted(facts, one, tests))
      : [];
    if (unwanted.length > 0)
      return { steps: unwanted.map(({ id }) => forgetFailure(cluster, id)), isBookkeeping: true };
    // A guest can leave the queue without a result, as when it is deleted.
    if (tests && withFirstTestEnded(tests) !== tests)
      return { steps: [endFirstTest(cluster)], isBookkeeping: true };
    const arrived = await findArrived(cluster, tests);
    const isDue = duties.isRoundDue || duties.own.length + duties.orphaned.length + arrived.length > 0;
    const mayTest = isDue && (await clusterObstacle(cluster)) === undefined;
    const hasLeftovers = async () =>
      (await findLeftovers(cluster, node)).length + (await findTestRestores(cluster, node)).length > 0 ||
      (tests !== undefined && (await findOrphans(cluster)).volumes.length > 0);
    if (!mayTest && !(await hasLeftovers())) return { steps: [] };
    const title = mayTest
      ? "start the test failover that is due"
      : "clean up after an interrupted test failover";
    // A test that waits for the timer's next run is nothing for `doctor` to report.
    return { steps: [backgroundStep(UNIT, title)], isBookkeeping: mayTest };
  },
  async preview({ settings }) {
    if ((settings.peek(TEST_FAILOVER) ?? NO_SCHEDULE) === NO_SCHEDULE) return [];
    return [
      detail([
        "At each scheduled time, a clone of each guest that a failover would start is booted without a network, " +
          `and deleted again. To leave a guest out, give it the Proxmox tag ${NO_TEST_TAG}.`,
        "A guest that has only a backup is restored for that, if the backup is at the testing site and there is room.",
        "A replica on LVM-thin is also compared with its source, which reads all of its data on both nodes.",
      ]),
      settings.peek(TEST_HOOKSCRIPTS)
        ? "!! Proxmox runs each hookscript as root when its clone starts and stops. Whatever the script does can " +
          "affect the node and the real guests."
        : detail("No hookscript is run, so the tests do not show whether a guest would fail at one."),
    ];
  },
};

function reschedule(cluster: Cluster, schedule: string): PartStep {
  const isOff = schedule === NO_SCHEDULE;
  const title = isOff ? "end the scheduled test failovers" : `schedule test failovers for "${schedule}"`;
  const nextTests = { schedule, afterMs: clock.now() };
  return {
    title,
    do: () =>
      editTests(cluster, title, (tests) =>
        isOff ? undefined : { testQueue: [], testResults: [], ...tests, nextTests },
      ),
  };
}

function endFirstTest(cluster: Cluster): PartStep {
  const title = "record that the first test failover has ended";
  return { title, do: () => editTests(cluster, title, (tests) => tests && withFirstTestEnded(tests)) };
}

function forgetFailure(cluster: Cluster, id: string): PartStep {
  const title = `forget the failed test failover of guest ${id}, which is no longer tested`;
  return {
    title,
    do: () =>
      editTests(
        cluster,
        title,
        (tests) => tests && { ...tests, testResults: tests.testResults.filter(({ guest }) => guest !== id) },
      ),
  };
}
