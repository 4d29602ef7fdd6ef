/** A node reports its logical volumes under LVM's names. Which guest's replica each one is follows from storage.cfg. */

import type { Section } from "../../pve/files/section-file.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import { guestOfDisk, isThin } from "../../storage/volume-names.ts";
import { type ThinNode, thinNodeOf } from "../disks/thin/pools.ts";
import { type ThinVolume, volumesIn } from "../disks/thin/volumes.ts";
import type { NodeFacts } from "./node-facts.ts";

interface ThinFacts extends Pick<ThinNode, "pools"> {
  readonly volumes: ReadonlyMap<string, ThinVolume>;
  /** The disks of each guest's newest complete sync. */
  readonly replicas: ReadonlyMap<string, ThinVolume>;
}

/** Returns undefined if LVM could not be read. */
export function thinFactsOf(storages: readonly Section[], { name, thin }: NodeFacts): ThinFacts | undefined {
  if (!thin) return undefined;
  const last = remembered.get(thin);
  if (last?.storages === storages) return last.facts;
  const node = thinNodeOf(name, storages, thin);
  const volumes = volumesIn(node);
  const replicas = [...volumes].filter(([volume, { syncedMs }]) => guestOfDisk(volume) && syncedMs > 0);
  const facts = { pools: node.pools, volumes, replicas: new Map(replicas) };
  remembered.set(thin, { storages, facts });
  return facts;
}

/** Each disk of each guest asks again. */
const remembered = new WeakMap<object, { storages: readonly Section[]; facts: ThinFacts }>();

/** Whether the node has listed the kind of storage that would have the guest's replica. */
export function hasListedReplicas(node: NodeFacts, { pools }: GuestSetup): boolean {
  return (pools.some(isThin) ? node.thin : node.datasets) !== undefined;
}
