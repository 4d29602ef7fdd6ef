/**
 * Decides what the service may do about a guest whose failover is unfinished. survey.ts reads the facts. A record keeps
 * its `start` until one of these has happened:
 *
 * - The guest runs, or the owner has stopped or deleted it.
 * - The failed node has returned before the guest was reassigned, and keeps it.
 * - `START_ATTEMPTS` have failed. The guest is then a finding, also after the record has been closed.
 *
 * These rules limit what happens unattended. The command does not ask them, because the owner has just confirmed its plan.
 */

import { dueStart, type Failover, willBeStarted } from "../state/records/failovers.ts";

const START_ATTEMPTS = 3;

export interface GuestFacts {
  readonly record: Failover;
  /** The node that has the guest's configuration, or undefined if the guest has been deleted. */
  readonly home: string | undefined;
  readonly failedNode: "away" | "back" | "removed";
  /** Whether the node answers to which the guest has been reassigned, or is going to be. */
  readonly isTargetReached: boolean;
  readonly liveRestore: "unfinished" | "done" | "broken" | undefined;
  /**
   * What has become of the guest on its new node since the failover was recorded. A task has "stopped" it, whereas it has
   * "exited" after a crash or a shutdown from inside.
   */
  readonly instance: "not started" | "running" | "stopped" | "exited";
  readonly hasSharedDisk: boolean;
  /** A node other than `home` on which the guest runs. */
  readonly alsoRunsOn: string | undefined;
  /** Whether all nodes that are online have said which guests they run. */
  readonly haveAllAnswered: boolean;
}

/** "runs", "stopped" and "stays" end the record's `start`, and "restored" ends the record of a live restore. */
export type Action =
  | { readonly kind: "start" | "runs" | "stopped" | "stays" | "restored" }
  | { readonly kind: "wait" | "give up"; readonly why: string };

/** Returns undefined if there is nothing to do. */
export function nextAction(facts: GuestFacts): Action | undefined {
  const { record, home, failedNode, liveRestore, instance } = facts;
  const start = dueStart(record);
  if (liveRestore === "done" && !start) return { kind: "restored" };
  // Beginning again would delete disks to which the VM has written.
  if (liveRestore === "broken") return giveUp("its live restore has failed or was interrupted");
  if (!start) return undefined;
  const isOnFailedNode = home === record.fromNode;
  if (home === undefined || (isOnFailedNode && failedNode !== "away")) return { kind: "stays" };
  const hasAttemptsLeft = (start.attempts ?? 0) < START_ATTEMPTS;
  if (instance === "running") {
    // A boot may have started the guest before the command had matched its configuration to its disks.
    const mayHaveStepsLeft = (start.lastTask ?? record.backup) !== undefined;
    return { kind: mayHaveStepsLeft && hasAttemptsLeft && willBeStarted(record) ? "start" : "runs" };
  }
  if (instance === "stopped") return { kind: "stopped" };
  if (!willBeStarted(record)) return undefined;
  if (instance === "exited") return giveUp("it was started, and has stopped again");
  if (!hasAttemptsLeft) return giveUp(start.error ?? "each attempt was interrupted");
  if (isOnFailedNode && !start.confirmed) return giveUp("the failover has to be confirmed again");
  if (!facts.isTargetReached)
    return { kind: "wait", why: `${isOnFailedNode ? start.confirmed?.on : home} cannot be reached` };
  return facts.hasSharedDisk ? actionOnSharedDisk(facts) : { kind: "start" };
}

/** A second instance would destroy the disk, and the service cannot know that a node that is away is still powered off. */
function actionOnSharedDisk({ record, failedNode, alsoRunsOn, haveAllAnswered }: GuestFacts): Action {
  const { fromNode } = record;
  const wait = (reason: string): Action => ({ kind: "wait", why: `it uses shared storage, and ${reason}` });
  if (failedNode === "removed") return giveUp(`it uses shared storage, and may still run on ${fromNode}`);
  if (failedNode === "away") return wait(`somebody has to confirm that ${fromNode} is still powered off`);
  if (alsoRunsOn !== undefined) return wait(`still runs on ${alsoRunsOn}`);
  return haveAllAnswered ? { kind: "start" } : wait("may run on a node that does not answer");
}

function giveUp(why: string): Action {
  return { kind: "give up", why };
}
