/** Chooses what a transfer builds on. Any choice gives a correct copy, and a good one gives a small transfer. */

import { unix } from "../../../host/unix-text.ts";
import type { Lv } from "../../../storage/thin/list.ts";
import { isSaved, parseVolume, vmidIn } from "../../../storage/volume-names.ts";
import { DAMAGED_TAG, identityOf, unfinishedIn, versionsIn } from "./layout.ts";
import { lvOf, type Store, type StoredDisk, type StoredLv, type StoredVersion } from "./store.ts";

export interface Basis {
  /** A disk that both nodes have. */
  readonly base?:
    | { readonly onSource: string; readonly onTarget: string; readonly identity: string }
    | undefined;
  /** A volume of the target whose checksums are compared instead. */
  readonly similar?: string | undefined;
  /** The unfinished initial sync of a version that the source no longer sends. */
  readonly abandoned?: Lv | undefined;
}

type Disk = StoredDisk & { readonly version: StoredVersion };

/** The disks of all versions, including unfinished ones. */
export function disksIn({ lvs }: Store): Disk[] {
  return [...versionsIn(lvs), ...unfinishedIn(lvs)].flatMap((version) =>
    version.disks.map((disk) => ({ ...disk, version })),
  );
}

export function basisFor(lv: StoredLv, here: Store, there: Store): Basis {
  const own = disksIn(here);
  const disk = own.find((one) => one.lv.name === lv.name);
  // One of Proxmox's snapshots resembles its disk.
  const whole = lv.name.replace(unix(/\/snap_([^_]+)_.+/), "/$1");
  const volume = disk?.volume ?? parseVolume(whole)?.original ?? lv.name;
  const { vg, pool } = there.placeOf(volume);
  const fits = (one: StoredLv) => one.vg === vg && one.pool === pool && one.sizeBytes <= lv.sizeBytes;
  const all = disksIn(there).filter((one) => fits(one.lv));
  const twinOf = ({ guid }: Disk) =>
    own.find((one) => one.guid === guid && !one.isPartial && !isDamaged(one.version) && one.lv.vg === lv.vg)
      ?.lv;
  // A migration may rename a volume, and the owner may attach it elsewhere.
  const likeness = (one: Disk) =>
    4 * Number(lv.origin !== undefined && twinOf(one)?.origin === lv.origin) +
    2 * Number(one.slot !== undefined && one.slot === disk?.slot) +
    Number(one.volume === volume);
  const distance = ({ version }: Disk) =>
    Math.abs(version.serial - (disk?.version.serial ?? Number.MAX_SAFE_INTEGER));
  const related = all
    .filter((one) => one.version.guest === vmidIn(volume) && likeness(one) > 0)
    .sort((a, b) => likeness(b) - likeness(a) || distance(a) - distance(b));
  const finished = related.filter(({ isPartial }) => !isPartial);
  const template = here.volumes.get(volume)?.origin;
  const candidates =
    finished.length > 0
      ? finished
      : all.filter((one) => !one.isPartial && here.lvNameOf(one.volume) === template);
  // The versions on one node share their blocks, and so their damage.
  const isSuspect = candidates.some(({ version }) => version.kind === "sync" && isDamaged(version));
  const shared = isSuspect ? undefined : candidates.find((one) => !isDamaged(one.version) && twinOf(one));
  const twin = shared && twinOf(shared);
  if (shared && twin)
    return {
      base: {
        onSource: lvOf(twin).name,
        onTarget: lvOf(shared.lv).name,
        identity: identityOf(shared),
      },
    };
  const similar =
    candidates[0]?.lv ??
    there.lvs.findLast((one) => fits(one) && isSaved(one.name) && parseVolume(one.name)?.original === volume);
  const abandoned = related.find(
    (one) => one.isPartial && one.volume === volume && one.version.kind === disk?.version.kind,
  );
  return { similar: similar && lvOf(similar).name, abandoned: abandoned && lvOf(abandoned.lv) };
}

export function isDamaged({ disks }: StoredVersion): boolean {
  return disks.some(({ lv }) => lv.tags.includes(DAMAGED_TAG));
}
