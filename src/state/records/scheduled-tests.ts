import { z } from "zod";
import { formatOld, isFuture } from "../../ages.ts";
import { line } from "../../host/json.ts";
import type { StateFile } from "../../host/state-file.ts";
import { nodeName } from "../../pve/membership.ts";

export const TEST_UNIT = "tailmox-test-failover.service";

/** A guest with this Proxmox tag is left out of scheduled test failovers. */
export const NO_TEST_TAG = "tailmox-no-test";

/** The clones of scheduled tests have VMIDs from here on, above those of `failover --test`. */
export const FIRST_SCHEDULED_VMID = 999_999_500;
/** Clones get VMIDs far above those that people choose. */
export const FIRST_TEST_VMID = 999_999_000;

/** A guest with a lower VMID is the owner's, whatever its tags and its disks are called. */
export function isTestVmid(id: string): boolean {
  return Number(id) >= FIRST_TEST_VMID;
}

const guest = z.string().regex(/^\d{1,9}$/);

/** The result of `failover --test` for one node. It is stored with the failovers. */
export const testFailoverJson = z.object({
  node: nodeName,
  atMs: z.number(),
  guests: z.array(
    z.object({
      guest,
      on: nodeName.nullable(),
      ok: z.boolean(),
      /** The result as a message. */
      words: line,
      startMs: z.number(),
      ageMs: z.number(),
    }),
  ),
});
export type TestFailover = z.output<typeof testFailoverJson>;

export function formatTestFailover({ guests }: TestFailover): string {
  const good = guests.filter(({ ok }) => ok);
  const count = `${good.length} of ${guests.length} ${guests.length === 1 ? "guest" : "guests"} started`;
  if (good.length === 0) return count;
  const slowest = Math.ceil(Math.max(...good.map(({ startMs }) => startMs)) / 1000);
  // The record has the ages at the time of the test, which count as time 0 here.
  const times = good.map(({ ageMs }) => -ageMs);
  const future = times.find((ms) => isFuture(ms, 0));
  const age = future ? formatOld(future, 0) : `up to ${formatOld(Math.min(...times), 0)}`;
  return `${count}${good.length === 1 ? "" : ", each"} within ${slowest} s, with data ${age}`;
}

const resultJson = z.object({
  guest,
  outcome: z.enum(["passed", "failed", "skipped"]),
  /** The sign of life that the clone gave, or the reason why it failed or was skipped. */
  message: line,
  atMs: z.number(),
  /** How long a clone that passed took to boot. */
  startMs: z.number().optional(),
  /** The comparison of its replica with the source has found damage. */
  isDamaged: z.boolean().optional(),
});
export type TestResult = z.output<typeof resultJson>;

/** A comparison that has taken a while, and goes on from here after an interruption. */
const comparisonJson = z.object({
  /** The result of the clone, which does not boot again. */
  boot: resultJson,
  atMs: z.number(),
  /** By the node that has the replica. */
  replicas: z.record(
    nodeName,
    z.object({
      /** How far each volume has been found equal, in bytes. */
      read: z.record(z.string(), z.number()),
      failure: line.optional(),
      isDamaged: z.boolean().optional(),
    }),
  ),
});
export type OpenComparison = z.output<typeof comparisonJson>;

const queuedJson = z.object({
  guest,
  /** The node on which a failover would start the guest, and which therefore tests it. */
  on: nodeName,
  queuedMs: z.number(),
  /** How often its test has begun without coming to a result, or further in its comparison. */
  attempts: z.number(),
  comparison: comparisonJson.optional(),
});
export type QueuedTest = z.output<typeof queuedJson>;

/** Format 6 has recorded damage only in the message. */
function withDamage(result: TestResult): TestResult {
  return result.message.includes("differed from its source") ? { isDamaged: true, ...result } : result;
}

export function testResultOf(
  { guest, ok, words, startMs }: TestFailover["guests"][number],
  atMs: number,
): TestResult {
  return { guest, outcome: ok ? "passed" : "failed", message: words, atMs, ...(ok && { startMs }) };
}

/** The newest result of each guest, by VMID. */
export function newestResults(
  byHand: readonly TestFailover[],
  scheduled: readonly TestResult[],
): Map<string, TestResult> {
  const all = [
    ...byHand.flatMap(({ guests, atMs }) => guests.map((one) => testResultOf(one, atMs))),
    ...scheduled,
  ];
  return new Map(all.sort((a, b) => a.atMs - b.atMs).map((one) => [one.guest, one]));
}

/** The test that `setup` has left for the end of the initial sync. */
const firstTestJson = z.object({
  /** All that it covers, including those that setup has tested itself. */
  guests: z.array(guest),
  /** Those whose initial sync has yet to end. */
  awaited: z.array(guest),
  /** From --boot-timeout. */
  bootMs: z.number().optional(),
  endedMs: z.number().optional(),
});
export type FirstTest = z.output<typeof firstTestJson>;

const testsJson = z.object({
  /** The next round is due at the first time of `schedule` after `afterMs`. */
  nextTests: z.object({ schedule: line, afterMs: z.number() }),
  testQueue: z.array(queuedJson),
  /** The last result of each guest. */
  testResults: z.array(resultJson.transform(withDamage)),
  firstTest: firstTestJson.optional(),
});
export type ScheduledTests = z.output<typeof testsJson>;

/** The guests whose test follows by itself: those in the queue, and those that join it after their initial sync. */
export function waitingForTest(tests: ScheduledTests | undefined): string[] {
  const queued = tests?.testQueue.map(({ guest }) => guest) ?? [];
  return [...new Set([...queued, ...(tests?.firstTest?.awaited ?? [])])];
}

const TESTS_FILE = "/etc/pve/tailmox-test-failovers.json";

/** It exists while test failovers are scheduled. For a first test alone, its schedule is "off". */
export const TESTS_STATE: StateFile<ScheduledTests> = {
  path: TESTS_FILE,
  schema: testsJson,
  records: "when the next scheduled test failover is due, and the last results",
  fix: `rm ${TESTS_FILE}, which loses only those results`,
};
