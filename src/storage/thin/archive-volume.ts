/**
 * A default host has a root file system of at most 96 GB, and the rest of its disk in a thin pool, which holds no files.
 * If the archives need more, they get a volume in that pool, which is mounted on their directory.
 */

import { UserError } from "../../errors.ts";
import type { Host, Reader } from "../../host/host.ts";
import { runOrThrow } from "../../host/run.ts";
import type { Step } from "../../host/step.ts";
import { isThere } from "../../pve/backups.ts";
import { roomFor } from "../../space/decide.ts";
import { COPIES_PATH } from "../../state/records/backup-copies.ts";
import { findLv, type Lv, listThin, lvPath, type ThinPool } from "../../storage-tools/lvm/list.ts";
import { createLv } from "../../storage-tools/lvm/lvm.ts";
import { asPool } from "./holdings.ts";
import script from "./mount-archives.sh" with { type: "text" };
import { readThin } from "./pools.ts";

/** The name of the volume, and the tag that tells it from one of the owner. */
const NAME = "tailmox-backups";

export function isArchiveVolume({ name, tags }: Lv): boolean {
  return name === NAME && tags.includes(NAME);
}

interface ArchiveVolume {
  /** How much its pool takes. */
  readonly roomBytes: number;
  /** An earlier run has created it, but has not come to its end, or it was not mounted at boot. */
  readonly isUnfinished: boolean;
  readonly step: Step;
}

/** Whether the archives have been moved to the volume, and the directory under it shows. */
export async function lacksArchiveVolume(node: Reader): Promise<boolean> {
  return (await node.list(COPIES_PATH)).includes("not-mounted");
}

/** Returns undefined if the volume or a disk of the owner is mounted on the directory, or if there is no pool for one. */
export async function planArchiveVolume(
  node: Host,
  isMountPoint: boolean,
): Promise<ArchiveVolume | undefined> {
  const { pools, volumes } = await readThin(node);
  const lv = [...volumes.values()].find(({ name }) => name === NAME);
  if (lv && !lv.tags.includes(NAME)) return undefined;
  if (isMountPoint && !(lv && (await isThere(node, `${COPIES_PATH}.old`)))) return undefined;
  const roomIn = (pool: ThinPool) => roomFor(asPool(pool), "backup");
  const [pool] = [...pools.values()]
    .filter(({ vg, name, health }) => health === "ok" && (!lv || (lv.vg === vg && lv.pool === name)))
    .sort((a, b) => roomIn(b) - roomIn(a));
  return pool && { roomBytes: roomIn(pool), isUnfinished: lv !== undefined, step: stepFor(node, pool) };
}

function stepFor(node: Host, pool: ThinPool): Step {
  const lv = { vg: pool.vg, name: NAME };
  const title = `keep the archives of ${node.name} in the thin volume ${lvPath(lv)}, and add that to its /etc/fstab`;
  const failure = (_: string, likely: string) =>
    new UserError("E_COPY_STORAGE", `${lvPath(lv)} could not be mounted on ${node.name}`, {
      likely,
      fix: "run tailmox setup again",
    });
  return {
    name: `archives on ${node.name}`,
    title,
    plainTitle: title,
    why: "Its root file system may be too small for them. The volume takes only as much of the pool as it holds.",
    usually: "usually 10 s, and 1 min for each 5 GB of archives",
    async do() {
      if (!findLv((await listThin(node)).lvs, lv))
        await createLv(node, pool, { name: NAME, tags: [NAME], as: "host", sizeBytes: pool.sizeBytes });
      const zeroing = pool.isZeroing ? "zeroing" : "not-zeroing";
      const argv = ["sh", "-c", script, "tailmox", `/dev/${lvPath(lv)}`, COPIES_PATH, zeroing] as const;
      await node.change({ what: title, undo: "see tailmox help backups" }, (writer) =>
        runOrThrow(writer, argv, failure, { timeoutMs: 6 * 3_600_000 }),
      );
      return `mounted on ${COPIES_PATH}`;
    },
  };
}
