/**
 * Gives a stopped guest other disks. Its present ones are renamed to saved data, and saved data or a clone of a snapshot
 * takes their names. Proxmox's snapshots and our versions depend on neither, so the guest keeps them all, and the next sync
 * builds on the same base as before. Each action is derived from the volumes, so a second call finishes an interrupted one.
 */

import { randomBytes } from "node:crypto";
import { basename } from "node:path/posix";
import type { Cluster } from "../../cluster/cluster.ts";
import { clock } from "../../host/clock.ts";
import { pollUntil } from "../../host/run.ts";
import { type GuestConfig, parseGuestConfig } from "../../pve/guests/config.ts";
import { sameSnapshotIn } from "../../pve/guests/merge-snapshots.ts";
import { datasetIn } from "../../pve/guests/storage.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { readSavedConfig } from "../../state/records/saved-configs.ts";
import {
  type DataSwitch,
  type DiskSwitch,
  switchFailure,
  unswitchedOf,
} from "../../state/records/switches.ts";
import type { Lv } from "../../storage-tools/lvm/list.ts";
import { clearMmp, renameLv, snapshotLvs, tagLv, unsealLv } from "../../storage-tools/lvm/lvm.ts";
import { shownName } from "../../storage-tools/volume-names.ts";
import { isMemory, savedName } from "../names.ts";
import { assertClosed, renameVolume, unmountVolume, versionsOfSaved } from "./clones.ts";
import { RESTORED_TAG } from "./history.ts";
import { findSnapshot } from "./inventory.ts";
import { unfinishedIn, versionName, versionTags } from "./layout.ts";
import { readThin, type ThinNode } from "./pools.ts";
import { keepVolume } from "./saved.ts";
import { lvOf, readStore } from "./store.ts";
import { snapshotName, snapshotsOf } from "./volumes.ts";

/** udev, and a container that has just stopped, keep a disk open for a moment. */
const CLOSE_MS = 30_000;

export async function exchangeVolumes(
  cluster: Cluster,
  change: DataSwitch,
  wanted: GuestConfig,
): Promise<void> {
  const node = await cluster.node(change.node);
  await makeClones(node, change);
  const involved = ({ volumes }: ThinNode) =>
    change.disks.flatMap(({ volume, saved }) => [volume, saved]).flatMap((name) => volumes.get(name) ?? []);
  const thin = await pollUntil(
    CLOSE_MS,
    500,
    () => readThin(node),
    (one) => !involved(one).some(({ isOpen }) => isOpen),
  );
  await assertClosed(node, involved(thin));
  await returnSnapshots(cluster, thin, change, wanted);
  if (change.kind === "undelete" || change.disks.some(({ saved }) => versionsOfSaved(thin, saved).size > 0))
    await completePoints(node, change.guest);
  for (const disk of change.disks) await exchange(node, thin, change, disk, wanted.settings.has("rootfs"));
}

/** Makes those that gather.ts has not, before any disk is renamed. */
async function makeClones(node: PveNode, change: DataSwitch): Promise<void> {
  const thin = await readThin(node);
  const { volumes } = thin;
  const clones = change.disks.flatMap(({ volume, saved, origin, from }) => {
    const isDone = volumes.has(volume) && (origin === undefined || volumes.has(savedName(change, volume)));
    if (volumes.has(saved) || isDone) return [];
    const source = from === undefined ? undefined : findSnapshot(thin, from);
    if (!source) throw switchFailure(change, `the data for ${shownName(volume)} is missing on ${node.name}`);
    return { origin: source, name: thin.lvNameOf(saved), as: "scratch" } as const;
  });
  // The saved state is complete only with the disks that stay as well.
  const unswitched = unswitchedOf(change).flatMap((volume) => {
    const [origin, aside] = [volumes.get(volume), savedName(change, volume)];
    if (!origin || volumes.has(aside)) return [];
    return { origin, name: thin.lvNameOf(aside), tags: forkTags(origin), as: "sealed" } as const;
  });
  await snapshotLvs(node, [...clones, ...unswitched]);
}

function forkTags({ uuid }: Lv): string[] {
  return ["tmx.bytes=0", `tmx.fork=${uuid}`, `tmx.forkMs=${clock.now()}`];
}

async function exchange(
  node: PveNode,
  thin: ThinNode,
  change: DataSwitch,
  { volume, saved, origin }: DiskSwitch,
  isContainer: boolean,
) {
  const lv = thin.volumes.get(saved);
  if (!lv) return;
  if (origin === undefined && thin.volumes.has(volume))
    throw switchFailure(change, `${shownName(volume)} has been created on ${node.name} in the meantime`);
  await unmountVolume(node, thin, saved);
  await keepVolume(node, thin, volume, savedName(change, volume), {
    guid: lv.uuid,
    timeMs: change.sinceMs,
    lv,
  });
  // A template's disk is read-only.
  if (!basename(volume).startsWith("base-")) {
    await unsealLv(node, lv);
    if (isContainer) await clearMmp(node, lv);
  }
  await tagLv(node, lv, { add: [RESTORED_TAG], remove: lv.tags.filter((tag) => tag.startsWith("tmx.")) });
  await renameLv(node, lv, thin.lvNameOf(volume));
}

/** Gives the guest the snapshots, their memory and the points that had left it with the saved data. */
async function returnSnapshots(cluster: Cluster, thin: ThinNode, change: DataSwitch, wanted: GuestConfig) {
  const { source, disks } = change;
  if (source === undefined) return;
  const [node, { storages }] = await Promise.all([cluster.node(change.node), cluster.config()]);
  const then = parseGuestConfig((await readSavedConfig(node, source)) ?? "");
  const volumes = new Set([...disks.map(({ volume }) => volume), ...unswitchedOf(change)]);
  for (const volume of volumes) {
    const whole = disks.find((one) => one.volume === volume && one.from === undefined)?.saved;
    const saved = whole ?? savedName(source, volume);
    const move = async (lv: Lv, ...names: readonly string[]) => {
      const free = names.find((name) => !thin.volumes.has(name));
      if (free !== undefined) await renameLv(node, lv, thin.lvNameOf(free));
    };
    for (const [name, lv] of snapshotsOf(thin, saved)) {
      const section = sameSnapshotIn(wanted, then, name);
      // One that no configuration lists stays with saved data, where it blocks no name.
      const aside = whole ? [snapshotName(savedName(change, volume), name)] : [];
      await move(lv, ...(section === undefined ? [] : [snapshotName(volume, section)]), ...aside);
    }
    if (whole)
      for (const [name, lv] of versionsOfSaved(thin, saved)) await move(lv, versionName(volume, name));
  }
  // The caller finds the memory of all snapshots but those that return under another name.
  for (const [name, settings] of change.kind === "undelete" ? [] : then.sections) {
    const renamed = wanted.sections.get(sameSnapshotIn(wanted, then, name) ?? "");
    const [from, to] = [settings, renamed].map((one) => datasetIn(storages, one?.get("vmstate") ?? ""));
    if (from && to && from !== to && isMemory(to)) await renameVolume(node, savedName(source, from), to);
  }
}

/**
 * Saved data has only those disks of a point that the replica had. No command would list or prune the rest of such a
 * point, so it becomes a version of its own.
 */
async function completePoints(node: PveNode, guest: string): Promise<void> {
  const points = unfinishedIn((await readStore(node)).lvs, guest).filter(({ kind }) => kind === "point");
  const isIdentity = (tag: string) => /^tmx\.(?:guid|id|index|diskCount)=/.test(tag);
  // An interrupted call leaves two IDs under one name.
  for (const parts of Map.groupBy(points, ({ name }) => name).values()) {
    const [first] = parts;
    const disks = parts.flatMap((part) => part.disks);
    if (!first || disks.some(({ isPartial }) => isPartial)) continue;
    const label = { ...first, id: randomBytes(16).toString("hex"), diskCount: disks.length };
    for (const [index, { lv }] of disks.entries()) {
      const add = versionTags(label, index).filter(isIdentity);
      await tagLv(node, lvOf(lv), { add, remove: lv.tags.filter(isIdentity) });
    }
  }
}
