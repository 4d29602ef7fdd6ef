/** Makes, mounts and removes the volumes that stand beside a guest's disks: clones and saved data. */

import { basename, dirname } from "node:path/posix";
import type { Cluster } from "../../cluster/cluster.ts";
import { UserError } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { unblockPoolsOf } from "../../storage-tools/lvm/health.ts";
import { type Lv, lvPath } from "../../storage-tools/lvm/list.ts";
import {
  clearMmp,
  createLv,
  removeLvs,
  renameLv,
  setLvActive,
  snapshotLvs,
  tagLv,
  unsealLv,
} from "../../storage-tools/lvm/lvm.ts";
import { thinFailure } from "../../storage-tools/lvm/programs.ts";
import { describeHolders, showUsers } from "../../storage-tools/lvm/status.ts";
import {
  guestOfDisk,
  isSaved,
  MOUNTED_PREFIX,
  parseVolume,
  shownName,
} from "../../storage-tools/volume-names.ts";
import { type Copy, type DiskSnapshot, type MountedVolume, refusal } from "../driver.ts";
import { describeUnmounted, folderOf, mountDisk, whyUnmountable } from "../mounts.ts";
import { findSnapshot } from "./inventory.ts";
import { CLONE_PREFIX, fieldsOf, versionName } from "./layout.ts";
import { readThin, type ThinNode } from "./pools.ts";
import UNMOUNT_VOLUME from "./unmount-volume.sh" with { type: "text" };
import { snapshotGuid, snapshotsOf } from "./volumes.ts";

export async function cloneVolume(
  node: PveNode,
  { volume, snapshot }: Copy,
  clone: string,
  isContainer = false,
): Promise<boolean> {
  const thin = await readThin(node);
  const made = thin.volumes.get(clone);
  const origin = made ?? (snapshot ? findSnapshot(thin, snapshot.guid) : thin.volumes.get(volume));
  if (!origin) return false;
  // A second guest's disk has the name that its configuration says, whatever a former guest with that VMID has had.
  const name = guestOfDisk(clone) ? basename(clone) : thin.lvNameOf(clone);
  if (!made) {
    await unblockPoolsOf(node, [origin]);
    const tags = guestOfDisk(clone) ? [CLONE_PREFIX + name] : [];
    await snapshotLvs(node, [{ origin, name, tags, as: isMounted(clone) ? "scratch" : "disk" }]);
  }
  if (!isContainer || made?.isOpen) return true;
  // The node has booted since an interrupted run made the clone.
  if (made && !made.isActive) await setLvActive(node, made, true);
  await assertMountable(node, volume, { vg: origin.vg, name });
  await clearMmp(node, { vg: origin.vg, name });
  return true;
}

/** Proxmox mounts a container's disk on the node, whatever it contains, and could take a second device from the original. */
async function assertMountable(node: PveNode, volume: string, clone: Pick<Lv, "vg" | "name">): Promise<void> {
  const obstacle = await whyUnmountable(node, `/dev/${lvPath(clone)}`, (result) =>
    thinFailure(node.name, `reading ${lvPath(clone)}`, result),
  );
  if (!obstacle) return;
  await removeLvs(node, [clone]);
  const guest = parseVolume(volume)?.guest;
  throw new UserError("E_RESTORE_POINT", `a copy of container ${guest} cannot be started beside it`, {
    likely: describeUnmounted(volume, obstacle),
    fix: `take the container itself back, which a second restore reverses. To choose a point: tailmox restore ${guest} --list`,
  });
}

export async function createVolume(node: PveNode, volume: string, sizeBytes: number): Promise<void> {
  const thin = await readThin(node);
  if (thin.volumes.has(volume)) return;
  const { vg, pool } = thin.placeOf(volume);
  await createLv(node, { vg, name: pool }, { name: basename(volume), as: "disk", sizeBytes });
}

export function hasCloneMark(lv: Lv | undefined): boolean {
  return lv?.tags.includes(CLONE_PREFIX + lv.name) === true;
}

export async function isClonedVolume(node: PveNode, volume: string): Promise<boolean> {
  return hasCloneMark((await readThin(node)).volumes.get(volume));
}

export async function renameVolume(node: PveNode, from: string, to: string): Promise<void> {
  const { volumes, lvNameOf } = await readThin(node);
  const lv = volumes.get(from);
  if (!lv || volumes.has(to)) return;
  if (isSaved(from) && !isSaved(to)) await unsealLv(node, lv);
  await renameLv(node, lv, lvNameOf(to));
}

function isMounted(volume: string): boolean {
  return parseVolume(volume)?.kind === "mounted";
}

/** Even a read-only mount replays a journal, so only a clone is ever mounted. */
export function mountedName(volume: string): string {
  if (isMounted(volume)) return volume;
  return `${dirname(volume)}/${MOUNTED_PREFIX}${parseVolume(volume)?.guest}-${basename(volume)}`;
}

export async function mountVolume(node: PveNode, volume: string, sinceMs?: number): Promise<MountedVolume> {
  const clone = mountedName(volume);
  await cloneVolume(node, { node: node.name, volume }, clone);
  const { volumes } = await readThin(node);
  const lv = volumes.get(clone);
  if (!lv)
    throw refusal(`${shownName(volume)} is no longer on ${node.name}`, "tailmox restore lists what exists");
  if (!lv.isActive) await setLvActive(node, lv, true);
  const isTaken = [...volumes.values()].some((one) => one !== lv && folderFor(one) === folderFor(lv));
  const tags = isTaken && !lv.isOpen ? [APART_TAG] : [];
  if (tags.length > 0) await tagLv(node, lv, { add: tags });
  const folder = folderFor({ ...lv, tags: [...lv.tags, ...tags] });
  const device = `/dev/${lvPath(lv)}`;
  const mounted = await mountDisk(node, volume, { source: device, folder }, sinceMs, (result) =>
    thinFailure(node.name, `mounting ${lvPath(lv)}`, result),
  );
  return { ...mounted, device };
}

/** The clone of a disk in another volume group has the same name, and so this one gets another directory. */
const APART_TAG = "tmx.apart";

function folderFor({ vg, name, tags }: Lv): string {
  return folderOf(tags.includes(APART_TAG) ? `${name}-in-${vg}` : name);
}

/** Unmounts and removes the clone through which a volume is mounted, if there is one. */
export async function unmountVolume(node: Host, thin: ThinNode, volume: string): Promise<void> {
  const lv = thin.volumes.get(mountedName(volume));
  if (!lv) return;
  const folder = folderFor(lv);
  const { exitCode, stderr } = await node.change(
    { what: `unmount ${lvPath(lv)}`, undo: "mount it again" },
    (writer) =>
      writer.run(["sh", "-c", UNMOUNT_VOLUME, "tailmox", `/dev/${lvPath(lv)}`, folder], {
        timeoutMs: 120_000,
      }),
  );
  if (exitCode !== 0) {
    throw new UserError("E_RESTORE_POINT", `${folder} on ${node.name} cannot be unmounted`, {
      likely: stderr.trim(),
      fix: "end the shells and programs that use it, then run the same command again",
    });
  }
  await removeLvs(node, [lv]);
}

export async function deleteVolumes(cluster: Cluster, copies: readonly Copy[]): Promise<void> {
  const reads = [...Map.groupBy(copies, ({ node }) => node)].map(async ([name, own]) => {
    const node = await cluster.node(name);
    return { node, thin: await readThin(node), volumes: [...new Set(own.map(({ volume }) => volume))] };
  });
  const found = await Promise.all(reads);
  for (const { node, thin, volumes } of found) {
    // Without its pool, saved data would seem to be gone, and its record would be dropped.
    for (const volume of volumes.filter(isSaved)) thin.placeOf(volume);
    await assertClosed(
      node,
      volumes.filter(isSaved).flatMap((volume) => partsOf(thin, volume)),
    );
  }
  for (const { node, thin, volumes } of found) {
    for (const volume of volumes) await unmountVolume(node, thin, volume);
    await removeLvs(
      node,
      volumes.flatMap((volume) => (isMounted(volume) ? [] : partsOf(thin, volume))),
    );
  }
}

export async function deletedWith(cluster: Cluster, { node: owner, volume }: Copy): Promise<DiskSnapshot[]> {
  const node = await cluster.node(owner);
  const thin = await readThin(node);
  if (isSaved(volume)) await assertClosed(node, partsOf(thin, volume));
  return dependentsOf(thin, volume).map(({ name, kind, lv }) => ({
    ...{ volume, name, kind },
    ...{ guid: snapshotGuid(lv), timeMs: Number(fieldsOf(lv).timeMs ?? lv.createdMs) },
  }));
}

/** A volume and what goes with it. It comes last, so that the rest is found again after an interruption. */
export function partsOf(thin: ThinNode, volume: string): Lv[] {
  return [...dependentsOf(thin, volume).map(({ lv }) => lv), thin.volumes.get(volume) ?? []].flat();
}

function dependentsOf(thin: ThinNode, volume: string) {
  const versions = isSaved(volume) ? versionsOfSaved(thin, volume) : [];
  return [
    ...[...snapshotsOf(thin, volume)].map(([name, lv]) => ({ name, lv, kind: "other" }) as const),
    ...[...versions].map(([name, lv]) => ({ name, lv, kind: "point" }) as const),
  ];
}

/** The points that were set aside with a deleted guest's disk, by their names. */
export function versionsOfSaved({ volumes }: ThinNode, saved: string): Map<string, Lv> {
  const prefix = versionName(saved, "");
  const own = [...volumes].filter(([name]) => name.startsWith(prefix));
  return new Map(own.map(([name, lv]) => [name.slice(prefix.length), lv]));
}

export async function assertClosed(node: Host, lvs: readonly Lv[]): Promise<void> {
  const open = lvs.find(({ isOpen }) => isOpen);
  if (!open) return;
  const { name } = node;
  throw new UserError("E_RESTORE_POINT", `${lvPath(open)} on ${name} is in use`, {
    likely: (await describeHolders(node, open)) || "it is mounted, or a guest has it open",
    fix: `on ${name}, see what uses it: ${showUsers(open)}. End that, then run the same command again`,
  });
}
