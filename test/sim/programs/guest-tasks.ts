import { parseGuestConfig } from "../../../src/pve/guests/config.ts";
import { withSettings } from "../../../src/pve/guests/edit-config.ts";
import { allocate, findVolume, freeVolume, nextVolid, openVolume, placeOf } from "../storages.ts";
import { type Call, Exit, type SimNode, type Volume, type World } from "../world.ts";
import { giveWay } from "./give-way.ts";
import { writeConfig } from "./guest-identity.ts";
import { ACTIVE_TASKS, beginTask, configOn, upidOf } from "./guests.ts";

/* What the simulated tasks of Proxmox have in common: the task list, the configuration, and the storages. */

/** In these clusters, each change to a storage takes long enough for every service to see the states around it. */
export const slowStorages = new WeakSet<World>();

export const isContainer = (node: SimNode, id: string) => configOn(node, id).path.includes("/lxc/");
export const parsedOn = (node: SimNode, id: string) => parseGuestConfig(configOn(node, id).text);

/** Changes the current settings with one write. */
export function editConfig(node: SimNode, id: string, changes: Record<string, string | undefined>): void {
  const { path, text } = configOn(node, id);
  writeConfig(node, path, withSettings(text, new Map(Object.entries(changes))));
}

/** A backup job works on the guest until the result is called. Its task has no VMID. */
export const beginBackupJob = (node: SimNode, id: string) => lockByTask(node, id, "backup", "vzdump", "");

/** A task of this type holds a lock of the guest until the result is called. */
export function lockByTask(node: SimNode, id: string, lock: string, type: string, taskId = id): () => void {
  const line = `${upidOf(node, type, taskId, node.world.seconds)} 0\n`;
  node.write(ACTIVE_TASKS, line + (node.read(ACTIVE_TASKS) ?? ""));
  editConfig(node, id, { lock });
  return () => {
    // A failover may have taken the guest meanwhile.
    editConfig(node.world.node(node.db.guests.get(id)?.node ?? node.name), id, { lock: undefined });
    node.write(ACTIVE_TASKS, node.read(ACTIVE_TASKS)?.replace(line, ""));
  };
}

/** The ID that the guest's next disk on that storage gets. */
export function freeVolid(node: SimNode, storage: string, id: string, format?: string): string {
  return nextVolid(node, storage, id, isContainer(node, id), format);
}

/** The changes for which Proxmox takes a storage's lock. */
export interface Storages {
  allocate(volid: string, volume: Volume, options?: string): Promise<void>;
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
      allocate: (volid, volume, options) => change(volid, () => allocate(node, volid, volume, options)),
      rename: (volid, to) =>
        change(volid, (volumes, name) => {
          if (findVolume(node, to)) throw new Exit(`cannot rename to '${to}': dataset already exists`, 255);
          volumes.set(placeOf(node, to)[1], openVolume(node, volid)).delete(name);
        }),
      free: (volid) => change(volid, () => freeVolume(node, volid)),
    });
    status = "OK";
    return "";
  } finally {
    endTask?.(status);
    for (const putBack of putBacks) putBack();
  }
}
