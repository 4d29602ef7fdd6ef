import { failoversOf, type InspectedCluster } from "../../cluster/inspection/inspected.ts";
import { inspectedPrimary, plannedOffline } from "../../cluster/inspection/votes.ts";
import { seconds, utcTime } from "../../format.ts";
import { backupPath } from "../../host/host.ts";
import { rttFigures } from "../../host/ping.ts";
import { quote } from "../../host/ssh.ts";
import { OUTAGE_LIMIT_MS, totemTimers, WATCHDOG_MS } from "../../links/index.ts";
import { archivePve } from "../../pve/backups.ts";
import { armHaAgain } from "../../pve/ha/disarm.ts";
import { freeHa } from "../../pve/ha/stuck.ts";
import { kindOfJob } from "../../pve/replication/jobs.ts";
import { syncUnit } from "../../pve/replication/thin-jobs.ts";
import { propertiesOf } from "../../storage/properties.ts";
import { asideName } from "../../storage-tools/volume-names.ts";
import type { Check, Finding } from "../finding.ts";
import { runningTransfers } from "../transfers.ts";
import { restartPmxcfs, settingsOf } from "./configuration.ts";

/** Checks what keeps guests and their data safe: the database of /etc/pve, replication, and HA. */
export const dataChecks: readonly Check[] = [
  lostLogs,
  failedReplications,
  waitingReplications,
  lateReplications,
  stalledSyncs,
  haRisk,
  haDisarmed,
  haStuck,
];

/** This can also happen on a standalone host (docs/dev/facts/proxmox.md#the-database). */
export function lostLogs({ members }: InspectedCluster): Finding[] {
  return members.filter(({ hasLostLog }) => hasLostLog).map(({ name }) => lostLog(name));
}

function lostLog(name: string): Finding {
  const restart = restartPmxcfs({ name });
  return {
    id: "lost-log",
    level: "danger",
    members: [name],
    what: `a power failure on ${name} would lose its latest changes to /etc/pve, including new guests`,
    why:
      "Another program opened the pmxcfs database (earlier versions of tailmox did), " +
      "and pmxcfs has been writing to a deleted file since. " +
      "Restarting pve-cluster writes everything to disk, and guests keep running.",
    fix: "tailmox doctor --fix",
    repair: {
      title: `${name}: back up /etc/pve, then restart pve-cluster`,
      usually: restart.usually,
      // The backup comes first, because systemd kills a pmxcfs that is slow to stop, and its unwritten changes are
      // lost.
      do: async (shellOf) => {
        const archive = `${backupPath("etc-pve")}.tar`;
        await shellOf(name).change(
          { what: `back up /etc/pve to ${archive}`, undo: `rm ${archive}` },
          (writer) => archivePve(writer, archive),
        );
        return restart.do(shellOf);
      },
    },
  };
}

/** A replication run overwrites its target. That is harmless only where the target protects its unreplicated data. */
export function runAdvice(members: InspectedCluster["members"], target: string, advice: string): string {
  if (members.find(({ name }) => name === target)?.protection?.isRunning) return advice;
  return (
    `${advice}. That run erases any changes that exist only on ${target}. ` +
    `If HA or an administrator moved the guest away from there, first run: tailmox failover ${target}`
  );
}

/** space.ts reports the runs that failed for lack of space. */
function failedReplications(facts: InspectedCluster): Finding[] {
  const { members } = facts;
  const away = plannedOffline(facts).map(({ name }) => name);
  return members.flatMap(({ name, failedCopies: failed = [] }) =>
    failed
      .filter((run) => !run.outOfSpace && !isWaiting(facts, run))
      .map(({ guest, target, times, error, fix, lacksRoom, isRetried, lastMs }) => ({
        id: "replication",
        level: "danger",
        members: [name],
        dependsOn: [target],
        // The owner has to act, so this must not pass for the failure that an outage has caused before.
        ...(lacksRoom ? { guest } : { guests: [guest], ...(isRetried && { isRetried }) }),
        what:
          `replication of guest ${guest} from ${name} to ${target} ` +
          (lacksRoom
            ? "is waiting for room"
            : `has failed ${times === 1 ? "once" : `${times} times in a row`}`),
        why:
          (lastMs === 0
            ? "There is no replica yet"
            : `The last successful sync was on ${utcTime(lastMs)} UTC`) +
          (error === "" ? "." : `. Error: ${error}`),
        // Proxmox advises deleting that volume, but it may be a disk that a failover has left behind.
        fix: error.includes("No common base snapshot")
          ? `do not delete that volume on ${target}, because it may be the only copy of another disk. ` +
            `If you have just replaced that disk, wait 10 min. Otherwise set it aside there: zfs rename POOL/VOLUME ${asideName("POOL/VOLUME")}`
          : away.includes(target)
            ? `${target} is offline on purpose. Bring it online, or replicate the guest to another node`
            : fix
              ? `${fix}. tailmox retries within 30 min. To retry now: tailmox replicate ${guest} ${target}`
              : runAdvice(
                  members,
                  target,
                  `on ${name}, find the job with pvesr status, then run: pvesr run --id JOB --verbose`,
                ) + lostOriginAdvice(facts, guest, name, target),
      })),
  );
}

/** Setting this replica aside would resume the job too, but leave the guest without one until it has been sent in full. */
function lostOriginAdvice(
  { members }: InspectedCluster,
  guest: string,
  home: string,
  target: string,
): string {
  const isPossible = failoversOf(members).some(
    (one) =>
      one.guest === guest &&
      one.fromNode !== home &&
      one.savedDisks.some(({ node, origin }) => node === target && origin),
  );
  return isPossible
    ? `. If it has failed ever since a migration by hand, saved data on ${target} may depend on a snapshot that ${home} lacks. ` +
        `In that case, copy what you need from that data, and delete it: tailmox restore ${guest} --list`
    : "";
}

/** A primary site has no other node to replicate to, and its owner has accepted that this one is off. */
export function isWaitingFor(facts: InspectedCluster, target: string): boolean {
  return inspectedPrimary(facts) !== undefined && plannedOffline(facts).some(({ name }) => name === target);
}

function isWaiting(facts: InspectedCluster, { target, lastMs }: { target: string; lastMs: number }): boolean {
  return lastMs > 0 && isWaitingFor(facts, target);
}

function waitingReplications(facts: InspectedCluster): Finding[] {
  return facts.members.flatMap(({ name, failedCopies = [] }): Finding[] => {
    const waiting = failedCopies.filter((run) => isWaiting(facts, run)).sort((a, b) => a.lastMs - b.lastMs);
    const [oldest] = waiting;
    if (!oldest) return [];
    return [
      {
        id: "replication-waiting",
        level: "advice",
        members: [name],
        guests: waiting.map(({ guest }) => guest),
        dependsOn: [oldest.target],
        what: `replication waits for ${oldest.target}, whose oldest replica is from ${utcTime(oldest.lastMs)} UTC`,
        why: `If ${name} fails, a failover starts without the changes since then.`,
        fix: `power ${oldest.target} on from time to time; replication then resumes by itself`,
      },
    ];
  });
}

/** The job is enabled and has not failed, but it did not run on schedule. */
function lateReplications({ members }: InspectedCluster): Finding[] {
  const ifRunning = (name: string, guest: string, target: string) => {
    const home = members.find((one) => one.name === name);
    return runningTransfers(home, guest).some(({ kind, to }) => kind === "sync" && to === target)
      ? "wait for the sync that is running. If tailmox status shows no progress of it, "
      : "";
  };
  return members.flatMap(({ name, lateCopies: late = [] }) =>
    late
      .filter(({ isPostponed }) => !isPostponed)
      .map(({ guest, target, job, schedule, lastMs, repeats, isQueued }) => ({
        id: "replication-late",
        level: "danger",
        members: [name],
        guests: [guest],
        dependsOn: [target],
        what:
          `replication of guest ${guest} from ${name} to ${target} is overdue: the last sync was on ${utcTime(lastMs)} UTC, ` +
          `and the schedule is ${schedule}`,
        why: `If ${name} fails, all changes since then are lost. ${isQueued ? "It has much to send, and waits for the transfer of another guest." : repeats ? "Either a replication run is still sending or hangs, or the scheduler is not starting the jobs." : "This schedule does not repeat."}`,
        fix: isQueued
          ? `wait for that transfer to end. To see those that are under way, run on ${name}: systemctl list-units ${quote(syncUnit("*"))}`
          : ifRunning(name, guest, target) +
            (repeats && !propertiesOf(kindOfJob(job)).hasProxmoxJobs
              ? `on ${name}: systemctl stop ${syncUnit(guest)}; tailmox replicate ${guest} ${target}`
              : runAdvice(
                  members,
                  target,
                  repeats
                    ? `on ${name}: systemctl restart pvescheduler; pvesr run --id ${job} --verbose`
                    : `tailmox replicate ${guest} ${target} --schedule hourly`,
                )),
      })),
  );
}

function stalledSyncs({ members }: InspectedCluster): Finding[] {
  return members.flatMap(({ name, initialSyncs = [] }) =>
    initialSyncs.flatMap(({ guest, target, words, fix }): Finding[] => {
      if (fix === null) return [];
      const what = `the initial sync of guest ${guest} from ${name} to ${target} has stalled`;
      const about = { members: [name], guests: [guest], dependsOn: [target] };
      return [{ id: "first-copy", level: "danger", ...about, what, why: `Progress: ${words}.`, fix }];
    }),
  );
}

/**
 * Finds corosync timeouts that can block writes for longer than HA's watchdog waits. They were set with --accept-risk
 * no-ha, or HA resources were added later.
 */
function haRisk({ members }: InspectedCluster): Finding[] {
  const settings = settingsOf(members);
  if (!settings || !members.some(({ usesHa }) => usesHa)) return [];
  const { tokenMs, consensusMs } = totemTimers(settings, members.length);
  const timersMs = tokenMs + consensusMs;
  const here = members.find((member) => member.here);
  const known = [...(here?.echoes.values() ?? [])].flatMap(({ rttMs }) => rttFigures(rttMs)?.median ?? []);
  // An outage lasts for the token and consensus timeouts plus 15 rotations
  // (docs/dev/facts/corosync.md#symbols-and-formulas). A rotation takes at least the round trip to the farthest node, and
  // at most the sum of all round trips.
  const least = timersMs + 15 * Math.max(0, ...known);
  const most = timersMs + 15 * known.reduce((sum, rtt) => sum + rtt, 0);
  if (most <= OUTAGE_LIMIT_MS) return [];
  const isSure = least > OUTAGE_LIMIT_MS;
  const span = isSure ? `more than ${seconds(least)}` : `${seconds(least)} to ${seconds(most)}`;
  return [
    {
      id: "ha-timers",
      level: "danger",
      members: [],
      what: `HA is not safe: when a node fails, /etc/pve is read-only for ${span}`,
      why: `HA needs this to be less than ${seconds(OUTAGE_LIMIT_MS)}, and fences nodes after ${seconds(WATCHDOG_MS)}.`,
      fix: isSure
        ? "tailmox tune"
        : "tailmox forecast shows the exact time, and tailmox tune adjusts the corosync timeouts",
    },
  ];
}

/** A command that is changing corosync right now looks the same. */
function haDisarmed({ members }: InspectedCluster): Finding[] {
  const able = members.find(({ hasHaNote, quorum, silent }) => hasHaNote && quorum?.quorate && !silent);
  if (!able) return [];
  return [
    {
      id: "ha-disarmed",
      level: "danger",
      members: [],
      what: "HA is disarmed: tailmox is changing corosync, or was interrupted while doing so",
      why: "If a node fails, HA does not recover its guests. HA is armed again automatically 10 min after that tailmox run began.",
      fix: "tailmox doctor --fix",
      repair: {
        title: "arm HA again",
        usually: "usually 6 s",
        do: async (shellOf) => {
          await armHaAgain(shellOf(able.name), () => undefined);
          return "HA is armed";
        },
      },
    },
  ];
}

/** tailmox 0.2 and earlier left HA in this state when it removed the node that was the HA master. */
function haStuck({ members }: InspectedCluster): Finding[] {
  const able = members.find(({ haStuck: stuck, quorum }) => stuck?.length && quorum?.quorate);
  const stuck = able?.haStuck?.join(", ");
  if (!able || stuck === undefined) return [];
  return [
    {
      id: "ha-stuck",
      level: "broken",
      members: [],
      what: `HA is stuck for all guests: it expects ${stuck} on a node that was removed`,
      why: "HA does not start, migrate or recover any guest. Guests that are running keep running.",
      fix: "tailmox doctor --fix",
      repair: {
        title: `make HA find the current node of ${stuck}`,
        usually: "usually 30 s",
        do: async (shellOf) => {
          const change = { what: `reset the HA state of ${stuck}`, undo: "nothing" };
          await shellOf(able.name).change(change, (writer) => freeHa(writer, () => undefined));
          return "HA works again";
        },
      },
    },
  ];
}
