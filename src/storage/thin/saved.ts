/** Saved data on LVM-thin is a whole volume under a `savedName`. It stays on the node on which it was written. */

import { UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import { nameOf, type SavedDisk } from "../../state/records/failovers.ts";
import { type Lv, lvPath } from "../../storage-tools/lvm/list.ts";
import { renameLv, tagLv } from "../../storage-tools/lvm/lvm.ts";
import { describeHolders, showUsers } from "../../storage-tools/lvm/status.ts";
import { unsharedBytes } from "../../storage-tools/lvm/transfer.ts";
import { SAVED_PREFIX } from "../../storage-tools/volume-names.ts";
import type { SavedScope } from "../volume.ts";
import { fieldsOf } from "./layout.ts";
import type { ThinNode } from "./pools.ts";
import { SNAPSHOT_PREFIX, snapshotsOf } from "./volumes.ts";

/** The last state that saved data shares with the guest. Data without one is a whole disk. */
export interface Fork {
  readonly guid: string;
  readonly timeMs: number;
  /** The volume with that state on the same node. */
  readonly lv?: Lv;
}

export function savedOn(node: string, { volumes }: ThinNode, record: SavedScope): SavedDisk[] {
  return [...volumes]
    .filter(([, { name }]) => name.startsWith(`${SAVED_PREFIX}${nameOf(record)}-`))
    .map(([dataset, lv]) => {
      const { bytes = lv.mappedBytes ?? lv.sizeBytes, fork: origin } = fieldsOf(lv);
      return { node, dataset, bytes: Number(bytes), origin };
    });
}

/** Gives a volume the name of saved data, if it still has its own. Throws E_COPY_IN_THE_WAY if it is in use. */
export async function keepVolume(node: Host, thin: ThinNode, name: string, saved: string, fork?: Fork) {
  const lv = thin.volumes.get(name);
  if (!lv) return;
  await assertUnused(node, [lv]);
  // A pool that is too full for this must not keep the data from being saved.
  const bytes = await unsharedBytes(node, lv, fork?.lv).catch(() => lv.mappedBytes ?? lv.sizeBytes);
  await tagLv(node, lv, {
    remove: lv.tags.filter((tag) => /^tmx\.(?:bytes|fork|forkMs)=/.test(tag)),
    add: [`tmx.bytes=${bytes}`, ...(fork ? [`tmx.fork=${fork.guid}`, `tmx.forkMs=${fork.timeMs}`] : [])],
  });
  await renameLv(node, lv, thin.lvNameOf(saved));
}

/** Lets Proxmox's snapshots follow a volume. It would otherwise delete them with the next disk of that name. */
export async function keepSnapshots(node: Host, thin: ThinNode, name: string, saved: string): Promise<void> {
  for (const [snapshot, lv] of snapshotsOf(thin, name))
    await renameLv(node, lv, `${SNAPSHOT_PREFIX}${thin.lvNameOf(saved)}_${snapshot}`);
}

/** LVM would rename a volume under a guest that is writing to it. */
export async function assertUnused(node: Host, lvs: readonly Lv[]): Promise<void> {
  const open = lvs.find(({ isOpen }) => isOpen);
  if (!open) return;
  const { name } = node;
  throw new UserError(
    "E_COPY_IN_THE_WAY",
    `${lvPath(open)} on ${name} cannot be set aside while it is in use`,
    {
      likely: (await describeHolders(node, open)) || "it is mounted, or a guest or a backup has it open",
      fix: `on ${name}, see what uses it: ${showUsers(open)}`,
    },
  );
}
