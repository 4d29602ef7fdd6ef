/**
 * The test failover that `setup` could not wait for. When a guest's initial sync has ended, its node puts it into the
 * queue of the scheduled tests, with or without a schedule. The monitor sends the result (src/monitor/first-test.ts).
 */

import type { Cluster } from "../../cluster/cluster.ts";
import { readClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import { clock } from "../../host/clock.ts";
import { readState } from "../../host/state-file.ts";
import { findSetup } from "../../pve/guests/guest.ts";
import { onlineNames } from "../../pve/membership.ts";
import { QUEUE_STATE } from "../../state/records/initial-syncs.ts";
import type { FirstTest, ScheduledTests, TestResult } from "../../state/records/scheduled-tests.ts";
import { NO_SCHEDULE, TEST_FAILOVER } from "../../state/settings/keys.ts";
import { readSettings } from "../../state/settings/settings.ts";
import type { Planned } from "../plan/place.ts";
import { editTests, isWanted, queued, recordResults, resultOf, sortOut } from "./round.ts";

export async function requestFirstTest(
  cluster: Cluster,
  request: Pick<FirstTest, "guests" | "awaited" | "bootMs">,
): Promise<void> {
  const schedule = (await readSettings(cluster.here)).get(TEST_FAILOVER) ?? NO_SCHEDULE;
  const nextTests = { schedule, afterMs: clock.now() };
  await editTests(cluster, "record that a test failover follows the initial sync", (tests) => ({
    ...(tests ?? { nextTests, testQueue: [], testResults: [] }),
    firstTest: request,
  }));
}

/** The awaited guests of this node that it no longer has to send, and those that have been deleted. */
export async function findArrived(cluster: Cluster, tests: ScheduledTests | undefined): Promise<string[]> {
  const awaited = tests?.firstTest?.awaited ?? [];
  if (awaited.length === 0) return [];
  const { here } = cluster;
  const [{ homes }, queue] = await Promise.all([cluster.config(), readState(here, QUEUE_STATE)]);
  const isSyncing = (id: string) => queue?.copies.some(({ guest, cancelled }) => guest === id && !cancelled);
  return awaited.filter((id) => (homes.get(id) ?? here.name) === here.name && !isSyncing(id));
}

export async function queueArrived(
  cluster: Cluster,
  tests: ScheduledTests | undefined,
  arrived: readonly string[],
): Promise<void> {
  const config = await cluster.config();
  const hosts = [...(await cluster.nodes(await onlineNames(cluster.here))).values()];
  const placed: Planned[] = [];
  const results: TestResult[] = [];
  for (const id of arrived) {
    const guest = await findSetup(config, id);
    const sorted =
      guest && isWanted(await readClusterFacts(cluster.here), guest, tests)
        ? await sortOut(cluster, guest.home, [guest], hosts)
        : { testable: [], results: [resultOf(id, "skipped", "it was changed or deleted before its turn")] };
    placed.push(...sorted.testable);
    results.push(...sorted.results);
  }
  await recordResults(cluster, results, ({ firstTest, testQueue, ...rest }) => ({
    ...rest,
    testQueue: [
      ...testQueue,
      ...placed.map(queued).filter(({ guest }) => !testQueue.some((one) => one.guest === guest)),
    ],
    firstTest: firstTest && {
      ...firstTest,
      awaited: firstTest.awaited.filter((id) => !arrived.includes(id)),
    },
  }));
}
