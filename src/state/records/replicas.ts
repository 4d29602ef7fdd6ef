import { z } from "zod";
import { line } from "../../host/json.ts";
import type { StateFile } from "../../host/state-file.ts";
import { nodeName } from "../../pve/membership.ts";
import { timeWindow } from "./initial-syncs.ts";

const REPLICAS_FILE = "/etc/pve/tailmox-replicas.json";

/** The ID of the finding about a disk that a replica has begun to lack. It reports an event, so it is never resolved. */
export const REPLICA_CHANGED = "replica-changed";

const jobJson = z.object({
  id: line,
  /** The job's two nodes, in no particular order, because it reverses when the guest moves. */
  nodes: z.array(line),
  schedule: line,
  /** It may be below Proxmox's minimum, because it also applies to an initial sync. */
  limitMbit: z.number().positive().optional(),
  /** The hours to which its initial sync was restricted. */
  window: timeWindow.optional(),
  /** It is a job on LVM-thin, so the owner has agreed to snapshots there. */
  isThin: z.boolean().optional(),
  /** The owner has disabled it. */
  isDisabled: z.boolean().optional(),
});
export type KnownJob = z.output<typeof jobJson>;

const lostJson = jobJson.omit({ id: true, nodes: true }).extend({
  target: line,
  /**
   * - "node": it ended because a node left the cluster or was removed.
   * - "deleted": somebody deleted it with Proxmox's tools.
   * - "accepted": the owner has confirmed that it is no longer wanted.
   */
  cause: z.enum(["node", "deleted", "accepted"]),
  /** The target's site and the other nodes at that time, by which a replacement with a new name is recognised. */
  site: line.optional(),
  others: z.array(line).optional(),
  /** The guest had the job despite its tag, so the tag does not accept the loss. */
  wasTagged: z.boolean().optional(),
});
export type LostJob = z.output<typeof lostJson>;

const recordJson = z.object({
  guest: z.string().regex(/^\d{1,9}$/),
  /** They tell the guest from a later one with its VMID (src/pve/guests/identity.ts). */
  marks: z.array(z.array(z.string())),
  jobs: z.array(jobJson),
  lost: z.array(lostJson),
  /** The guest has left with its node. Its record is kept, because that host may join again. */
  hasLeft: z.boolean().optional(),
  /**
   * The volumes that the owner knows its replicas to lack. One with `foundMs` was in no plan, and has been reported since
   * that time. It is absent until the guest's first job has been seen.
   */
  lacks: z.array(z.object({ id: z.string(), foundMs: z.number().optional() })).optional(),
  /** Automatic replication has found no node for it, so it gets a backup at another site instead. */
  isRefused: z.boolean().optional(),
  /** What a queued automatic sync will take on its target, so that other nodes do not plan with the same space. */
  claim: z
    .object({ target: nodeName, volumes: z.array(z.object({ dataset: line, bytes: z.number() })) })
    .optional(),
});
export type ReplicaRecord = z.output<typeof recordJson>;

const replicasJson = z.object({ replicas: z.array(recordJson) });

export const REPLICAS_STATE: StateFile<z.output<typeof replicasJson>> = {
  path: REPLICAS_FILE,
  schema: replicasJson,
  // A power failure may leave it empty while it is being created.
  mayBeEmpty: true,
  records: "the replication jobs that each guest has and had",
  fix:
    `run mv ${REPLICAS_FILE} /root/. No job or replica is deleted, but tailmox forgets the jobs that were removed: ` +
    "it no longer reports or restores them, and automatic replication treats their guests as new",
};
