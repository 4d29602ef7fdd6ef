/** Translates logical volumes into the terms of ../driver.ts. */

import { basename, dirname } from "node:path/posix";
import { readSetups } from "../../pve/guests/guest.ts";
import { hasThinJob } from "../../pve/replication/jobs.ts";
import { nameOf } from "../../state/records/failovers.ts";
import type { DataSwitch, DiskSwitch } from "../../state/records/switches.ts";
import type { Lv } from "../../storage-tools/lvm/list.ts";
import { isSaved, RESTORING_PREFIX } from "../../storage-tools/volume-names.ts";
import type { Copy, DiskSnapshot, Driver, Inventory, ListedVolume } from "../driver.ts";
import { readNodes } from "../driver.ts";
import { volumeOf } from "../names.ts";
import { keptUntilMs, parseVersionName, VERSION_PREFIX, versionName } from "./layout.ts";
import { readThin, type ThinNode } from "./pools.ts";
import { withFollowedNames } from "./renamed.ts";
import { replicaOn, snapshotGuid, versionsOn, volumesIn } from "./volumes.ts";

export const listThinVolumes: Driver["list"] = async (cluster, names, ids) => {
  const config = await cluster.config();
  const { homes } = config;
  const guests = await readSetups(
    config,
    ids.filter((id) => homes.has(id) && hasThinJob(config, id)),
  );
  const { found: nodes, unknown } = await readNodes(cluster, config, names, async (node) =>
    listedIn(withFollowedNames(await readThin(node), guests)),
  );
  return {
    nodes,
    unknown,
    replacement: (...args) => replacement(nodes, homes, ...args),
    assertPossible: async () => undefined,
  };
};

function listedIn(thin: ThinNode): Map<string, ListedVolume> {
  const versions = Map.groupBy(versionDisksIn(thin), ({ volume }) => volume);
  // Points outlive a disk that the owner has removed, and a guest's former node may have nothing else.
  const left = [...versions].flatMap(([volume, own]) =>
    !isSaved(volume) && own.some(({ kind }) => kind === "point") ? volume : [],
  );
  const listed = [...volumesIn(thin, left).values()].map((one): ListedVolume => {
    const snapshots = [
      ...(versions.get(one.name) ?? []),
      ...one.snapshots.filter(({ kind }) => kind === "other"),
    ];
    return { ...one, snapshots, base: undefined, fork: undefined, wasUsed: one.wasWritten };
  });
  return new Map(listed.map((one) => [one.name, one]));
}

/** The disks of all complete versions, oldest first, each as a snapshot of the volume that continues it. */
export function versionDisksIn(thin: ThinNode): (DiskSnapshot & { readonly lv: Lv })[] {
  return [thin, withSavedVersions(thin)].flatMap((view) =>
    versionsOn(view).flatMap(({ guest, history, name, kind, timeMs, disks }) =>
      disks.map(({ volume, slot, guid, lv: { stored: lv } }) => {
        const common = { name, kind, timeMs, guid, lv, keptUntilMs: keptUntilMs({ disks }) };
        const saved = view === thin ? undefined : [...thin.volumes].find(([, one]) => one === lv)?.[0];
        if (saved !== undefined) return { ...common, volume: diskIn(saved) };
        // A live migration gives a disk another number, and its points stay useful as long as they are in its pool.
        const newest = kind === "point" && !thin.volumes.has(volume) ? replicaOn(thin, guest) : undefined;
        const later = newest?.history === history ? newest.disks : [];
        const heir =
          later.find((one) => one.volume === volume) ??
          later.find(
            (one) =>
              one.slot === slot &&
              one.lv.stored.vg === lv.vg &&
              one.lv.stored.pool === lv.pool &&
              !disks.some((own) => own.volume === one.volume),
          );
        return { ...common, volume: heir?.volume ?? volume };
      }),
    ),
  );
}

/** The name of the volume in that of one of its versions. */
function diskIn(version: string): string {
  const lv = basename(version);
  return `${dirname(version)}/${lv.slice(VERSION_PREFIX.length, lv.lastIndexOf("_"))}`;
}

/** Only the versions that were set aside with a deleted guest, under the names that they had before. */
function withSavedVersions(thin: ThinNode): ThinNode {
  const volumes = [...thin.volumes].flatMap(([name, lv]) => {
    if (!lv.name.startsWith(VERSION_PREFIX) || parseVersionName(name)) return [];
    const volume = volumeOf(diskIn(name));
    return [[versionName(volume, lv.name.split("_").at(-1) ?? ""), lv] as const];
  });
  return { ...thin, volumes: new Map(volumes) };
}

/** A disk of a complete version, or one of Proxmox's snapshots. It may have been renamed since it was listed. */
export function findSnapshot(thin: ThinNode, guid: string): Lv | undefined {
  return (
    versionDisksIn(thin).find((one) => one.guid === guid)?.lv ??
    [...thin.volumes.values()].find((lv) => snapshotGuid(lv) === guid)
  );
}

/** A switch needs an `origin` if the volume exists, but a thin volume does not have to share anything with its successor. */
const ANY_ORIGIN = "any";

function replacement(
  nodes: Inventory["nodes"],
  homes: ReadonlyMap<string, string>,
  change: Pick<DataSwitch, "guest" | "node" | "takenMs">,
  volume: string,
  copies: readonly Copy[],
): DiskSwitch | undefined {
  const own = nodes.get(change.node);
  const copy =
    copies.find(({ node }) => node === change.node) ??
    copies.find((one) => isSaved(one.volume) || (one.snapshot && one.snapshot.kind !== "other"));
  if (!copy || !own?.has(dirname(volume))) return undefined;
  // A replica becomes a disk before the switch, except on the guest's own node, which has lost that disk.
  const isLost = own.get(volume)?.needsPromotion && homes.get(change.guest) === change.node;
  const disk = { volume, origin: own.has(volume) && !isLost ? ANY_ORIGIN : undefined, isThick: false };
  if (!copy.snapshot) return { ...disk, saved: copy.volume };
  const clone = `${dirname(volume)}/${RESTORING_PREFIX}${nameOf(change)}-${basename(volume)}`;
  return { ...disk, saved: clone, from: copy.snapshot.guid };
}
