/** The unit records what it could not do, and the part turns that into findings and alerts. */

import { isRecent } from "../../ages.ts";
import type { Cluster } from "../../cluster/cluster.ts";
import { freeUpAdvice, poolTitle } from "../../cluster/storages/space.ts";
import { reasonOf, UserError } from "../../errors.ts";
import { counted, utcTime } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { Retries } from "../../parts/runner.ts";
import { NO_POINTS_TAG } from "../../pve/guests/snapshots.ts";
import { KEPT_MS } from "../../space/churn.ts";
import type { Problem } from "../../state/problem.ts";
import { POINTS_STATE, POINTS_UNIT, type Trouble } from "../../state/records/restore-points.ts";
import type { Retention } from "../../state/settings/retention.ts";
import { driver, type Run } from "../../storage/disks.ts";
import { pointOf } from "../../storage/driver.ts";
import { LENGTHS } from "../../versions/retention.ts";
import { doesWithoutPoints, wantsPoints, whyBlocked, whyNoPoints } from "./eligible.ts";
import type { PointGuest } from "./guests.ts";

/** Each attempt writes to /etc/pve, or adds a failed task to Proxmox's list. */
export const POINT_RETRIES: Retries = { file: POINTS_STATE, pauseMs: () => 30 * 60_000 };

/** A deletion usually takes seconds, and the unit itself waits for 10 minutes. */
const STUCK_MS = 30 * 60_000;

/** Returns undefined as long as waiting is normal. */
export function problemOf(
  node: string,
  trouble: Trouble,
  retention: Retention | undefined,
): Problem | undefined {
  const { subject, task, cause, reason, sinceMs } = trouble;
  const { ms, noun } = LENGTHS[retention?.period ?? "daily"];
  if (cause === "waiting" && isRecent(sinceMs, clock.now(), task === "repair" ? STUCK_MS : ms))
    return undefined;
  const journal = `on ${node}: journalctl -u ${POINTS_UNIT} -n 30`;
  const common = {
    level: "danger",
    members: [node],
    guest: subject.replace(/-.*/, ""),
    why: cause === "failed" ? `The first error was: ${reason}` : `It had to wait, because ${reason}.`,
    fix: `correct the cause; tailmox keeps trying. For the details, ${journal}`,
  } as const;
  const problem = (id: string, what: string, more: Partial<Problem> = {}): Problem => ({
    ...common,
    id,
    what,
    ...more,
  });
  if (task === "repair")
    return problem(
      "restore-point-leftover",
      `an unfinished snapshot of guest ${subject} could not be removed`,
    );
  if (task === "prune")
    return problem("restore-point-prune", `old restore points of guest ${subject} could not be deleted`);
  if (task === "expire")
    return problem("deleted-guest-expiry", `the disks of a deleted guest (${subject}) could not be deleted`, {
      level: "advice",
    });
  if (cause === "space")
    return problem("restore-point-space", `guest ${subject} gets no more restore points`, {
      why: `They have stopped, because ${reason}, although older points give way.`,
      fix:
        `free up space there. tailmox restore ${subject} --list shows its points, ` +
        `and tailmox restore ${subject} POINT --delete deletes one permanently. ` +
        "Lower counts in tailmox config set restore-points delete the surplus of all guests",
    });
  return cause === "failed"
    ? problem("restore-point-failed", `the restore point of guest ${subject} could not be taken`)
    : problem("restore-point-late", `the restore point of guest ${subject} is more than one ${noun} late`);
}

/** It only reads. A pool or a record that cannot be read is reported, and costs no guest its points or its repair. */
export async function readSpaceDuty(
  cluster: Cluster,
  node: string,
  guests: readonly PointGuest[],
  retention: Retention | undefined,
): Promise<{ readonly hasWork: boolean; readonly problems: readonly Problem[] }> {
  try {
    const { hasWork, runs } = await driver.zfsUpkeep.planUpkeep(
      cluster,
      node,
      guests,
      retention !== undefined,
    );
    return { hasWork, problems: runs.flatMap((run) => problemOfRun(node, run) ?? []) };
  } catch (error) {
    if (!(error instanceof UserError) || error.code === "E_INTERRUPTED") throw error;
    const problem: Problem = {
      id: "restore-point-upkeep",
      level: "danger",
      members: [node],
      what: `${node} cannot keep room in the ZFS pools for its guests and their replicas`,
      why: `Restore points may fill a pool, because ${reasonOf(error)}.`,
      fix: error.fix,
    };
    return { hasWork: false, problems: [problem] };
  }
}

/** A job that waits for its turn, or for a node that is reported as offline, needs nothing of the owner. */
function problemOfRun(node: string, { job, guest, state, kept, waitsFor, pool }: Run): Problem | undefined {
  const { id, title } = guest;
  const common = { level: "danger", members: [node], guest: id, dependsOn: [job.target] } as const;
  const place = pool ? poolTitle(job.target, pool) : job.target;
  const freeUp = freeUpAdvice(job.target, pool?.name);
  if (waitsFor === "no base")
    return {
      ...common,
      id: "replication-no-base",
      what: `replication of ${title} to ${job.target} has stopped, because its pool on ${node} was almost full`,
      why:
        "The job could not run, so its snapshot kept growing, and tailmox has deleted that to keep the guests running. " +
        `The replica has the data of ${utcTime(1000 * (state?.last_sync ?? 0))} UTC, and cannot be updated any more.`,
      fix:
        `bring ${job.target} online, if it is not. tailmox then keeps that replica as saved data, ` +
        "and sends the whole guest again as soon as there is room for it",
    };
  if (waitsFor === "room")
    return {
      ...common,
      id: "replication-no-room",
      what: `replication of ${title} waits, because its changes do not fit into ${place}`,
      why: `They would not fit even without the restore points. The replica gets older, and its snapshot on ${node} grows.`,
      fix:
        `${freeUp}. Replication then continues by itself. Or replace the replica, which permanently deletes the points of guest ${id}, ` +
        `and leaves it without a replica until all of it has been sent again: tailmox replicate --remove ${id} ${job.target}; ` +
        `tailmox restore ${id} scheduled --delete; tailmox replicate ${id} ${job.target}`,
    };
  if (!kept || (waitsFor !== "unusual" && waitsFor !== "last copy")) return undefined;
  const restore = `tailmox restore ${id} ${kept.point}`;
  const [lack, recover, accept] =
    waitsFor === "unusual"
      ? [
          `${place} has no room for both the change and the version from before`,
          `go back: ${restore}`,
          `free up space on ${job.target}, or let the old version go: ${restore} --delete`,
        ]
      : [
          `the next sync would delete the version from before, for which ${node} has no room`,
          `start the old version as a second guest on ${job.target}: ${restore} --as NEWID`,
          `let the old version go, on ${node}: pvesr schedule-now ${job.id}`,
        ];
  return {
    ...common,
    id: "replication-unusual",
    what: `replication of ${title} waits, because the guest has changed unusually much`,
    why:
      `A large upgrade does this, and so does ransomware. It waits because ${lack}. ` +
      `${job.target} keeps ${kept.point} until ${utcTime(kept.noticedMs + KEPT_MS)} UTC.`,
    fix: `look at the guest. If its data is damaged, ${recover}. ` + `If the change is intended, ${accept}`,
  };
}

/** A guest that gets no more points may be excluded only for a while. */
const FORGOTTEN_MS = 7 * 86_400_000;

/** What the owner should know about a guest's points, although nothing has failed. */
export function adviceOn(
  guest: PointGuest,
  retention: Retention | undefined,
  isClustered: boolean,
): Problem[] {
  const { id, home, title, points, blocker } = guest;
  const isWanted = retention !== undefined && wantsPoints(guest) && !doesWithoutPoints(guest);
  const unfit = whyNoPoints(guest);
  const gap = unfit ?? (blocker && whyBlocked(guest, blocker));
  const lacking = guest.disks.flatMap(({ slot, dataset = "" }) =>
    blocker?.volumes.includes(dataset) ? slot : [],
  );
  const common = { level: "advice", members: [home], guest: id } as const;
  const deletion = `delete them permanently: tailmox restore ${id} scheduled --delete`;
  const problems: Problem[] = [];
  if (isWanted && gap)
    problems.push({
      ...common,
      id: "restore-point-unfit",
      what: `${title} gets no restore points${unfit ? "" : ` of ${lacking.join(", ")}`}`,
      why: `Its ${gap.why}.`,
      fix: `${gap.instead}. The Proxmox tag ${NO_POINTS_TAG} hides this finding`,
    });
  // For a guest without a job, give-way.pl clears the way. It runs only in a cluster.
  if (blocker && (blocker.hasJob || !isClustered) && isInTheWay(guest))
    problems.push({
      ...common,
      id: "restore-point-rollback",
      what: `restore points keep Proxmox from rolling ${title} back to ${blocker.snapshot}`,
      why: "They were taken while the guest was replicated, and Proxmox clears them away only for a replicated guest.",
      fix: `go back with tailmox restore ${id} ${blocker.snapshot}, replicate the guest again, or ${deletion}`,
    });
  const areOld = points.length > 0 && points.every(({ timeMs }) => clock.now() - timeMs > FORGOTTEN_MS);
  if (areOld && (!isWanted || unfit))
    problems.push({
      ...common,
      id: "restore-point-old",
      what: `${title} still has ${counted(points.length, "old restore point")}`,
      why: "It gets no new points, so nothing replaces these, and they take more space as its data changes.",
      fix: `if you no longer need them, ${deletion}`,
    });
  return problems;
}

function isInTheWay({ onDisks, blocker }: PointGuest): boolean {
  return (blocker?.volumes ?? []).some((volume) => {
    const own = onDisks.filter((one) => one.volume === volume);
    const at = own.findIndex(({ name }) => name === blocker?.snapshot);
    return at >= 0 && own.slice(at).some(pointOf);
  });
}
