/**
 * Gives a locked guest the disks and the configuration of a version. The present one is saved before any disk changes, and
 * the new one is derived from saved texts alone, so that a repeated call gives the same result.
 */

import { dirname } from "node:path/posix";
import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import { clock } from "../host/clock.ts";
import { readPveFile } from "../pve/files/pve-files.ts";
import { editPveFile } from "../pve/files/write.ts";
import { type GuestConfig, parseGuestConfig, snapshotNames } from "../pve/guests/config.ts";
import { withNewGeneration } from "../pve/guests/generation.ts";
import { configPath, type GuestSetup } from "../pve/guests/guest.ts";
import { mergeSnapshots } from "../pve/guests/merge-snapshots.ts";
import { settingsAt } from "../pve/guests/snapshots.ts";
import { datasetIn, isThinGuest, otherPoolsOf } from "../pve/guests/storage.ts";
import { withStoragesOf } from "../pve/guests/storage-on-node.ts";
import type { ClusterConfig, PveNode } from "../pve/nodes.ts";
import { syncNode } from "../pve/publish-address.ts";
import { editFailovers } from "../state/records/failover-file.ts";
import type { FormerState, SavedDisk } from "../state/records/failovers.ts";
import { hasSavedData, isOpen, nameOf } from "../state/records/failovers.ts";
import { readSavedConfig, saveConfig } from "../state/records/saved-configs.ts";
import type { RestoreSwitch } from "../state/records/switches.ts";
import { type DataSwitch, switchFailure, undoCommand, unswitchedOf } from "../state/records/switches.ts";
import { driver } from "../storage/disks.ts";
import { hasIndependentSnapshots, savedName } from "../storage/names.ts";
import { isThin } from "../storage-tools/volume-names.ts";
import { configAt, withLock, withoutVolumes, withSlots, withStoredSettings } from "./config-at.ts";
import { replicaName } from "./list.ts";
import { findCorrections, readReplicas, withCorrections } from "./outdated.ts";
import { readAdjustedKeys, untouchedKeys } from "./untouched.ts";

export async function switchVersion(cluster: Cluster, node: PveNode, guest: GuestSetup, change: DataSwitch) {
  const text = await readPveFile(node, configPath(guest, node.name));
  if (text === undefined) throw gone(change);
  await saveConfig(node, change, withLock(text, undefined));
  // The record and the lock have to survive a power failure, because the new names will.
  await syncNode(node);
  await exchange(cluster, node, guest, change);
  await recordSaved(cluster, node, change);
  await driver.rebase(cluster, change);
}

/** Snapshots that depend on the present state leave with it, and so does the memory that they saved. */
async function exchange(cluster: Cluster, node: PveNode, guest: GuestSetup, change: DataSwitch) {
  const config = await cluster.config();
  const present = await readSavedConfig(node, change);
  if (present === undefined) throw gone(change);
  const readConfig: ConfigReader = async (saved) => {
    const text = await readSavedConfig(node, saved);
    return text && withStoragesOf(text, config.storages, node.name, present);
  };
  const chosen =
    change.kind === "restore"
      ? await wantedConfig(node, config, guest, change, present, readConfig)
      : withSlots(present, change.slots);
  // An undo brings back the snapshots that the replica lacked. The corrections remove those that leave with the present disks.
  const wanted =
    keepsSnapshots(change) || change.kind === "undo"
      ? await withAllSnapshots(readConfig, change, chosen, present)
      : chosen;
  const parsed = parseGuestConfig(wanted);
  await driver.exchange(cluster, change, parsed);
  const read = () => readReplicas(node, config.storages, [parsed]);
  const corrected = withCorrections(wanted, findCorrections(parsed, await read()));
  await exchangeMemory(node, config, change, parseGuestConfig(present), parseGuestConfig(corrected));
  const { datasets } = await read();
  // Only a restore brings back settings, which may name a volume that has been deleted or left behind since.
  const text = withoutVolumes(withNewGeneration(corrected), ({ volid, isCdrom }) => {
    const dataset = datasetIn(config.storages, volid);
    const wasRead = dataset !== undefined && (!isThin(dataset) || isThinGuest(parsed, config.storages));
    return change.kind === "restore" && !isCdrom && wasRead && !datasets.has(dataset);
  });
  const path = configPath(guest, node.name);
  if ((await readPveFile(node, path)) === withLock(text, "rollback")) return;
  const what = `match the configuration of guest ${guest.id} to its disks`;
  await editPveFile(node, path, what, (old) => old && withLock(text, "rollback"), "see tailmox help restore");
}

/** Whether the guest keeps its later snapshots and points. */
export function keepsSnapshots({ disks }: DataSwitch): boolean {
  return disks.every(({ volume }) => hasIndependentSnapshots(volume));
}

/** Reads a saved configuration, which may have been written on a node with other storages. */
type ConfigReader = (saved: Parameters<typeof readSavedConfig>[1]) => Promise<string | undefined>;

async function withAllSnapshots(
  readConfig: ConfigReader,
  change: DataSwitch,
  chosen: string,
  present: string,
) {
  const former = change.source === undefined ? undefined : await readConfig(change.source);
  if (former === undefined) return chosen;
  const parent = parseGuestConfig(change.kind === "undo" ? former : chosen).settings.get("parent");
  return mergeSnapshots(chosen, present, former, parent);
}

async function wantedConfig(
  node: PveNode,
  config: ClusterConfig,
  guest: GuestSetup,
  change: RestoreSwitch,
  present: string,
  readConfig: ConfigReader,
) {
  const { snapshot: point, source } = change;
  const saved = source === undefined ? undefined : await readConfig(source);
  if (saved === undefined && point === undefined) return withSlots(present, change.slots);
  const now = { ...guest, ...parseGuestConfig(present) };
  const adjusted = await readAdjustedKeys(node, now, node.name);
  const at = (text: string, snapshot?: string) => {
    const untouched = untouchedKeys(now, settingsAt(text, snapshot), config, change.disks);
    return configAt(text, snapshot, present, [...adjusted, ...untouched]);
  };
  const then = saved ?? present;
  if (point === undefined || parseGuestConfig(then).sections.has(point)) return at(then, point);
  if (!/^auto-\d{8}-\d{4}$/.test(point)) throw gone(change);
  const stored = await readConfig({ guest: guest.id, point });
  return at(withStoredSettings(then, stored));
}

/** Saves the memory of the snapshots that leave the guest, and brings back that of the snapshots that return. */
async function exchangeMemory(
  node: PveNode,
  config: ClusterConfig,
  change: DataSwitch,
  present: GuestConfig,
  wanted: GuestConfig,
): Promise<void> {
  const onlyIn = (own: GuestConfig, other: GuestConfig) =>
    snapshotNames(own)
      .filter((name) => !other.sections.has(name) || timeOf(own, name) !== timeOf(other, name))
      .flatMap((name) => datasetIn(config.storages, own.sections.get(name)?.get("vmstate") ?? "") ?? [])
      // The record of a guest on ZFS lists no thin volumes.
      .filter((memory) => !isThin(memory) || isThinGuest(present, config.storages));
  for (const memory of onlyIn(present, wanted)) await driver.rename(node, memory, savedName(change, memory));
  if (change.source === undefined) return;
  for (const memory of onlyIn(wanted, present))
    await driver.rename(node, savedName(change.source, memory), memory);
}

function timeOf({ sections }: GuestConfig, snapshot: string): string | undefined {
  return sections.get(snapshot)?.get("snaptime");
}

/** Lists the former state like any saved changes, in place of those that are live now. */
async function recordSaved(cluster: Cluster, node: PveNode, change: DataSwitch): Promise<void> {
  const { guest, takenMs, disks, kind } = change;
  const pools = [...new Set([...disks.map(({ volume }) => volume), ...unswitchedOf(change)].map(dirname))];
  const scope = { guest, takenMs, pools, otherPools: otherPoolsOf(await cluster.config(), pools) };
  const [savedDisks, volumes] = await Promise.all([
    driver.listSaved([node], scope),
    listOwnVolumes(cluster, change),
  ]);
  const record: FormerState = {
    ...scope,
    fromNode: change.writtenOn,
    serviceNode: node.name,
    copiedMs: change.sinceMs,
    endedMs: clock.now(),
    // The owner has just chosen to leave this state, so it is no finding that needs attention.
    ...(kind === "restore" ? { stage: "inspected", cause: "restore" } : { stage: "closed", cause: "undo" }),
    savedDisks,
    ...(kind === "restore" && change.point === replicaName(node.name) && { isPartialSync: true }),
  };
  // The exchange has changed where the other saved data branches off the guest's volumes.
  const updated = (one: SavedDisk) => {
    if (disks.some(({ saved }) => saved === one.dataset)) return [];
    if (one.node !== node.name || !pools.includes(dirname(one.dataset))) return one;
    const found = volumes.get(one.dataset);
    return found ? { ...one, bytes: found.used, ...(found.fork && { origin: found.fork }) } : [];
  };
  await editFailovers(cluster.here, `list the former state of guest ${guest} as saved`, (all) =>
    all
      .filter((one) => nameOf(one) !== nameOf(record))
      .map((one) =>
        one.guest === guest && !isOpen(one) ? { ...one, savedDisks: one.savedDisks.flatMap(updated) } : one,
      )
      .filter((one) => nameOf(one) !== change.source || isOpen(one) || hasSavedData(one))
      .concat(record),
  );
}

/** The volumes on the node of a switch. Throws E_GUEST_FAILED if it does not answer. */
export async function listOwnVolumes(cluster: Cluster, change: DataSwitch) {
  const { nodes, unknown } = await driver.list(cluster, [change.node], [change.guest]);
  const volumes = nodes.get(change.node);
  if (!volumes) throw switchFailure(change, `${change.node} does not answer: ${unknown.get(change.node)}`);
  return volumes;
}

function gone(change: DataSwitch): UserError {
  return new UserError("E_GUEST_FAILED", `the configuration for guest ${change.guest} is missing`, {
    likely:
      "the guest, its snapshot or a file in /etc/pve/priv/tailmox-saved was deleted during the exchange",
    fix: `put it back, then run: ${undoCommand(change)}`,
  });
}
