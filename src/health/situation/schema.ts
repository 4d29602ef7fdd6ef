/**
 * The answer with which `status`, the dashboard and an alert begin: the cause, the affected guests, and the next command.
 * It is part of `status --json` and of the monitor's view. Times are seconds since 1970, and null means unknown.
 */

import { z } from "zod";
import { line } from "../../host/json.ts";

/** A guest, and where it is now. */
export const locatedGuest = z.object({
  /** The VMID. */
  guest: z.string().regex(/^\d{1,9}$/),
  name: line.nullable(),
  /** The node that owns the guest. */
  node: line,
  running: z.boolean().nullable(),
  /** The node to which a failback would return it. It is null if the guest has not been failed over. */
  failedOverFrom: line.nullable(),
  /** The settings that its failover has left out, such as "mp0". It is absent if there are none. */
  lacks: z.array(line).optional(),
});
export type LocatedGuest = z.infer<typeof locatedGuest>;

const affectedGuest = locatedGuest.extend({
  /**
   * The guest's node is unreachable in all states but "failed-over". The advised failover starts a guest that is
   * "startable", and one that is "skipped" only if it is named.
   */
  state: z.enum(["startable", "skipped", "ha", "blocked", "unprotected", "unknown", "failed-over"]),
  /** The node on which it can start. */
  target: line.nullable(),
  /** The time of the replica or backup from which it would start, or has started. */
  recoveryPoint: z.number().nullable(),
  /** The state for people, such as "can start on pve3". */
  text: line,
  /** The recovery point for people, such as "4 min before the outage". It is "" if there is none. */
  data: line,
  /** A reason or a limitation, or "". */
  remark: line,
});
export type AffectedGuest = z.infer<typeof affectedGuest>;

export const situationSchema = z.object({
  /**
   * - "normal": corosync misses no node, and no guest waits for a failback
   * - "away": the only missing nodes are offline on purpose
   * - "outage": a node is unreachable
   * - "failed-over": it still is, and a failover has started all guests that it can
   * - "returned": the node is back, and its guests are not
   * - "cut-off": this node has lost the others, and the fault is probably on its side
   * - "disconnected": a node is running, but corosync does not see it
   */
  phase: z.enum(["normal", "away", "outage", "failed-over", "returned", "cut-off", "disconnected"]),
  /** The cause, in one or two sentences. In the phase "normal" it counts the running guests, and may be "". */
  headline: line,
  /** Further sentences about what that means. */
  notes: z.array(line),
  /** The nodes that the headline is about. */
  nodes: z.array(line),
  /** When the outage began. */
  since: z.number().nullable(),
  guests: z.array(affectedGuest),
  /** What to do. `text` leads up to `command`, which runs on the node that reports this. */
  next: z.object({ text: line, command: line.nullable() }).nullable(),
});
export type Situation = z.infer<typeof situationSchema>;
