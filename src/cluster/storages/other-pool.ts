/** Decides which new replicas on LVM-thin go to another pool of their node. A plan and the sync both ask here. */

import type { Section } from "../../pve/files/section-file.ts";

interface NewReplica {
  /** The storage that it gets if there is room. */
  readonly usual: Section;
  readonly bytes: number;
}

/** What a pool takes before it is reported as filling, or before it is refused. It is undefined if that is unknown. */
type FreeIn = (storage: Section, purpose: "move" | "replica") => number | undefined;

/** Returns the storages of those that leave their usual one. One that fits nowhere stays, and is refused there. */
export function otherPoolsFor<Disk extends NewReplica>(
  disks: readonly Disk[],
  candidates: readonly Section[],
  freeIn: FreeIn,
): Map<Disk, Section> {
  const [planned, chosen] = [new Map<string, number>(), new Map<Disk, Section>()];
  for (const disk of disks.toSorted((one, other) => other.bytes - one.bytes)) {
    const { usual, bytes } = disk;
    // A pool that is missing may come back with a replica.
    if (freeIn(usual, "replica") === undefined) continue;
    const [storage = usual] = (["move", "replica"] as const).flatMap((purpose) => {
      const room = (one: Section) => (freeIn(one, purpose) ?? 0) - (planned.get(one.id) ?? 0);
      const roomiest = candidates.toSorted((one, other) => room(other) - room(one));
      return [usual, ...roomiest].filter((one) => room(one) > bytes);
    });
    planned.set(storage.id, (planned.get(storage.id) ?? 0) + bytes);
    if (storage.id !== usual.id) chosen.set(disk, storage);
  }
  return chosen;
}
