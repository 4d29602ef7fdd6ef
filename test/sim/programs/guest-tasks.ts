import { basename } from "node:path/posix";
import { parseGuestConfig } from "../../../src/pve/guests/config.ts";
import { withSettings } from "../../../src/pve/guests/edit-config.ts";
import { type Call, Exit, type SimNode, type Volume, type World } from "../world.ts";
import { giveWay } from "./give-way.ts";
import { beginTask, configOn, THIN_POOL } from "./guests.ts";
import { destroyVolume, POOL } from "./zfs.ts";

/* What the simulated tasks of Proxmox have in common: the task list, the configuration, and the storages. */

/** In these clusters, each change to a storage takes long enough for every service to see the states around it. */
export const slowStorages = new WeakSet<World>();

export const isContainer = (node: SimNode, id: string) => configOn(node, id).path.includes("/lxc/");
export const parsedOn = (node: SimNode, id: string) => parseGuestConfig(configOn(node, id).text);

/** Changes the current settings with one write. */
export function editConfig(node: SimNode, id: string, changes: Record<string, string | undefined>): void {
  const { path, text } = configOn(node, id);
  node.write(path, withSettings(text, new Map(Object.entries(changes))));
}

/** Where the volume with this ID is kept. */
export function placeOf(node: SimNode, volid: string): readonly [Map<string, Volume>, string] {
  const [storage, name = ""] = volid.split(":");
  if (storage === "shared") return [node.world.shared, volid];
  if (storage !== "local-zfs" && storage !== "local-lvm")
    throw new Exit(`storage '${storage}' does not exist`, 255);
  return [node.volumes, `${storage === "local-zfs" ? POOL : THIN_POOL}/${basename(name)}`];
}

export function findVolume(node: SimNode, volid: string): Volume | undefined {
  const [volumes, name] = placeOf(node, volid);
  return volumes.get(name);
}

export function openVolume(node: SimNode, volid: string): Volume {
  const volume = findVolume(node, volid);
  if (!volume) throw new Exit(`volume '${volid}' does not exist`, 255);
  return volume;
}

/** The ID that the guest's next disk on that storage gets. */
export function freeVolid(node: SimNode, storage: string, id: string): string {
  const prefix = storage === "local-zfs" && isContainer(node, id) ? "subvol" : "vm";
  const isTaken = (number: number) =>
    ["vm", "subvol", "base", "basevol"].some((one) =>
      findVolume(node, `${storage}:${one}-${id}-disk-${number}`),
    );
  let number = 0;
  while (isTaken(number)) number += 1;
  return `${storage}:${prefix}-${id}-disk-${number}`;
}

/** The changes for which Proxmox takes a storage's lock. */
export interface Storages {
  allocate(volid: string, volume: Volume): Promise<void>;
  rename(volid: string, to: string): Promise<void>;
  free(volid: string): Promise<void>;
}

/** Without a `type`, the work is done by the API's own process, which is in no list. */
export async function inTask(
  call: Call,
  type: string | undefined,
  id: string,
  work: (storages: Storages) => Promise<void>,
): Promise<string> {
  const { world, node, sleep } = call;
  const endTask = type === undefined ? undefined : beginTask(call, type, id);
  const putBacks: (() => void)[] = [];
  const change = async (volid: string, action: (volumes: Map<string, Volume>, name: string) => unknown) => {
    if (slowStorages.has(world)) await sleep(5_000);
    putBacks.unshift(giveWay(node, type ?? "", id.replace(/-.*/, "")));
    action(...placeOf(node, volid));
    if (slowStorages.has(world)) await sleep(5_000);
  };
  let status = "failed";
  try {
    await work({
      allocate: (volid, volume) => change(volid, (volumes, name) => volumes.set(name, volume)),
      rename: (volid, to) =>
        change(volid, (volumes, name) => {
          if (findVolume(node, to)) throw new Exit(`cannot rename to '${to}': dataset already exists`, 255);
          volumes.set(placeOf(node, to)[1], openVolume(node, volid)).delete(name);
        }),
      free: (volid) =>
        change(volid, (volumes, name) =>
          node.volumes.has(name) ? destroyVolume(node, name) : volumes.delete(name),
        ),
    });
    status = "OK";
    return "";
  } finally {
    endTask?.(status);
    for (const putBack of putBacks) putBack();
  }
}
