/** What may begin during what. A part of docs/dev/mechanisms.md and a test for each pair are generated from this table. */

import { type ErrorCode, UserError } from "../errors.ts";
import { type Activity, activitiesOf, explain, type Subject } from "./activity.ts";

/** The columns of the table. The commands come first, and then the work of the services. */
export const OPERATIONS = [
  "failover",
  "migrate", // It includes the failback.
  "undo",
  "restore",
  "inspect", // Mounting or deleting saved data.
  "forget", // Giving up the settings from before a failover.
  "replicate",
  "stop", // Ending replication, and keeping the replica.
  "remove", // Ending it, and deleting the replica.
  "leave", // The node of the guest or of its replica leaves the cluster.
  "reboot", // The upgrade shuts a running guest down.
  "save", // Saving unreplicated data, and resuming replication.
  "sync", // A step of an initial sync.
  "auto", // Queueing an initial sync.
  "points", // Taking and pruning restore points.
  "test",
  "rewire", // Repairing the cards of the guest network.
] as const;
export type Operation = (typeof OPERATIONS)[number];

/** The operation that "takes over" inherits what the activity has paused, or breaks its lock. */
export type Verdict = "begins" | "takes over" | "waits" | "refused" | "not to that node";

const [_, OVER, WAIT, NO, NODE] = ["begins", "takes over", "waits", "refused", "not to that node"] as const;

type Row<Columns = typeof OPERATIONS> = { readonly [column in keyof Columns]: Verdict };

// biome-ignore format: The columns are aligned.
export const RULES: Readonly<Record<Activity["kind"], Row>> = {
  //                    failover migrate undo  restore inspect forget replicate stop remove leave reboot save  sync  auto  points test  rewire
  // What gets a guest running and reachable after an outage, or saves its data, must not depend on a damaged file.
  unknown:             [_,       NO,     NO,   NO,     NO,     NO,    NO,       NO,  NO,    NO,   NO,    _,    WAIT, WAIT, WAIT,  WAIT, _   ],
  // The point may be coming from a replica.
  "preparing restore": [OVER,    OVER,   OVER, OVER,   _,      _,     _,        _,   NO,    _,    _,     _,    _,    _,    WAIT,  _,    _   ],
  "preparing undo":    [OVER,    OVER,   OVER, NO,     _,      _,     _,        _,   NO,    _,    _,     _,    _,    _,    WAIT,  _,    _   ],
  // The disks may be from different times.
  exchanging:          [OVER,    NO,     NO,   NO,     NO,     NO,    NO,       NO,  NO,    NO,   NO,    WAIT, WAIT, WAIT, WAIT,  WAIT, WAIT],
  // After a migration, nothing would start the guest again or return it to HA.
  restarting:          [OVER,    NO,     NO,   NO,     _,      _,     _,        NO,  NO,    NO,   _,     _,    _,    _,    WAIT,  _,    _   ],
  finishing:           [OVER,    OVER,   OVER, NO,     _,      _,     _,        _,   NO,    _,    _,     _,    _,    _,    WAIT,  _,    _   ],
  "lending a point":   [_,       _,      _,    NO,     NO,     _,     _,        _,   NO,    NO,   _,     _,    _,    _,    WAIT,  _,    _   ],
  // Whatever is sent to the failed node would overwrite its unreplicated data.
  "failing over":      [OVER,    NODE,   NO,   NO,     _,      NO,    _,        _,   NODE,  _,    _,     _,    NODE, WAIT, _,     WAIT, _   ],
  "awaiting node":     [_,       NODE,   NO,   _,      _,      _,     _,        _,   NODE,  _,    _,     _,    NODE, WAIT, _,     WAIT, _   ],
  saving:              [_,       NO,     NO,   NO,     _,      _,     _,        _,   NODE,  _,    _,     _,    NODE, WAIT, _,     WAIT, _   ],
  comparing:           [_,       _,      _,    _,      _,      _,     _,        _,   _,     _,    _,     _,    _,    WAIT, _,     _,    _   ],
  migrating:           [OVER,    OVER,   OVER, _,      _,      _,     _,        _,   _,     _,    _,     _,    _,    WAIT, _,     _,    _   ],
  syncing:             [_,       _,      _,    NO,     _,      _,     _,        _,   _,     _,    _,     _,    _,    _,    _,     _,    _   ],
  upgrading:           [_,       _,      _,    _,      _,      _,     _,        _,   _,     _,    _,     _,    _,    WAIT, _,     WAIT, _   ],
  "moving in HA":      [_,       _,      NO,   NO,     _,      _,     _,        NO,  NO,    _,    _,     _,    _,    _,    _,     _,    WAIT],
  // A new snapshot or stream could make the task fail.
  "in a task":         [_,       _,      _,    _,      _,      _,     _,        _,   NO,    _,    _,     _,    WAIT, _,    _,     _,    _   ],
  // A hibernated VM keeps its lock for as long as it sleeps, and no task is at work on it.
  hibernated:          [_,       NO,     NO,   NO,     _,      _,     _,        _,   _,     _,    _,     _,    _,    _,    _,     _,    _   ],
  // A migration and a rollback delete snapshots of the replica, which the clone of a test prevents.
  rewriting:           [OVER,    NO,     NO,   NO,     _,      _,     _,        NO,  NO,    _,    NO,    _,    _,    WAIT, WAIT,  WAIT, WAIT],
  snapshotting:        [OVER,    NO,     NO,   NO,     _,      _,     _,        _,   _,     _,    NO,    _,    _,    WAIT, WAIT,  _,    WAIT],
  locked:              [OVER,    NO,     NO,   NO,     _,      _,     _,        _,   _,     _,    NO,    _,    _,    WAIT, WAIT,  _,    _   ],
  // The replica may be the only whole copy of a guest over which a backup is being restored.
  incomplete:          [NO,      NO,     NO,   NO,     _,      _,     _,        _,   NO,    _,    NO,    _,    WAIT, WAIT, WAIT,  WAIT, WAIT],
};

export function verdictFor(operation: Operation, kind: Activity["kind"]): Verdict {
  return RULES[kind][OPERATIONS.indexOf(operation)] ?? NO;
}

export function mayHinder(operation: Operation, kind: Activity["kind"]): boolean {
  return !["begins", "takes over"].includes(verdictFor(operation, kind));
}

export interface Hindrance {
  readonly activity: Activity;
  readonly why: string;
  readonly fix: string;
}

/** The first of these activities that keeps an operation from beginning. `target` is the node to which that sends data. */
export function hindranceTo(
  operation: Operation,
  guest: Subject,
  activities: readonly Activity[],
  target?: string,
): Hindrance | undefined {
  const activity = activities.find((one) =>
    verdictFor(operation, one.kind) === NODE
      ? "failover" in one && one.failover.fromNode === target
      : mayHinder(operation, one.kind),
  );
  return activity && { activity, ...explain(activity, guest) };
}

/** Throws the command's refusal if there is a hindrance. A file that cannot be read keeps its own error. */
export function refuseFor(hindrance: Hindrance | undefined, code: ErrorCode, what: string): void {
  if (!hindrance) return;
  const { activity, why: likely, fix } = hindrance;
  throw "error" in activity ? activity.error : new UserError(code, what, { likely, fix });
}

/** Whether a failover has to unlock the guest before it starts it. */
export function hasBreakableLock(guest: Subject): boolean {
  return activitiesOf({}, guest).some(({ kind }) => verdictFor("failover", kind) === OVER);
}
