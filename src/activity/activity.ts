/**
 * What is happening to a guest. read.ts collects the facts, rules.ts says what may begin meanwhile, and pauses.ts gives back
 * what an activity has paused. An activity lasts for as long as its record or lock, so it may well have been interrupted.
 *
 * Work on a guest first asks `findHindrance` or `refuseFor`, and a new kind of work needs a column in rules.ts.
 */

import { messageOf } from "../errors.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { kindOfLock, type LockKind } from "../pve/traits/locks.ts";
import { dueStart, type Failover, spaceAdvice } from "../state/records/failovers.ts";
import { type DataSwitch, undoCommand } from "../state/records/switches.ts";

export type Activity =
  | { readonly kind: "unknown"; readonly error: unknown }
  | { readonly kind: SwitchKind | "lending a point"; readonly change: DataSwitch }
  | { readonly kind: "failing over" | "awaiting node" | "saving"; readonly failover: Failover }
  | { readonly kind: LockKind; readonly lock: string }
  | { readonly kind: ListedKind };

type SwitchKind = "preparing restore" | "preparing undo" | "exchanging" | "restarting" | "finishing";
/** The activities of which nothing is known but the guests that they concern. */
export type ListedKind = "comparing" | "migrating" | "syncing" | "upgrading" | "moving in HA" | "in a task";

/** The facts of many guests. Whatever has not been read is absent. */
export interface ActivityFacts {
  /** Why facts that were needed could not be read. */
  readonly errors?: readonly unknown[];
  /** Only the open records. */
  readonly switches?: readonly DataSwitch[];
  readonly failovers?: readonly Failover[];
  readonly listed?: readonly { readonly kind: ListedKind; readonly guests: readonly string[] }[];
}

/** A guest that has been deleted has only its VMID. */
export type Subject = Pick<GuestSetup, "id"> & Partial<Pick<GuestSetup, "settings" | "tool" | "home">>;

/**
 * Returns nothing for an idle guest, and causes before their consequences. There can be several, because a failover awaits
 * its node for weeks, during which the guest may be restored or backed up.
 */
export function activitiesOf(facts: ActivityFacts, { id, settings }: Subject): Activity[] {
  const { errors = [], switches = [], failovers = [], listed = [] } = facts;
  // The guest from whose point another one is being made counts too.
  const own = switches.filter((one) => one.guest === id || (one.kind !== "undo" && one.of === id));
  const lock = settings?.get("lock");
  const isExchanging = own.some(({ guest, stage }) => guest === id && stage === "switching");
  const isOurLock = isExchanging && (lock === "rollback" || lock === "create");
  return [
    ...errors.map((error): Activity => ({ kind: "unknown", error })),
    ...own.map(
      (change): Activity => ({
        kind: change.guest === id ? kindOfSwitch(change) : "lending a point",
        change,
      }),
    ),
    ...failovers.filter(({ guest }) => guest === id).flatMap(activitiesOfFailover),
    ...listed.filter(({ guests }) => guests.includes(id)).map(({ kind }) => ({ kind })),
    // Nearly everything waits for a lock of a newer Proxmox, but it must not cost the guest its failover.
    ...(lock === undefined || isOurLock ? [] : [{ kind: kindOfLock(lock) ?? "rewriting", lock }]),
  ];
}

function kindOfSwitch(change: DataSwitch): SwitchKind {
  const { stage } = change;
  if (stage === "planned") return change.kind !== "undo" ? "preparing restore" : "preparing undo";
  if (stage === "switching") return "exchanging";
  return change.kind === "restore" && (change.mustStart || change.haState) ? "restarting" : "finishing";
}

function activitiesOfFailover(failover: Failover): Activity[] {
  const ofData: Activity = { kind: failover.stage === "away" ? "awaiting node" : "saving", failover };
  return dueStart(failover) ? [{ kind: "failing over", failover }, ofData] : [ofData];
}

/** `why` completes a sentence about the guest, such as "It waits, because ...". `fix` ends the activity. */
export function explain(activity: Activity, { id, tool, home }: Subject): { why: string; fix: string } {
  if ("error" in activity) return { why: messageOf(activity.error), fix: "tailmox doctor" };
  if ("change" in activity)
    return {
      why:
        activity.change.kind !== "undo"
          ? "a restore of it is unfinished"
          : "its failover has not been undone completely",
      fix: `unless that command is still running: ${undoCommand(activity.change)}`,
    };
  if ("lock" in activity)
    return {
      why: `it is locked (${activity.lock})`,
      fix:
        activity.kind === "hibernated"
          ? `resume it, on ${home}: qm start ${id}`
          : `wait for the task that holds the lock. If there is none, on ${home}: ${tool} unlock ${id}`,
    };
  if (!("failover" in activity)) return LISTED[activity.kind];
  const { fromNode } = activity.failover;
  if (activity.kind === "failing over")
    return {
      why: "its failover has not started it yet",
      fix: `unless that is still in progress: tailmox failover ${fromNode} ${id}`,
    };
  const wait = "wait until tailmox failover no longer lists them as waiting or saving";
  return {
    why: `its unreplicated changes on ${fromNode} have not been saved yet`,
    fix:
      activity.kind === "saving"
        ? (spaceAdvice(activity.failover) ?? wait)
        : `bring ${fromNode} back online, and ${wait}. If it is gone for good: tailmox remove ${fromNode}`,
  };
}

const LISTED = {
  comparing: { why: "its unreplicated changes have not been compared or saved yet", fix: "tailmox doctor" },
  migrating: { why: "its migration has not finished", fix: "tailmox doctor" },
  syncing: { why: "its initial sync is unfinished", fix: "wait until tailmox replicate shows its end" },
  upgrading: { why: "an upgrade has not finished", fix: "tailmox upgrade" },
  "moving in HA": { why: "HA is migrating it", fix: "wait until ha-manager status shows the end of that" },
  "in a task": { why: "a task of Proxmox is working on its disks", fix: "wait for that task" },
};
