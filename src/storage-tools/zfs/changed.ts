import { clock } from "../../host/clock.ts";
import { ZFS_MS } from "../command.ts";
import { snapshotsAfter, writtenSince } from "./compare.ts";
import type { Dataset, Snapshot } from "./datasets.ts";
import type { Zfs } from "./zfs.ts";

/** A snapshot that has this much is not worth a closer look. A smaller one may have changed data too. */
const SMALL_BYTES = 65_536;

/** The stream's first and last record, with nothing in between. */
const EMPTY_STREAM_BYTES = 624;

/**
 * Whether a volume has anything that its snapshot `base` lacks. `written` alone does not tell, because ZFS rewrites a
 * dataset's header after a power failure or a rollback (docs/dev/facts/zfs.md#writes-that-change-nothing). Only empty streams
 * prove that there is no more, so whatever is in no snapshot yet counts as a change. Throws if a stream fails.
 */
export async function hasChangedData(
  zfs: Pick<Zfs, "send">,
  volume: Dataset,
  base: Snapshot | undefined,
): Promise<boolean> {
  if (writtenSince(volume, base) === 0) return false;
  const own = volume.snapshots.find(({ guid }) => guid === base?.guid);
  const later = snapshotsAfter(volume, base).filter(({ written }) => written !== 0);
  if (!own || volume.written !== 0 || later.some(({ written }) => written >= SMALL_BYTES)) return true;
  for (const { name } of later)
    if (!(await isEmptyStream(zfs, `${volume.name}@${own.name}`, `${volume.name}@${name}`))) return true;
  return false;
}

async function isEmptyStream(zfs: Pick<Zfs, "send">, from: string, to: string): Promise<boolean> {
  const controller = new AbortController();
  const cancelTimeout = clock.after(ZFS_MS, () => controller.abort());
  try {
    let bytes = 0;
    for await (const chunk of zfs.send({ args: ["-c", "-i", from, to] }, controller.signal))
      bytes += chunk.length;
    return bytes === EMPTY_STREAM_BYTES;
  } finally {
    cancelTimeout();
  }
}
