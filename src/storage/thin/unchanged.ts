/**
 * A guest that has written nothing needs no snapshot. That spares it the freeze, and both pools one of their limited
 * number of snapshots (src/storage-tools/lvm/counters.ts).
 */

import { clock } from "../../host/clock.ts";
import { mayBeLeftStill } from "../../pve/guests/quiesce.ts";
import { tagLv } from "../../storage-tools/lvm/lvm.ts";
import { wasWritten } from "../../storage-tools/lvm/transfer.ts";
import { isDamaged } from "./basis.ts";
import type { Pair } from "./pair.ts";
import { lvOf, type StoredVersion } from "./store.ts";
import { configHash } from "./take.ts";

interface Question {
  readonly volumes: readonly string[];
  readonly job: string | undefined;
  /** Only a snapshot makes a running guest write out its caches, which a command that waits for the sync relies on. */
  readonly mayBeRunning: boolean;
}

/** If the guest's disks and configuration still equal its replica, this gives the replica the present time, and returns it. */
export async function confirmUnchanged(
  { guest, source, target }: Pair,
  { volumes, job, mayBeRunning }: Question,
): Promise<StoredVersion | undefined> {
  const { replica } = target;
  const own = source.versions.find(({ id }) => id === replica?.id);
  if (!replica || !own || isDamaged(replica) || own.config !== configHash(guest)) return undefined;
  if (own.takenOn !== guest.home || own.job !== job) return undefined;
  const timeMs = Math.floor(clock.now());
  const disks = own.disks.flatMap(({ volume, lv }) => {
    const live = volumes.includes(volume) ? source.store.volumes.get(volume) : undefined;
    return live && lv.origin === live.name && lv.sizeBytes === live.sizeBytes ? { live, lv } : [];
  });
  if (disks.length !== volumes.length) return undefined;
  // A guest that we have left frozen writes nothing either, and taking a version thaws it.
  const isRunning = disks.some(({ live }) => live.isOpen);
  if (isRunning && (!mayBeRunning || (await mayBeLeftStill(source.node, guest.id)))) return undefined;
  // `wasWritten` fails if Proxmox removes the disk meanwhile. The disk then counts as changed, and `takeVersion` finds
  // the guest busy with that task.
  for (const { live, lv } of disks.toSorted((a, b) => b.live.sizeBytes - a.live.sizeBytes))
    if (await wasWritten(source.node, live, lvOf(lv)).catch(() => true)) return undefined;
  for (const [{ node }, version] of [
    [source, own],
    [target, replica],
  ] as const)
    for (const { lv } of version.disks.slice(0, 1))
      await tagLv(node, lvOf(lv), {
        remove: lv.tags.filter((tag) => tag.startsWith(TIME)),
        add: [TIME + timeMs],
      });
  return { ...own, timeMs };
}

const TIME = "tmx.timeMs=";
