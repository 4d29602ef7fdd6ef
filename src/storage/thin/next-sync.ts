/** Measures for a plan what the next syncs to a node will take there. It reads each pool's metadata once for all guests. */

import type { PveNode } from "../../pve/nodes.ts";
import { freedBy } from "../../storage-tools/lvm/freed.ts";
import type { Lv } from "../../storage-tools/lvm/list.ts";
import { disksIn, isDamaged } from "./basis.ts";
import { isAmong } from "./layout.ts";
import { type Side, sideOf } from "./pair.ts";
import type { ThinNode } from "./pools.ts";
import { lvOf, readStore, type StoredVersion } from "./store.ts";

export interface NextSync {
  /** It is undefined if the nodes share no version, because only comparing all data would tell. */
  readonly bytes: number | undefined;
  /** What deleting the old replica frees afterwards, with its guest's points still there, and once they have given way. */
  readonly freed: { readonly least: number; readonly most: number };
}

/** By volume. It has only those of which the target has a replica. */
export async function measureNextSyncs(
  from: PveNode,
  to: PveNode,
  guests: readonly string[],
): Promise<Map<string, NextSync>> {
  const [here, there] = await Promise.all([readStore(from), readStore(to)]);
  const [sent, kept] = [meter(from), meter(to)];
  const disks = guests.flatMap((guest) => {
    const [source, target] = [sideOf(from, here, guest), sideOf(to, there, guest)];
    return (target.replica?.disks ?? []).flatMap(({ volume, lv }) => {
      const live = here.volumes.get(volume);
      if (!live) return [];
      const family = familyOf(here, guest);
      // What only the others have is freed in both cases, so the difference is what the disk has and the base lacks.
      const unsent = copiesOf(basesOf(source, target), volume).map((base) => {
        const others = family.filter(({ uuid }) => uuid !== base.uuid && uuid !== live.uuid);
        return sent.ask(live, others);
      });
      const points = target.versions.filter(({ kind }) => kind === "point");
      const [least, most] = [kept.ask(lvOf(lv), []), kept.ask(lvOf(lv), copiesOf(points, volume))];
      // The next sync continues an unfinished copy, or deletes it.
      const arrived = disksIn(there).flatMap((one) =>
        one.isPartial && one.volume === volume ? kept.ask(lvOf(one.lv), []) : [],
      );
      return { volume, unsent, arrived, least, most };
    });
  });
  await Promise.all([sent.read(), kept.read()]);
  return new Map(
    disks.map(({ volume, unsent, arrived, least, most }) => {
      const left =
        Math.min(...unsent.map((one) => one.bytes)) - arrived.reduce((sum, one) => sum + one.bytes, 0);
      const bytes = unsent.length > 0 ? Math.max(0, left) : undefined;
      return [volume, { bytes, freed: { least: least.bytes, most: most.bytes } }];
    }),
  );
}

/** The volumes that can share data with a guest's disks. */
export function familyOf({ volumes }: ThinNode, guest: string): Lv[] {
  return [...volumes.values()].filter(({ name }) => name.includes(`-${guest}-`));
}

function basesOf(source: Side, target: Side): StoredVersion[] {
  const intact = target.versions.filter((one) => !isDamaged(one));
  return source.versions.filter((one) => !isDamaged(one) && isAmong(intact, one));
}

function copiesOf(versions: readonly StoredVersion[], volume: string): Lv[] {
  return versions.flatMap(({ disks }) => disks.flatMap((one) => (one.volume === volume ? lvOf(one.lv) : [])));
}

/** Collects questions of how much deleting a volume frees once others are gone. `read` fills in the answers. */
export function meter(node: PveNode) {
  const questions: { readonly lv: Lv; readonly gone: readonly Lv[]; bytes: number }[] = [];
  return {
    ask(lv: Lv, gone: readonly Lv[]) {
      const question = { lv, gone, bytes: 0 };
      questions.push(question);
      return question;
    },
    async read() {
      for (const own of Map.groupBy(questions, ({ lv }) => `${lv.vg}/${lv.pool}`).values()) {
        const { vg = "", pool: name = "" } = own[0]?.lv ?? {};
        const sets = own.flatMap(({ lv, gone }) => [[...gone, lv], gone]);
        const freed = await freedBy(node, { vg, name }, sets);
        for (const [index, one] of own.entries())
          one.bytes = Math.max(0, (freed[2 * index] ?? 0) - (freed[2 * index + 1] ?? 0));
      }
    },
  };
}
