/** The last test failover, for `status`, the metrics and the alerts. */

import { ageOf, formatAgo } from "../ages.ts";
import type { InspectedCluster } from "../cluster/inspection/inspected.ts";
import { plannedOffline } from "../cluster/inspection/votes.ts";
import { counted } from "../format.ts";
import { clock } from "../host/clock.ts";
import { nextRunMs } from "../pve/replication/schedule.ts";
import {
  NO_TEST_TAG,
  newestResults,
  type ScheduledTests,
  TEST_UNIT,
  type TestResult,
  waitingForTest,
} from "../state/records/scheduled-tests.ts";
import { NO_SCHEDULE } from "../state/settings/keys.ts";
import type { Finding } from "./finding.ts";
import { countOutcomes } from "./test-outcomes.ts";

/** `cluster.testFailover` of `tailmox status --json`. Times are in seconds since 1970. */
export interface TestFailoverStatus {
  /** Without a schedule, the results are those of the last `failover --test`. */
  readonly schedule: string | null;
  /** The time of the newest result, or null if there is none yet. */
  readonly time: number | null;
  readonly ageSeconds: number | null;
  /** The VMIDs whose turn in the present round, or after their initial sync, has yet to come. */
  readonly waiting: readonly string[];
  readonly guests: readonly (Pick<TestResult, "guest" | "outcome" | "message"> & { readonly time: number })[];
}

/** Setup tests one site after the other. Tests that are this close together count as one. */
const ONE_TEST_MS = 3_600_000;

/** Returns null if no test has run and none is scheduled. */
export function testFailoverStatus({ members }: InspectedCluster): TestFailoverStatus | null {
  const { scheduledTests: tests, failovers } = members.find(({ here }) => here) ?? {};
  const reports = failovers?.tests ?? [];
  const recent = reports.filter(({ atMs }) => Math.abs(atMs - (reports.at(-1)?.atMs ?? 0)) < ONE_TEST_MS);
  const schedule = tests && tests.nextTests.schedule !== NO_SCHEDULE ? tests.nextTests.schedule : null;
  const { testResults = [], firstTest } = tests ?? {};
  // Setup has tested the guests of a first test that were ready at once.
  const isFirst = (id: string) =>
    firstTest?.guests.includes(id) && !testResults.some(({ guest }) => guest === id);
  const results =
    schedule !== null && testResults.length > 0
      ? [...testResults, ...[...newestResults(recent, []).values()].filter(({ guest }) => isFirst(guest))]
      : [...newestResults(recent, testResults).values()];
  const waiting = waitingForTest(tests);
  if (schedule === null && results.length + waiting.length === 0) return null;
  const guests = results.map(({ guest, outcome, message, atMs }) => ({
    guest,
    outcome,
    message,
    time: Math.floor(atMs / 1000),
  }));
  const time = guests.length > 0 ? Math.max(...guests.map((one) => one.time)) : null;
  const ageMs = time === null ? undefined : ageOf(1000 * time, clock.now());
  return {
    schedule,
    time,
    ageSeconds: ageMs === undefined ? null : Math.floor(ageMs / 1000),
    waiting,
    guests,
  };
}

export function describeTestFailover({ schedule, time, guests, waiting }: TestFailoverStatus): string {
  const queue = waiting.length > 0 ? ` Still to be tested: ${counted(waiting.length, "guest")}.` : "";
  if (time === null)
    return `No guest has had a test failover yet.${schedule === null ? "" : ` The schedule is "${schedule}".`}${queue}`;
  const details = guests.some(({ outcome }) => outcome === "skipped")
    ? " For the reasons: tailmox failover"
    : "";
  return `Last test failover: ${formatAgo(1000 * time, clock.now())}, ${countOutcomes(guests)}.${queue}${details}`;
}

/** The newest result of each guest, by VMID. */
export function lastTests({ members }: InspectedCluster): Map<string, TestResult> {
  const { scheduledTests, failovers } = members.find(({ here }) => here) ?? {};
  return newestResults(failovers?.tests ?? [], scheduledTests?.testResults ?? []);
}

export function testFailoverFindings(facts: InspectedCluster): Finding[] {
  const { scheduledTests: tests, owners } = facts.members.find(({ here }) => here) ?? {};
  if (!tests) return [];
  const results = tests.testResults.filter(({ guest }) => owners?.has(guest) !== false);
  const isUseless =
    tests.nextTests.schedule !== NO_SCHEDULE &&
    waitingForTest(tests).length === 0 &&
    results.every(({ outcome }) => outcome === "skipped") &&
    plannedOffline(facts).length === 0;
  // The tests wait for every node that is not away on purpose.
  const dependsOn = facts.members.map(({ name }) => name);
  return [
    ...results
      .filter(({ outcome }) => outcome === "failed")
      .map((one) => failed(one, owners?.get(one.guest))),
    ...(isUseless ? results.slice(0, 1).map(allSkipped) : []),
    ...overdue(tests).map((one) => ({ ...one, dependsOn })),
  ];
}

const DANGER = { level: "danger", members: [] } as const;

function failed(result: TestResult, home = "NODE"): Finding {
  const { guest, message } = result;
  const repeat = `repeat the test: tailmox failover ${home} ${guest} --test`;
  return {
    ...DANGER,
    id: "test-failover-failed",
    guest,
    what: `guest ${guest} failed its test failover: ${message}`,
    ...(result.isDamaged
      ? {
          why: "A disk or the memory of one of the two nodes may be failing. Either copy may be the damaged one, so the next sync keeps this replica as saved data, and makes a new one.",
          fix: `check the disks of both nodes (Disks > Show S.M.A.R.T. values). After that sync, ${repeat}`,
        }
      : {
          why: "It may not start in a real failover either.",
          fix: `correct the cause, then ${repeat} --boot-timeout 10m. If the guest cannot boot in isolation, give it the Proxmox tag ${NO_TEST_TAG}`,
        }),
  };
}

function allSkipped({ guest, message }: TestResult): Finding {
  return {
    ...DANGER,
    id: "test-failover-skipped",
    what: "the scheduled test failover had to skip every guest",
    why: `It shows nothing about a failover. Guest ${guest} was skipped because ${message}.`,
    fix: "correct the causes that tailmox failover lists, or end the tests: tailmox config unset test-failover",
  };
}

/** It allows for a night's maintenance, and for nodes in different time zones. */
const OVERDUE_MS = 24 * 3_600_000;

function overdue({ nextTests, testQueue }: ScheduledTests): Finding[] {
  const isLate = (ms: number) => clock.now() - ms > OVERDUE_MS;
  // The comparison of a large disk may take days.
  const isReading = (node: string) =>
    testQueue.some(({ on, comparison }) => on === node && comparison && !isLate(comparison.atMs));
  const late = testQueue.filter(({ on, queuedMs }) => isLate(queuedMs) && !isReading(on));
  const nodes = [...new Set(late.map(({ on }) => on))];
  if (nodes.length === 0 && !isLate(nextRunMs(nextTests.schedule, nextTests.afterMs))) return [];
  return [
    {
      ...DANGER,
      id: "test-failover-overdue",
      what: "the scheduled test failover is more than a day overdue",
      why: "Tests wait during an outage, a failover, an upgrade or a command.",
      fix: `resolve the other findings of tailmox doctor, and update tailmox on all nodes. Otherwise, on ${nodes.join(" and ") || "each node"}: journalctl -u ${TEST_UNIT} -n 30`,
    },
  ];
}
