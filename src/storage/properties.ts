/**
 * What each driver's kind of storage can do. Code outside the drivers asks for one of these, and not for the kind, so that
 * it says why the kinds differ. test/static/storage-kinds.test.ts keeps new tests for the kind out.
 */

import { MIN_LIMIT_MBIT } from "../pve/replication/job-rate.ts";
import type { JobKind } from "../pve/replication/jobs.ts";
import { isThin } from "../storage-tools/volume-names.ts";

interface DriverProperties {
  /** Proxmox's scheduler runs the jobs, and `pvesr` manages them. Otherwise tailmox-thin.service runs them. */
  readonly hasProxmoxJobs: boolean;
  /** The lowest rate that a job can have, in Mbit/s. */
  readonly leastJobMbit: number;
  /** A replica is the guest's disk itself. Otherwise a failover first makes the disks from a version. */
  readonly isReplicaStartable: boolean;
  /** HA can start a guest from its replica. */
  readonly canHaStartReplica: boolean;
  /** The snapshots that the owner takes with Proxmox reach the replica. */
  readonly replicatesOwnSnapshots: boolean;
  /** Snapshots depend on nothing. They then block no rollback, and stay when the guest goes back. */
  readonly hasIndependentSnapshots: boolean;
  /** A restore can fetch a saved disk from another node, although it shares nothing with the guest's disks. */
  readonly fetchesWholeDisks: boolean;
  /** Each snapshot takes an entry in a list of a fixed size, so there is a limit to their number. */
  readonly hasLimitedList: boolean;
}

const PROPERTIES: Readonly<Record<JobKind, DriverProperties>> = {
  zfs: {
    hasProxmoxJobs: true,
    leastJobMbit: MIN_LIMIT_MBIT,
    isReplicaStartable: true,
    canHaStartReplica: true,
    replicatesOwnSnapshots: true,
    hasIndependentSnapshots: false,
    fetchesWholeDisks: false,
    hasLimitedList: false,
  },
  thin: {
    hasProxmoxJobs: false,
    leastJobMbit: 0,
    isReplicaStartable: false,
    canHaStartReplica: false,
    replicatesOwnSnapshots: false,
    hasIndependentSnapshots: true,
    fetchesWholeDisks: true,
    hasLimitedList: true,
  },
};

/** Those of a kind of job. */
export function propertiesOf(kind: JobKind): DriverProperties {
  return PROPERTIES[kind];
}

/** Those of the driver that disks.ts chooses for these volumes or pools, such as a guest's `pools`. */
export function propertiesOn(names: readonly string[]): DriverProperties {
  return PROPERTIES[names.some(isThin) ? "thin" : "zfs"];
}
