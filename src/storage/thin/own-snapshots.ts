/**
 * The owner's snapshots are not replicated, so they stay behind with the saved data when their guest leaves a node. They
 * depend on nothing there, and can be given back to the guest as soon as it is on that node again.
 */

import type { Cluster } from "../../cluster/cluster.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { editPveFile } from "../../pve/files/write.ts";
import { type GuestConfig, parseGuestConfig, snapshotNames, volumesOf } from "../../pve/guests/config.ts";
import { withoutSnapshots, withSettings } from "../../pve/guests/edit-config.ts";
import { configPath, findSetup } from "../../pve/guests/guest.ts";
import { isSameGuest } from "../../pve/guests/identity.ts";
import { mergeSnapshots, sameSnapshotIn } from "../../pve/guests/merge-snapshots.ts";
import { datasetIn } from "../../pve/guests/storage.ts";
import { withStoragesOf } from "../../pve/guests/storage-on-node.ts";
import { syncNode } from "../../pve/publish-address.ts";
import { changeFailovers } from "../../state/records/failover-file.ts";
import type { FailoverRecord } from "../../state/records/failovers.ts";
import { readSavedConfig } from "../../state/records/saved-configs.ts";
import { isThin } from "../../storage-tools/volume-names.ts";
import { refusal } from "../driver.ts";
import { savedName } from "../names.ts";
import { renameVolume } from "./clones.ts";
import { readThin, type ThinNode } from "./pools.ts";
import { snapshotName } from "./volumes.ts";

interface SnapshotReturn {
  /** For each snapshot's name in the saved data, the one that it gets. They differ if the owner has used the name again. */
  readonly names: ReadonlyMap<string, string>;
  /** The saved disks that have their memory. */
  readonly memory: readonly string[];
  /** After an interruption, a new plan finishes the work. */
  apply(): Promise<void>;
}

/** Returns undefined if the record has no snapshot that its guest can get back now. */
export async function planSnapshotReturn(
  cluster: Cluster,
  record: FailoverRecord,
  unwanted: readonly string[] = [],
): Promise<SnapshotReturn | undefined> {
  const config = await cluster.config();
  const home = config.homes.get(record.guest);
  if (!record.savedDisks.some(({ node, dataset }) => node === home && isThin(dataset))) return undefined;
  const saved = await readSavedConfig(cluster.here, record);
  if (saved === undefined || snapshotNames(parseGuestConfig(saved)).length === 0) return undefined;
  const guest = await findSetup(config, record.guest);
  if (!guest || guest.settings.has("lock") || guest.settings.has("template")) return undefined;
  const node = await cluster.node(guest.home);
  const path = configPath(guest, node.name);
  const [present = "", thin] = await Promise.all([readPveFile(node, path), readThin(node)]);
  const former = withStoragesOf(saved, config.storages, node.name, present);
  const [now, then] = [parseGuestConfig(present), parseGuestConfig(former)];
  if (!isSameGuest(now, then)) return undefined;

  const all = mergeSnapshots(present, present, former, then.settings.get("parent"));
  const merged = parseGuestConfig(all);
  const returning = snapshotNames(then).flatMap((old) => {
    const name = sameSnapshotIn(merged, then, old) ?? old;
    const moves = !unwanted.includes(old) && movesOf(thin, record, now, [old, then], [name, merged]);
    return moves && (moves.length > 0 || !now.sections.has(name)) ? { old, name, moves } : [];
  });
  if (returning.length === 0) return undefined;
  const staying = snapshotNames(merged).filter(
    (name) => !now.sections.has(name) && !returning.some((one) => one.name === name),
  );
  const parent = [...now.settings].filter(([key]) => key === "parent");
  const wanted = withSettings(withoutSnapshots(all, staying), new Map(parent));
  const moves = returning.flatMap((one) => one.moves);
  const memory = returning
    .flatMap(({ old }) => datasetIn(config.storages, then.sections.get(old)?.get("vmstate") ?? "") ?? [])
    .map((volume) => savedName(record, volume));
  return {
    names: new Map(returning.map(({ old, name }) => [old, name])),
    memory,
    async apply() {
      // The volumes come first, because Proxmox's rollback removes a disk before it looks for the snapshot.
      for (const { from, to } of moves) await renameVolume(node, from, to);
      if (record.savedDisks.some(({ dataset }) => memory.includes(dataset)))
        await changeFailovers(cluster.here, [record], "the guest has its saved memory again", (one) => ({
          ...one,
          savedDisks: one.savedDisks.filter(({ dataset }) => !memory.includes(dataset)),
        }));
      await editPveFile(node, path, `list the snapshots of guest ${guest.id} again`, (text) => {
        if (text === present || text === wanted) return wanted;
        throw refusal(
          `the configuration of guest ${guest.id} was changed while it was getting its snapshots back`,
          "run the same command again",
        );
      });
      await syncNode(node);
    },
  };
}

type Section = readonly [name: string, config: GuestConfig];

/**
 * The renames that one snapshot still needs. It is undefined unless all of the snapshot is here, and a rollback to it would
 * overwrite only the disks of which it was taken.
 */
function movesOf(
  thin: ThinNode,
  record: FailoverRecord,
  now: GuestConfig,
  [old, then]: Section,
  [name, merged]: Section,
) {
  const settings = then.sections.get(old) ?? new Map<string, string>();
  if (settings.has("snapstate")) return undefined;
  const takenMs = 1000 * Number(settings.get("snaptime") ?? 0);
  const moves: { from: string; to: string }[] = [];
  for (const { slot, role, volid, storageId, isCdrom } of volumesOf({ settings })) {
    if (isCdrom || storageId === undefined) continue;
    const volume = datasetIn(thin.storages, volid) ?? "";
    const isMemory = role === "memory";
    const isOwn = volumesOf(now).some(
      (one) => one.volid === volid && (one.slot === slot || one.role === "unused"),
    );
    const from = isMemory ? savedName(record, volume) : snapshotName(savedName(record, volume), old);
    const to = isMemory
      ? (datasetIn(thin.storages, merged.sections.get(name)?.get(slot) ?? "") ?? "")
      : snapshotName(volume, name);
    const [found, other] = [from, to].flatMap((one) => thin.volumes.get(one) ?? []);
    // An older snapshot with this name belongs to one that was deleted and taken again.
    if (!found || other || !(isMemory || (isOwn && found.createdMs >= takenMs))) return undefined;
    if (thin.volumes.has(from)) moves.push({ from, to });
  }
  return moves;
}
