/** Decides when a round of scheduled test failovers is due, and keeps its queue and its results. */

import type { Cluster } from "../../cluster/cluster.ts";
import { type ClusterFacts, readClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import { siteWith } from "../../cluster/sites/sites.ts";
import { clock } from "../../host/clock.ts";
import { failsOverUnasked } from "../../placement/selection.ts";
import { hasTag } from "../../pve/guests/config.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { onlineNames } from "../../pve/membership.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import { nextRunMs } from "../../pve/replication/schedule.ts";
import {
  NO_TEST_TAG,
  type QueuedTest,
  type ScheduledTests,
  TESTS_STATE,
  type TestResult,
} from "../../state/records/scheduled-tests.ts";
import { guestsOn } from "../plan/find.ts";
import { MISSING_DATA, type Planned } from "../plan/place.ts";
import { planTests } from "../test-failover/test-failover.ts";
import { isNearby } from "./backups.ts";

const DAY_MS = 86_400_000;

/** Only the first node reads the calendar, because nodes with different clocks or time zones would each start a round. */
export async function dutiesOf(cluster: Cluster, node: string, tests: ScheduledTests | undefined) {
  const online = tests ? await onlineNames(cluster.here) : [];
  const queue = tests?.testQueue ?? [];
  const next = online[0] === node ? tests?.nextTests : undefined;
  return {
    isRoundDue: next !== undefined && nextRunMs(next.schedule, next.afterMs) <= clock.now(),
    /** The last round was recorded by a clock that was far ahead. A smaller error only delays the next one. */
    isClockBehind: next !== undefined && next.afterMs > clock.now() + DAY_MS,
    /** A comparison may take days, so after an interruption it lets the other guests go first. */
    own: queue
      .filter(({ on }) => on === node)
      .sort((a, b) => Number(a.comparison !== undefined) - Number(b.comparison !== undefined)),
    /** The entries of nodes that are offline or have been removed. */
    orphaned: next ? queue.filter(({ on }) => !online.includes(on)) : [],
  };
}

export function editTests(
  cluster: Cluster,
  what: string,
  update: (tests: ScheduledTests | undefined) => ScheduledTests | undefined,
): Promise<void> {
  return cluster.state(TESTS_STATE).update({ what, undo: "tailmox config unset test-failover" }, update);
}

export function editQueued(
  cluster: Cluster,
  guest: string,
  what: string,
  change: Partial<QueuedTest>,
): Promise<void> {
  return editTests(cluster, `record ${what} of guest ${guest}`, (tests) => {
    const edit = (one: QueuedTest) => (one.guest === guest ? { ...one, ...change } : one);
    return tests && { ...tests, testQueue: tests.testQueue.map(edit) };
  });
}

/** The tests cover the guests that a failover starts. If there are none, the first test covers the others. */
export function isWanted(facts: ClusterFacts, guest: GuestSetup, tests?: ScheduledTests): boolean {
  const isAsked = tests?.firstTest?.guests.includes(guest.id) === true;
  return (isAsked || failsOverUnasked(facts, guest)) && !hasTag(guest, NO_TEST_TAG);
}

export function queued({ guest, node }: Planned): QueuedTest {
  return { guest: guest.id, on: node, queuedMs: clock.now(), attempts: 0 };
}

/** The guests of a first test that has not ended. */
export function inFirstTest(tests: ScheduledTests | undefined): readonly string[] {
  const { guests = [], endedMs } = tests?.firstTest ?? {};
  return endedMs === undefined ? guests : [];
}

/** Ends the first test once all of its guests have had their turn. Otherwise it returns its argument. */
export function withFirstTestEnded(tests: ScheduledTests): ScheduledTests {
  const { firstTest, testQueue } = tests;
  if (!firstTest || firstTest.endedMs !== undefined || firstTest.awaited.length > 0) return tests;
  const isOpen = testQueue.some(({ guest }) => firstTest.guests.includes(guest));
  return isOpen ? tests : { ...tests, firstTest: { ...firstTest, endedMs: clock.now() } };
}

/** The next round counts from now, so any number of missed times gives one round. */
export async function beginRound(cluster: Cluster): Promise<void> {
  const config = await cluster.config();
  const online = await onlineNames(cluster.here);
  const hosts = [...(await cluster.nodes(online)).values()];
  const facts = await readClusterFacts(cluster.here);
  // A round begins only if the missing nodes are away on purpose. Their guests' last results say more than a skip.
  const isWaiting = ({ id }: GuestSetup) => {
    const targets = [
      ...jobsOf(config, id).map(({ target }) => target),
      ...facts.backupCopies.flatMap(({ guest, to }) => (guest === id ? to : [])),
    ];
    return targets.length > 0 && !targets.some((name) => online.includes(name));
  };
  const postponed: string[] = [];
  const placed: Planned[] = [];
  const results: TestResult[] = [];
  for (const node of config.members.keys()) {
    const wanted = (await guestsOn(config, node)).filter((one) => isWanted(facts, one));
    const guests = wanted.filter((one) => !isWaiting(one));
    postponed.push(...wanted.filter(isWaiting).map(({ id }) => id));
    if (guests.length === 0) continue;
    const sorted = await sortOut(cluster, node, guests, hosts);
    placed.push(...sorted.testable);
    results.push(...sorted.results);
  }
  const nowMs = clock.now();
  const fresh = placed.map(queued);
  const covered = new Set([...postponed, ...[...fresh, ...results].map(({ guest }) => guest)]);
  await recordResults(cluster, results, (tests) => {
    const { nextTests, testQueue, testResults } = tests;
    const first = inFirstTest(tests);
    // What the last round has not reached stays in front, or a short schedule would never get to it.
    const waiting = testQueue.filter(
      ({ guest, on }) => first.includes(guest) || fresh.some((one) => one.guest === guest && one.on === on),
    );
    return {
      ...tests,
      nextTests: { ...nextTests, afterMs: nowMs },
      testQueue: [...waiting, ...fresh.filter(({ guest }) => !waiting.some((one) => one.guest === guest))],
      testResults: testResults.filter(({ guest }) => covered.has(guest) || first.includes(guest)),
    };
  });
}

/** Whether a round would test any of these guests now. */
export async function wouldTestAny(cluster: Cluster, guests: readonly GuestSetup[]): Promise<boolean> {
  const facts = await readClusterFacts(cluster.here);
  const wanted = Map.groupBy(
    guests.filter((one) => isWanted(facts, one)),
    ({ home }) => home,
  );
  if (wanted.size === 0) return false;
  const hosts = [...(await cluster.nodes(await onlineNames(cluster.here))).values()];
  for (const [node, own] of wanted)
    if ((await sortOut(cluster, node, own, hosts)).testable.length > 0) return true;
  return false;
}

export function resultOf(guest: string, outcome: TestResult["outcome"], message: string): TestResult {
  return { guest, outcome, message, atMs: clock.now() };
}

/**
 * Places the guests of `node` as a failover would that accepts only missing data, which cannot harm an isolated clone. A guest
 * that it would leave is skipped and not failed, because the checks of its protection report that already, and at once.
 */
export async function sortOut(
  cluster: Cluster,
  node: string,
  guests: readonly GuestSetup[],
  hosts: readonly PveNode[],
) {
  const [config, sites, facts] = await Promise.all([
    cluster.config(),
    cluster.sites(),
    readClusterFacts(cluster.here),
  ]);
  // The backup that matters is the one that outlives the site, even if a newer one is on the NAS beside the node.
  const site = sites.all.length > 1 ? siteWith(sites, node) : undefined;
  const bySite = Map.groupBy(guests, ({ id }) => (jobsOf(config, id).length === 0 ? site : undefined));
  const testable: Planned[] = [];
  const results: TestResult[] = [];
  for (const [lost, own] of bySite) {
    const options = { node: lost ? `site ${lost.name}` : node, acceptRisks: [MISSING_DATA], yes: true };
    const plan = await planTests(cluster, lost?.nodes ?? [node], hosts, own, options);
    for (const { guest, why } of plan.left)
      results.push(resultOf(guest.id, "skipped", `a failover would not start it: ${why}`));
    for (const one of plan.placed) {
      const { guest, restore } = one;
      const why = !plan.testable.includes(one)
        ? "only disks on ZFS or LVM-thin can be cloned"
        : restore &&
          !isNearby(facts, restore) &&
          `its backup is not known to be at the site of ${one.node}, so only a test by hand restores it: tailmox failover ${node} ${guest.id} --test`;
      if (why) results.push(resultOf(guest.id, "skipped", why));
      else testable.push(one);
    }
  }
  // A restore may take hours, in which the clones of replicas would have to wait.
  return { testable: testable.sort((a, b) => Number(!!a.restore) - Number(!!b.restore)), results };
}

/** Takes these guests off the queue. A skip does not end the failure of a guest that tailmox still protects. */
export async function recordResults(
  cluster: Cluster,
  results: readonly TestResult[],
  prepare = (tests: ScheduledTests) => tests,
): Promise<void> {
  const { jobs, backupCopies } = await readClusterFacts(cluster.here);
  await editTests(cluster, "record the scheduled test failover", (current) => {
    if (!current) return undefined;
    const { testQueue, testResults, ...rest } = prepare(current);
    const byGuest = new Map(testResults.map((one) => [one.guest, one]));
    for (const result of results) {
      const hasFailed = byGuest.get(result.guest)?.outcome === "failed";
      const isProtected =
        jobs.some(({ id }) => id.startsWith(`${result.guest}-`)) ||
        backupCopies.some(({ guest }) => guest === result.guest);
      if (result.outcome !== "skipped" || !hasFailed || !isProtected) byGuest.set(result.guest, result);
    }
    return withFirstTestEnded({
      ...rest,
      testQueue: testQueue.filter(({ guest }) => !results.some((one) => one.guest === guest)),
      testResults: [...byGuest.values()],
    });
  });
}
