/** A guest's protection plan as the drivers use it. It is an error here if the plan gives the guest no replica. */

import { throwAll, UserError } from "../errors.ts";
import { snapshotNames } from "../pve/guests/config.ts";
import { type GuestSetup, readSetup } from "../pve/guests/guest.ts";
import { type ClusterConfig, ownerOf } from "../pve/nodes.ts";
import type { ReplicaId } from "../pve/replication/jobs.ts";
import { blockingDisks, planReplica, replicatedDisks } from "../replica-plan/plan.ts";
import type { PlanFacts, ReplicaPlan, UnreplicatedDisk } from "../replica-plan/types.ts";
import { fixOf, whyOf } from "../replica-plan/wording.ts";

export interface ReplicatedGuest {
  readonly id: string;
  /** Such as "guest 104 (photos)". */
  readonly title: string;
  readonly volumes: readonly ReplicatedVolume[];
  /** The names of the snapshots that Proxmox knows about. */
  readonly snapshots: readonly string[];
  readonly plan: ReplicaPlan;
}

export interface ReplicatedVolume {
  readonly storage: string;
  /** On LVM-thin, the target may use another storage. */
  readonly targetStorage?: string | undefined;
  /** The name is the same on every node, because all nodes share storage.cfg. */
  readonly dataset: string;
}

/** Throws E_COPY_STORAGE for each disk that blocks the replica. */
export function replicatedGuest(setup: GuestSetup, facts: PlanFacts, target: string): ReplicatedGuest {
  const { id, title } = setup;
  const plan = planReplica(setup, facts, target);
  const volumes = replicatedDisks(plan).map(({ storage, targetStorage, dataset }) => ({
    storage,
    targetStorage,
    dataset,
  }));
  // The owner may ask for a replica that lacks only the system disk (`assertHasSystemDisk`).
  const blocking = blockingDisks(plan).filter(({ fate }) => fate === "blocks" || volumes.length === 0);
  throwAll(blocking.map((disk) => refusalOf(plan, disk)));
  if (volumes.length === 0) {
    throw new UserError("E_COPY_STORAGE", `${title} has no disk that can be replicated`, {
      likely: NEEDS,
      fix: "give it a disk on ZFS or LVM-thin",
    });
  }
  // The snapshot "vzdump" exists only during a backup, and "__base__" is that of a template.
  const snapshots = snapshotNames(setup).filter((name) => name !== "vzdump");
  return { id, title, volumes, snapshots: [...snapshots, "__base__"], plan };
}

const NEEDS = "replication needs the same ZFS storage on both nodes, or LVM-thin on each of them";

function refusalOf(plan: ReplicaPlan, disk: UnreplicatedDisk): UserError {
  const isUnskippable = plan.kind === "zfs" && disk.use !== "system";
  return new UserError("E_COPY_STORAGE", `in ${plan.guest.title}, ${whyOf(plan, disk)}`, {
    likely: isUnskippable
      ? "Proxmox's replication would fail on that volume, and cannot leave it out"
      : NEEDS,
    fix: fixOf(plan, disk),
  });
}

export function noStorage(node: string, storage: string, pool: string): UserError {
  return new UserError("E_COPY_STORAGE", `${node} does not have the ZFS storage "${storage}" (${pool})`, {
    likely: "the node was installed with LVM, or the pool is not imported",
    fix:
      `if ${node} has that pool, import it, or create the dataset: zfs create -p ${pool}. Otherwise remove ${node} from the ` +
      "storage's nodes (Datacenter > Storage), and run the same command again, which then names the shortest way",
  });
}

/** Throws E_COPY_GUEST or E_COPY_STORAGE if the guest cannot be replicated to that target. */
export async function readReplicatedGuest(
  config: ClusterConfig,
  { guest, target }: ReplicaId,
): Promise<ReplicatedGuest> {
  if (ownerOf(config, guest) === target) {
    throw new UserError("E_COPY_GUEST", `guest ${guest} is already on ${target}`, {
      likely: "NODE must be the node for the replica, not the node that has the guest",
      fix: "name another node",
    });
  }
  return replicatedGuest(await readSetup(config, guest), config, target);
}

/** Throws E_COPY_STORAGE if the replica would have only data disks, or only the tiny disk of the firmware. */
export function assertHasSystemDisk({ title, plan }: ReplicatedGuest): void {
  const [system] = blockingDisks(plan);
  if (!system) return;
  throw new UserError(
    "E_COPY_STORAGE",
    `${title} could not start from its replica, because its system disk ${system.volume.slot} is not replicated`,
    {
      likely: whyOf(plan, system),
      fix: `${fixOf(plan, system)}. To replicate only the other disks, add --accept-risk no-system-disk`,
    },
  );
}
