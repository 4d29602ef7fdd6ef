/**
 * A guest's own snapshots on LVM-thin are not replicated, so a failover removes them from its configuration. Their volumes
 * stay on the failed node, and are of use only with a configuration that names them.
 */

import { editPveFile } from "../../pve/files/write.ts";
import { parseGuestConfig, snapshotNames } from "../../pve/guests/config.ts";
import { settingsIn, withoutSnapshots } from "../../pve/guests/edit-config.ts";
import { configPath, findSetup, readSetup } from "../../pve/guests/guest.ts";
import { mergeSnapshots } from "../../pve/guests/merge-snapshots.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import type { Failover, SavedDisk } from "../../state/records/failovers.ts";
import { GUEST_COPIES } from "../../state/records/hold-units.ts";
import {
  deleteSavedConfig,
  readSavedConfig,
  saveConfig,
  savePresentConfig,
} from "../../state/records/saved-configs.ts";
import { driver } from "../../storage/disks.ts";
import { isThin } from "../../storage-tools/volume-names.ts";
import { findCorrections, readReplicas } from "../../versions/outdated.ts";
import { readMinorityConfig } from "../instances.ts";
import { listCopies } from "./deleted/copies.ts";

/** The failover has saved a configuration, but a split may have discarded it, or the node may have taken more snapshots. */
export async function saveThinConfig(
  config: ClusterConfig,
  failed: PveNode,
  failover: Failover,
  disks: readonly SavedDisk[],
): Promise<void> {
  await saveSnapshotsConfig(config, failed, failover, disks);
  // A disk without an origin may be another guest's.
  const isOwn = disks.some(({ dataset, origin }) => isThin(dataset) && origin !== undefined);
  const guest = isOwn && (await findSetup(config, failover.guest));
  if (guest) await savePresentConfig(config.here, failover, guest);
}

async function saveSnapshotsConfig(
  { here }: ClusterConfig,
  failed: PveNode,
  failover: Failover,
  disks: readonly SavedDisk[],
): Promise<void> {
  const { guest } = failover;
  const volumes = await driver.read(failed, disks.map(({ dataset }) => dataset).filter(isThin));
  const names = [...volumes.values()].flatMap(({ snapshots }) => snapshots.map(({ name }) => name));
  if (names.length === 0) return;
  const saved = await readSavedConfig(here, failover);
  // protect.sh may move the configuration from each of these files to a later one in the list, so this order cannot miss it.
  const texts = [
    saved,
    await readMinorityConfig(failed, guest),
    await failed.text(`${GUEST_COPIES}/${guest}.own`),
  ];
  const { latest = [], earlier = [] } = (await listCopies(failed)).get(guest) ?? {};
  for (const path of [earlier.toReversed(), latest].flat()) texts.push(await failed.text(path));
  const count = (text: string) =>
    snapshotNames(parseGuestConfig(text)).filter((one) => names.includes(one)).length;
  const [best] = texts.filter((text) => text !== undefined).sort((a, b) => count(b) - count(a));
  if (best === undefined || best === saved || count(best) === 0) return;
  await deleteSavedConfig(here, failover);
  await saveConfig(here, failover, best);
}

/** Lists the snapshots again for a guest that is back on the disks that it had before its failover. */
export async function returnSnapshots(
  config: ClusterConfig,
  node: PveNode,
  failover: Failover,
): Promise<void> {
  const saved = failover.pools.some(isThin) ? await readSavedConfig(config.here, failover) : undefined;
  if (saved === undefined) return;
  const then = parseGuestConfig(saved);
  const { snapshots: gone } = findCorrections(then, await readReplicas(node, config.storages, [then]));
  const path = configPath(await readSetup(config, failover.guest), node.name);
  const what = `list the snapshots of guest ${failover.guest} again`;
  const former = withoutSnapshots(saved, gone);
  const hasAll = (text: string) =>
    snapshotNames(parseGuestConfig(former)).every((name) => settingsIn(text, name));
  await editPveFile(config.here, path, what, (text) =>
    !text || hasAll(text) ? text : mergeSnapshots(text, text, former, settingsIn(former)?.parent),
  );
}
