/**
 * After a restore, the saved state is a clone of the restored snapshot, so Proxmox could not delete that snapshot. A second
 * one with the same content, its twin, therefore takes over the name (docs/dev/decisions.md#restore-points):
 *
 *     after the exchange    volume: ... NAME, twin-…
 *     after the next sync   volume: ... origin-…, NAME
 *
 * The names wait for that sync, because it builds on NAME. Until then, Proxmox itself refuses to delete any snapshot.
 */

import { createHash } from "node:crypto";
import { dirname } from "node:path/posix";
import type { Cluster } from "../../cluster/cluster.ts";
import { obstacleOf } from "../../errors.ts";
import { type GuestConfig, snapshotNames } from "../../pve/guests/config.ts";
import { type GuestSetup, readSetup } from "../../pve/guests/guest.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import { readFailovers } from "../../state/records/failover-file.ts";
import { isSending } from "../../state/records/initial-syncs.ts";
import type { DataSwitch } from "../../state/records/switches.ts";
import { withoutThin } from "../../storage-tools/volume-names.ts";
import type { Dataset, Datasets } from "../../storage-tools/zfs/datasets.ts";
import { readSnapshotUses } from "../../storage-tools/zfs/dependents.ts";
import { jobPrefix, ORIGIN_PREFIX, TWIN_PREFIX } from "../../storage-tools/zfs/names.ts";
import type { DiskSnapshot } from "../driver.ts";
import { ownVolumes, replicatedVolumes, volumeOf } from "../names.ts";
import { copyProperties } from "./gather.ts";
import { HEADER_BYTES, isTwin, readTree } from "./lineage.ts";
import { readSnapshots } from "./list.ts";

const digestOf = (text: string, length: number) =>
  createHash("sha256").update(text).digest("hex").slice(0, length);

/** What the twin of a snapshot is called at first. Proxmox refuses a base with more than 40 characters. */
export function twinName(name: string): string {
  return `${TWIN_PREFIX}${digestOf(name, 40 - TWIN_PREFIX.length)}`;
}

/** The name that a twin is waiting for, if the guest still has that snapshot. */
function twinOf(guest: GuestConfig, twin: { readonly name: string } | undefined): string | undefined {
  return snapshotNames(guest).find((name) => twinName(name) === twin?.name);
}

/** Whether the snapshot of which this is the twin still exists, and has not been taken again. */
export function isAwaitedTwin(guest: GuestConfig, twin: DiskSnapshot): boolean {
  const section = guest.sections.get(twinOf(guest, twin) ?? "");
  return section !== undefined && 1000 * Number(section.get("snaptime") ?? 0) <= twin.timeMs;
}

/** How the name begins that a snapshot gets in exchange for its own. With six more characters, it can still be a base. */
function originPrefix({ sections }: GuestConfig, name: string): string {
  return ORIGIN_PREFIX + digestOf(`${name} ${sections.get(name)?.get("snaptime")}`, 7);
}

/**
 * No guest may have used `clone` yet. Its `written` cannot show that, because ZFS may have rewritten its
 * header. A failure, as in a full pool, must not keep the guest locked.
 */
export async function takeTwin(node: PveNode, clone: Dataset, name: string | undefined): Promise<void> {
  if (name !== undefined && clone.snapshots.at(-1)?.name === name)
    await obstacleOf(() => node.zfs.snapshot(`${clone.name}@${twinName(name)}`));
}

/** The twins among a guest's snapshots that can get their names now. */
export async function readyTwins(cluster: Cluster, guest: GuestSetup, snapshots: readonly DiskSnapshot[]) {
  const twins = snapshots.filter((one) => isTwin(one) && twinOf(guest, one));
  if (twins.length === 0 || (await isSending(await cluster.node(guest.home), guest.id))) return [];
  const jobs = jobsOf(await cluster.config(), guest.id);
  const areOnline = await Promise.all(jobs.map(({ target }) => cluster.isOnline(target)));
  return twins.filter((twin) => {
    const later = snapshots.slice(snapshots.indexOf(twin)).filter(({ volume }) => volume === twin.volume);
    const isSynced = jobs.every(({ id }) => later.some(({ name }) => name.startsWith(jobPrefix(id))));
    if (later.some(({ name }) => name === twinOf(guest, twin))) return false;
    return !replicatedVolumes(guest).includes(twin.volume) || (isSynced && !areOnline.includes(false));
  });
}

/** It can be repeated. The replicas do not wait for their next run, because a rollback would leave them without a base. */
export async function swapTwins(cluster: Cluster, id: string): Promise<void> {
  const config = await cluster.config();
  const guest = await readSetup(config, id);
  const home = await cluster.node(guest.home);
  const read = async () =>
    readyTwins(cluster, guest, await readSnapshots(home, withoutThin(ownVolumes(config, guest))));
  // The snapshot of a run that is still under way proves nothing.
  if ((await read()).length === 0 || !(await cluster.replication.isIdle(home, id, 30))) return;
  for (const { volume: dataset, guid } of await read()) {
    const jobs = replicatedVolumes(guest).includes(dataset) ? jobsOf(config, id) : [];
    for (const name of [...jobs.map(({ target }) => target), guest.home])
      await swapOn(await cluster.node(name), guest, dataset, guid);
  }
}

async function swapOn(node: PveNode, guest: GuestSetup, dataset: string, guid: string): Promise<void> {
  const snapshots = await readSnapshotUses(node, [dataset]);
  const name = twinOf(
    guest,
    snapshots.find((one) => one.guid === guid),
  );
  if (name === undefined) return;
  const [original, twin] = [`${dataset}@${name}`, `${dataset}@${twinName(name)}`];
  if (snapshots.some((one) => one.name === name)) {
    // Proxmox records a container's quota on its snapshots.
    await copyProperties(node, original, twin);
    await node.zfs.rename(original, `${dataset}@${originPrefix(guest, name)}${guid.slice(-6)}`);
  }
  await node.zfs.rename(twin, original);
}

/**
 * When a restore is reversed, the twin leaves with the saved state, and the original gets its name back if `wanted` has
 * that. The next sync builds on the original, so this needs every replica. Otherwise the name stays with the saved state.
 */
export async function returnNames(cluster: Cluster, change: DataSwitch, wanted: GuestConfig): Promise<void> {
  if (snapshotNames(wanted).length === 0) return;
  const volumes = change.disks.map(({ volume }) => volume);
  const live = await (await cluster.node(change.node)).zfs.selected(volumes);
  const lacking = volumes.flatMap((volume) =>
    snapshotNames(wanted).flatMap((name) => {
      const [snapshots, prefix] = [live.get(volume)?.snapshots ?? [], originPrefix(wanted, name)];
      const original = snapshots.findLast((one) => one.name.startsWith(prefix));
      return original && !snapshots.some((one) => one.name === name)
        ? { volume, name, prefix, original }
        : [];
    }),
  );
  const nodes = lacking.length > 0 ? await readHolders(cluster, change, volumes) : [];
  for (const { volume, name, prefix, original } of lacking) {
    const namesakes = nodes.flatMap(({ node, tree }) =>
      namesakesIn(tree, volume, name).flatMap((one) => (one.guid === original.guid ? [] : { node, ...one })),
    );
    // The owner may have taken another snapshot with that name. ZFS cannot promote a clone if two have the same.
    if (!namesakes.every(({ previous }) => previous?.startsWith(prefix))) continue;
    for (const { node, dataset } of namesakes)
      await node.zfs.rename(`${dataset}@${name}`, `${dataset}@${twinName(name)}`);
    for (const { node, tree } of nodes) {
      const found = tree.get(volume)?.snapshots.find(({ guid }) => guid === original.guid);
      if (found && found.name !== name) await node.zfs.rename(`${volume}@${found.name}`, `${volume}@${name}`);
    }
  }
}

/** The snapshots with this name on a volume and on its saved data. `previous` is the one before, if it has equal content. */
function namesakesIn(tree: Datasets, volume: string, name: string) {
  return [...tree.values()].flatMap(({ name: dataset, snapshots, origin }) => {
    const at = volumeOf(dataset) === volume ? snapshots.findIndex((one) => one.name === name) : -1;
    const [found, before] = [snapshots[at], snapshots[at - 1]?.name ?? origin?.split("@")[1]];
    return found
      ? { dataset, guid: found.guid, previous: found.written <= HEADER_BYTES ? before : undefined }
      : [];
  });
}

/** The nodes with a replica or saved data, and last the guest's own. There are none unless all of them answer. */
async function readHolders(cluster: Cluster, { guest, node: home }: DataSwitch, volumes: readonly string[]) {
  const [jobs, records] = await Promise.all([cluster.replication.jobs(guest), readFailovers(cluster.here)]);
  const saved = records.flatMap((one) => (one.guest === guest ? one.savedDisks.map(({ node }) => node) : []));
  const others = [...new Set([...jobs.map(({ target }) => target), ...saved])].filter(
    (name) => name !== home,
  );
  if ((await Promise.all(others.map((name) => cluster.isOnline(name)))).includes(false)) return [];
  const found = [...others, home].map(async (name) => {
    const node = await cluster.node(name);
    return { node, tree: await readTree(node, volumes.map(dirname), [guest]) };
  });
  return Promise.all(found).catch(() => []);
}
