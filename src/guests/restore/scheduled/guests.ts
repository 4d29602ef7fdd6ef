/** A node's guests together with their snapshots. */

import type { Cluster } from "../../../pve/cluster.ts";
import { readPveFile } from "../../../pve/files/pve-files.ts";
import { disksOf } from "../../../pve/guests/config.ts";
import {
  configPath,
  type GuestId,
  type GuestSetup,
  readConfigFiles,
  setupOf,
} from "../../../pve/guests/guest.ts";
import { type GuestSnapshot, snapshotsIn } from "../../../pve/guests/snapshots.ts";
import { datasetIn } from "../../../pve/guests/storage.ts";
import type { ClusterConfig } from "../../../pve/nodes.ts";
import type { Retention } from "../../../pve/settings/retention.ts";
import { wantsPoints, whyNoPoints } from "./eligible.ts";
import { isDue } from "./retention.ts";

/** `ha` is not read, and is always undefined. */
export interface PointGuest extends GuestSetup {
  readonly text: string;
  readonly snapshots: readonly GuestSnapshot[];
}

function guestOf({ storages }: ClusterConfig, home: string, { id, tool }: GuestId, text: string): PointGuest {
  return {
    ...setupOf({ id, tool, home, ha: undefined }, text, storages),
    text,
    snapshots: snapshotsIn(text),
  };
}

/** `only` spares a run without a schedule the parsing of every configuration. */
export async function readGuests(config: ClusterConfig, home: string, only = /^/): Promise<PointGuest[]> {
  const files = (await readConfigFiles(config.here, home)).filter(({ text }) => only.test(text));
  return files.map((file) => guestOf(config, home, file, file.text));
}

/** Returns undefined if the guest has left its node, or has been deleted. */
export async function readAgain(cluster: Cluster, guest: PointGuest): Promise<PointGuest | undefined> {
  const text = await readPveFile(cluster.here, configPath(guest, guest.home));
  return text === undefined ? undefined : guestOf(await cluster.config(), guest.home, guest, text);
}

export function needsPoint(guest: PointGuest, retention: Retention, nowMs: number): boolean {
  return wantsPoints(guest) && !whyNoPoints(guest) && isDue(retention, guest.snapshots, nowMs);
}

/** The ZFS datasets of which a snapshot consists. */
export function datasetsIn({ storages }: ClusterConfig, { sections }: PointGuest, name: string): string[] {
  return disksOf({ settings: sections.get(name) ?? new Map() }).flatMap(
    ({ volid }) => datasetIn(storages, volid) ?? [],
  );
}

/** The snapshots from which the guest's present state descends, beginning with the first. */
export function lineageOf({ settings, sections }: PointGuest): string[] {
  const names = new Set<string>();
  for (let name = settings.get("parent"); name !== undefined && !names.has(name); ) {
    names.add(name);
    name = sections.get(name)?.get("parent");
  }
  return [...names].reverse();
}
