/** Finds the clocks that are wrong, and what a wrong clock has left behind. */

import { openCluster } from "../../cluster/cluster.ts";
import type { InspectedCluster } from "../../cluster/inspection/inspected.ts";
import { listed, longTime, utcTime } from "../../format.ts";
import { CHECK_TIME_SERVICE, type ClockSkew } from "../../host/clock-skew.ts";
import type { Check, Finding, Repair } from "../finding.ts";
import { runAdvice } from "./data.ts";

export const clockChecks: readonly Check[] = [clocks, jobsInFuture];

/** Proxmox rejects another node's logins at a difference of five minutes, and HA's locks expire by file times. */
const MAX_SKEW_MS = 5_000;

interface NodeClock extends ClockSkew {
  readonly name: string;
  readonly isSynchronized: boolean | undefined;
}

function clocksOf({ members }: InspectedCluster): NodeClock[] {
  return members.flatMap(({ name, here, clock, condition }) => {
    const skew = here ? { aheadMs: 0, accuracyMs: 0 } : clock;
    return skew ? { name, ...skew, isSynchronized: condition?.isClockSynchronized } : [];
  });
}

function agree(one: NodeClock, other: NodeClock): boolean {
  return Math.abs(one.aheadMs - other.aheadMs) - one.accuracyMs - other.accuracyMs <= MAX_SKEW_MS;
}

/**
 * A clock with which most of the credible ones agree, or undefined if nothing tells which is right. This node's own
 * counts no more than any other.
 */
function referenceOf(all: readonly NodeClock[]): NodeClock | undefined {
  const synchronized = all.filter(({ isSynchronized }) => isSynchronized);
  const credible = synchronized.length > 0 ? synchronized : all;
  return credible
    .toSorted((a, b) => a.accuracyMs - b.accuracyMs)
    .find((one) => 2 * credible.filter((other) => agree(one, other)).length > credible.length);
}

/** How far this node's clock is ahead. In doubt it takes the earliest clock, so that nothing seems to have expired. */
export function ownClockErrorMs(facts: InspectedCluster): number {
  const all = clocksOf(facts);
  return -(referenceOf(all)?.aheadMs ?? Math.min(0, ...all.map(({ aheadMs }) => aheadMs)));
}

function clocks(facts: InspectedCluster): Finding[] {
  const all = clocksOf(facts);
  const reference = referenceOf(all);
  const about = {
    id: "clock",
    level: "danger",
    why: "At a difference of five minutes, the nodes reject each other's logins. Schedules, HA and certificates also depend on the clock.",
  } as const;
  if (reference) {
    return all
      .filter((one) => !agree(one, reference))
      .map(({ name, aheadMs, isSynchronized }) => ({
        ...about,
        members: [name],
        what: `the clock of ${name} is ${formatSkew(aheadMs - reference.aheadMs)} ${aheadMs > reference.aheadMs ? "ahead" : "behind"}`,
        fix:
          isSynchronized === false
            ? `it is not synchronized, so on ${name}, ${CHECK_TIME_SERVICE}`
            : `on ${name}, run timedatectl. If the clock is not synchronized, ${CHECK_TIME_SERVICE}`,
      }));
  }
  if (all.length < 2) return [];
  const [names, times] = [all.map(({ name }) => name), all.map(({ aheadMs }) => aheadMs)];
  return [
    {
      ...about,
      members: names,
      what: `the clocks of ${listed(names)} differ by ${formatSkew(Math.max(...times) - Math.min(...times))}`,
      fix: `on ${listed(names)}, run timedatectl. Where the time is wrong, ${CHECK_TIME_SERVICE}`,
    },
  ];
}

function formatSkew(ms: number): string {
  return Math.abs(ms) < 120_000 ? `${Math.round(Math.abs(ms) / 1000)} s` : longTime(Math.abs(ms));
}

/** Proxmox counts from a job's last attempt, even if that is a year ahead (docs/dev/facts/zfs.md#postponing-a-job). */
function jobsInFuture(facts: InspectedCluster): Finding[] {
  const { members } = facts;
  return members.flatMap(({ name, futureJobs = [] }): Finding[] => {
    const [first] = futureJobs.toSorted((a, b) => a.triedMs - b.triedMs);
    if (!first) return [];
    const isWrong = clocks(facts).some((one) => one.members.includes(name));
    const exposed = futureJobs.find(
      ({ target }) => !members.find((one) => one.name === target)?.protection?.isRunning,
    );
    const jobs = futureJobs.map(({ job }) => job);
    const byHand = `on ${name}: ${jobs.map((job) => `pvesr schedule-now ${job}`).join("; ")}`;
    return [
      {
        id: "replication-future",
        level: "danger",
        members: [name],
        guests: [...new Set(futureJobs.map(({ guest }) => guest))],
        what: `replication from ${name} has stopped, because its last run is dated in the future`,
        why: `The clock of ${name} has gone back. Proxmox does not run the jobs ${jobs.join(", ")} before ${utcTime(first.triedMs)} UTC.`,
        ...(isWrong
          ? { fix: "correct the clocks, and then run tailmox doctor again" }
          : exposed
            ? { fix: runAdvice(members, exposed.target, byHand) }
            : { fix: "tailmox doctor --fix", repair: resume(name, jobs) }),
      },
    ];
  });
}

function resume(name: string, jobs: readonly string[]): Repair {
  return {
    title: `${name}: run the replication jobs ${jobs.join(", ")} now`,
    usually: "usually 1 s for each",
    keepsHaArmed: true,
    do: async (shellOf) => {
      const { here, replication } = openCluster(shellOf(name));
      for (const job of jobs) await replication.scheduleNow(here, job);
      return "they start within a minute";
    },
  };
}
