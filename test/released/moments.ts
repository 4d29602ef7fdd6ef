/** Saves the files and the pools of a simulated cluster, and puts them under the code of another release. */

import { ownProgram } from "../../src/host/run.ts";
import { shareEqualBlocks } from "../sim/blocks.ts";
import { creations } from "../sim/programs/zfs.ts";
import type { Simulator } from "../sim/simulator.ts";
import { createLv, lvOn, lvsOn } from "../sim/thin-pools.ts";
import type { SimNode, Snapshot, Volume } from "../sim/world.ts";

export interface Moment {
  readonly atMs: number;
  /** The simulator's next serial number, from which it makes UUIDs and the names of writes. */
  readonly serial: number;
  /** The files in /etc/pve. */
  readonly shared: Readonly<Record<string, string>>;
  /** When each ZFS snapshot was taken, in seconds, by its GUID. */
  readonly creations?: Readonly<Record<string, number>>;
  readonly nodes: readonly {
    readonly name: string;
    readonly isOn: boolean;
    readonly files: Readonly<Record<string, string>>;
    readonly lvs: readonly StoredLv[];
    readonly datasets?: readonly StoredDataset[];
  }[];
}

interface StoredDataset extends Omit<Volume, "snapshots" | "origin" | "lv"> {
  readonly path: string;
  /** The GUID of the snapshot of which it is a clone. */
  readonly origin?: string | undefined;
  readonly snapshots: readonly (Omit<Snapshot, "holds"> & { readonly holds: readonly string[] })[];
}

interface StoredLv {
  readonly path: string;
  readonly origin?: string | undefined;
  readonly tags: readonly string[];
  /** The writes that it contains. */
  readonly data: readonly string[];
  readonly size: number;
  readonly uuid: string;
  readonly thinId: number;
  readonly createdSeconds: number;
  readonly isReadOnly: boolean;
  readonly skipsActivation: boolean;
}

/** The installed scripts are left out, because the simulator plays its own in their place. */
const SAVED =
  /^\/(?:var\/lib\/tailmox\/(?!.*\.(?:sh|pl)$)|var\/lib\/pve-manager\/|var\/log\/pve\/|etc\/systemd\/system\/(?!corosync))/;

export function saveMoment(sim: Simulator): Moment {
  return {
    atMs: sim.clock.now(),
    serial: Number(sim.nextSerial()),
    shared: Object.fromEntries(sim.nodes.find(({ isOn }) => isOn)?.db.files ?? []),
    creations: Object.fromEntries(creations.get(sim) ?? []),
    nodes: sim.nodes.map((node) => ({
      name: node.name,
      isOn: node.isOn,
      files: Object.fromEntries(
        [...node.files].flatMap(([path, text]) => (SAVED.test(path) ? [[path, asInstalled(text)]] : [])),
      ),
      lvs: storedLvs(node),
      datasets: storedDatasets(node),
    })),
  };
}

/** Units name the program that has written them, which in a test is Bun with the sources of this checkout. */
export function asInstalled(text: string): string {
  return text.replaceAll(ownProgram().join(" "), "/usr/bin/tailmox");
}

function storedLvs(node: SimNode): StoredLv[] {
  return lvsOn(node).map((path) => {
    const { data, size, lv } = lvOn(node, path);
    const { tags, uuid, thinId, createdSeconds, isReadOnly, skipsActivation } = lv;
    const origin = lvsOn(node).find((other) => lvOn(node, other) === lv.origin);
    return { path, origin, tags, data, size, uuid, thinId, createdSeconds, isReadOnly, skipsActivation };
  });
}

function storedDatasets({ volumes }: SimNode): StoredDataset[] {
  return [...volumes].flatMap(([path, { lv, origin, snapshots, ...state }]) => {
    const stored = snapshots.map((one) => ({ ...one, holds: [...one.holds] }));
    return lv ? [] : { path, ...state, origin: origin?.guid, snapshots: stored };
  });
}

function createDatasets({ volumes }: SimNode, datasets: readonly StoredDataset[]): void {
  const created = datasets.map(({ path, origin, snapshots, ...state }) => {
    const volume: Volume = {
      ...state,
      snapshots: snapshots.map((one) => ({ ...one, holds: new Set(one.holds) })),
    };
    volumes.set(path, volume);
    return { volume, origin };
  });
  const snapshots = created.flatMap(({ volume }) => volume.snapshots);
  for (const { volume, origin } of created)
    if (origin) Object.assign(volume, { origin: snapshots.find(({ guid }) => guid === origin) });
  shareEqualBlocks([...created.map(({ volume }) => volume), ...snapshots]);
}

/** Gives a new cluster the saved disks, and boots the nodes that were on. Their saved units then start the present code. */
export async function loadMoment(sim: Simulator, moment: Moment): Promise<void> {
  const { atMs, serial, shared, nodes } = moment;
  creations.set(sim, new Map(Object.entries(moment.creations ?? {})));
  for (const [path, text] of Object.entries(shared)) sim.node("pve1").write(path, text);
  while (Number(sim.nextSerial()) < serial);
  for (const { name, files, lvs, datasets = [] } of nodes) {
    const node = sim.node(name);
    for (const [path, text] of Object.entries(files)) node.write(path, text);
    for (const { path, origin, ...state } of lvs) createLv(node, path, state);
    for (const { path, origin } of lvs)
      if (origin) Object.assign(lvOn(node, path).lv, { origin: lvOn(node, origin) });
    shareEqualBlocks(lvs.map(({ path }) => lvOn(node, path)));
    createDatasets(node, datasets);
    node.sync();
  }
  for (const node of sim.nodes) node.crash();
  await sim.wait(Math.max(0, atMs - sim.clock.now()) + 60_000);
  for (const { name, isOn } of nodes) if (isOn) sim.node(name).boot();
  await sim.wait(90_000);
}
