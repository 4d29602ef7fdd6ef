/** The unit records what it could not do, and the part turns that into findings and alerts. */

import { clock } from "../../../host/clock.ts";
import type { Cluster } from "../../../pve/cluster.ts";
import type { GuestSetup } from "../../../pve/guests/guest.ts";
import { NO_POINTS_TAG } from "../../../pve/guests/snapshots.ts";
import type { Problem } from "../../../pve/problem.ts";
import type { Retention } from "../../../pve/settings/retention.ts";
import {
  POINTS_STATE,
  POINTS_UNIT,
  type PointRuns,
  type Trouble,
} from "../../../pve/state/restore-points.ts";
import { whyNoPoints } from "./eligible.ts";
import { LENGTHS } from "./retention.ts";

export type Setback = Pick<Trouble, "cause" | "reason">;

export function editRuns(cluster: Cluster, edit: (runs: PointRuns) => PointRuns | undefined): Promise<void> {
  const { path } = POINTS_STATE;
  return cluster
    .state(POINTS_STATE)
    .update({ what: `write ${path}`, undo: `rm ${path}` }, (runs) =>
      edit(runs ?? { startedMs: 0, troubles: [] }),
    );
}

/** Without a setback, the task has succeeded. */
export function recordTrouble(cluster: Cluster, subject: string, task: Trouble["task"], setback?: Setback) {
  const triedMs = clock.now();
  return editRuns(cluster, (runs) => {
    const old = runs.troubles.find((one) => one.subject === subject && one.task === task);
    const others = runs.troubles.filter((one) => one !== old);
    if (!setback) return { ...runs, troubles: others };
    // An alert does not end because the next attempt has to wait.
    const isSame = old && (old.cause === setback.cause || setback.cause === "waiting");
    const { cause, reason } = isSame ? old : setback;
    const sinceMs = Math.min(old?.sinceMs ?? triedMs, triedMs);
    return { ...runs, troubles: [...others, { subject, task, cause, reason, sinceMs, triedMs }] };
  });
}

/** Each attempt freezes the guest and adds a failed task to Proxmox's list. */
const RETRY_MS = 30 * 60_000;

/** Whether a task has failed too recently to be tried again. A repair is always tried, because the guest may be locked. */
export function isResting(troubles: readonly Trouble[], subject: string, task: Trouble["task"]): boolean {
  return troubles.some(
    (one) =>
      one.subject === subject &&
      one.task === task &&
      one.cause === "failed" &&
      Math.abs(clock.now() - one.triedMs) < RETRY_MS,
  );
}

/** A snapshot usually takes seconds, and the unit itself waits for 10 minutes. */
const STUCK_MS = 30 * 60_000;

/** Returns undefined as long as waiting is normal. */
export function problemOf(
  node: string,
  trouble: Trouble,
  retention: Retention | undefined,
): Problem | undefined {
  const { subject, task, cause, reason, sinceMs } = trouble;
  const { ms, noun } = LENGTHS[retention?.period ?? "daily"];
  if (cause === "waiting" && clock.now() - sinceMs <= (task === "repair" ? STUCK_MS : ms)) return undefined;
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
  if (task === "start")
    return problem(
      "restore-point-start",
      `guest ${subject} has not started, because a snapshot had locked it at boot`,
    );
  if (task === "prune")
    return problem("restore-point-prune", `old restore points of guest ${subject} could not be deleted`);
  if (task === "expire")
    return problem("deleted-guest-expiry", `the disks of a deleted guest (${subject}) could not be deleted`, {
      level: "advice",
    });
  if (cause === "space")
    return problem("restore-point-space", `guest ${subject} gets no more restore points`, {
      why: `They have stopped, because ${reason}. tailmox does not delete old points to make room.`,
      fix:
        `free up space there. tailmox restore ${subject} --list shows what each point takes, ` +
        `and tailmox restore ${subject} POINT --delete deletes one permanently`,
    });
  return cause === "failed"
    ? problem("restore-point-failed", `the restore point of guest ${subject} could not be taken`)
    : problem("restore-point-late", `the restore point of guest ${subject} is more than one ${noun} late`);
}

export function unfitProblem(guest: GuestSetup): Problem | undefined {
  const unfit = whyNoPoints(guest);
  return (
    unfit && {
      id: "restore-point-unfit",
      level: "advice",
      members: [guest.home],
      guest: guest.id,
      what: `${guest.title} gets no restore points`,
      why: `Its ${unfit.why}.`,
      fix: `${unfit.instead}. The Proxmox tag ${NO_POINTS_TAG} hides this finding`,
    }
  );
}
