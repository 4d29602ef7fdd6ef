import { allVolumesOf, volumeRole, withProperty } from "../../../src/pve/guests/config.ts";
import { findVolume, isOnThin, keyOf, openVolume, sizeIn } from "../storages.ts";
import { lvOn } from "../thin-pools.ts";
import { type Call, Exit, type Program, type SimNode } from "../world.ts";
import { editConfig, freeVolid, inTask, isContainer, parsedOn, type Storages } from "./guest-tasks.ts";
import { assertUnlocked, disksOn } from "./guests.ts";
import { ignoreExit, jobsOf, settingsOf } from "./replication.ts";
import { destroySnapshot } from "./zfs.ts";

/* Adding, detaching, removing, resizing, moving and reassigning disks (docs/facts/proxmox.md#disks-templates-and-clones). */

export const COPY_MS = 20_000;

export function diskAt(node: SimNode, id: string, slot: string) {
  const value = parsedOn(node, id).settings.get(slot);
  if (value === undefined) throw new Exit(`disk '${slot}' does not exist`, 255);
  const [volid = ""] = value.split(",");
  return { volid, options: value.slice(volid.length) };
}

function isInSnapshot(node: SimNode, id: string, volid: string): boolean {
  return allVolumesOf({ ...parsedOn(node, id), settings: new Map() }).some((one) => one.volid === volid);
}

export function asUnused(node: SimNode, id: string, volid: string): Record<string, string> {
  const { settings } = parsedOn(node, id);
  let number = 0;
  while (settings.has(`unused${number}`)) number += 1;
  return { [`unused${number}`]: volid };
}

function hotplug(node: SimNode, id: string): void {
  if (node.running.has(id)) node.running.set(id, disksOn(node, id));
}

/** Allocates a disk that is given as STORAGE:GIB, and returns the value for the configuration. */
export async function allocated(
  node: SimNode,
  storages: Storages,
  id: string,
  value: string,
): Promise<string> {
  const [, storage, gib, options] = /^([\w-]+):([\d.]+)(,.*|)$/.exec(value) ?? [];
  if (storage === undefined) return value;
  const volid = freeVolid(node, storage, id);
  await storages.allocate(volid, { data: ["empty"], snapshots: [] }, `size=${gib}G`);
  return `${volid}${options},size=${Number(gib) * 1024}M`;
}

function assertReplicable(node: SimNode, id: string, value: string): void {
  if (jobsOf(node.db, id).length === 0 || /^(?:local-zfs|shared):|replicate=0|media=cdrom/.test(value))
    return;
  const kind =
    value.startsWith("/") && !isContainer(node, id) ? "non-managed/pass-through" : "non-replicatable";
  throw new Exit(`cannot add ${kind} volume to a replicated VM`, 255);
}

/** `qm set` and `pct set` start no task. */
function setDisk(call: Call, id: string, slot: string, value: string | null): Promise<string> {
  const { node } = call;
  assertUnlocked(node, id);
  return inTask(call, undefined, id, async (storages) => {
    if (value !== null) {
      assertReplicable(node, id, value);
      const [unused = slot] =
        [...parsedOn(node, id).settings].find(
          ([key, volid]) => volumeRole(key) === "unused" && volid === value.split(",")[0],
        ) ?? [];
      editConfig(node, id, { [unused]: undefined, [slot]: await allocated(node, storages, id, value) });
      return hotplug(node, id);
    }
    const { volid } = diskAt(node, id, slot);
    if (volumeRole(slot) !== "unused") {
      if (isContainer(node, id) && node.running.has(id)) throw new Error("pending changes are not simulated");
      editConfig(node, id, {
        [slot]: undefined,
        ...(volid.includes(`-${id}-disk-`) && asUnused(node, id, volid)),
      });
      return hotplug(node, id);
    }
    // A container only loses the entry.
    if (!isInSnapshot(node, id, volid)) await storages.free(volid);
    else if (!isContainer(node, id))
      throw new Exit(`unable to delete '${volid}' - volume is still in use (snapshot?)`, 255);
    editConfig(node, id, { [slot]: undefined });
  });
}

/** Only a container is locked meanwhile, and only a container lists a source that could not be freed. */
function move(call: Call, id: string, slot: string, storage: string, mustDelete: boolean): Promise<string> {
  const { node, sleep } = call;
  assertUnlocked(node, id);
  const isCt = isContainer(node, id);
  const { volid, options } = diskAt(node, id, slot);
  if (isCt && node.running.has(id)) throw new Exit("cannot move volumes of a running container", 255);
  if (!isCt && volid.startsWith(`${storage}:`))
    throw new Exit("you can't move to the same storage with same format", 255);
  if (mustDelete && isInSnapshot(node, id, volid))
    throw new Exit(`you can't move a ${isCt ? "volume" : "disk"} with snapshots and delete the source`, 255);
  const [source, moved] = [openVolume(node, volid), freeVolid(node, storage, id)];
  if (isCt) editConfig(node, id, { lock: "disk" });
  return inTask(call, isCt ? "move_volume" : "qmmove", id, async (storages) => {
    await storages.allocate(moved, { data: [], snapshots: [] }, options);
    await sleep(COPY_MS);
    try {
      openVolume(node, moved).data = source.data;
      editConfig(node, id, { [slot]: moved + options, ...(!mustDelete && asUnused(node, id, volid)) });
    } catch (error) {
      await storages.free(moved).catch(ignoreExit);
      throw error;
    }
    hotplug(node, id);
    if (mustDelete) await storages.free(volid).catch(ignoreExit);
    if (isCt)
      editConfig(node, id, {
        lock: undefined,
        ...(mustDelete && findVolume(node, volid) && asUnused(node, id, volid)),
      });
  });
}

function reassign(call: Call, id: string, slot: string, target: string): Promise<string> {
  const { node } = call;
  for (const guest of [id, target]) assertUnlocked(node, guest);
  const { volid, options } = diskAt(node, id, slot);
  if (parsedOn(node, target).settings.has(slot))
    throw new Exit(`Target disk key '${slot}' is already in use`, 255);
  if (isInSnapshot(node, id, volid)) throw new Exit("Can't move disk used by a snapshot to another VM", 255);
  if (node.running.has(id) && volumeRole(slot) !== "unused")
    throw new Exit("Cannot move disk to another VM while the source VM is running - detach first", 255);
  if (jobsOf(node.db, target).length > 0 && !volid.startsWith("local-zfs:"))
    throw new Exit("Cannot move disk to a replicated VM. Storage does not support replication!", 255);
  const type = isContainer(node, id) ? "move_volume" : "qmmove";
  return inTask(call, type, `${id}-${slot}>${target}-${slot}`, async (storages) => {
    const renamed = freeVolid(node, volid.split(":")[0] ?? "", target);
    await storages.rename(volid, renamed);
    editConfig(node, id, { [slot]: undefined });
    editConfig(node, target, { [slot]: renamed + options });
    hotplug(node, target);
    const volume = openVolume(node, renamed);
    for (const one of volume.snapshots)
      if (one.name.startsWith("__replicate_")) destroySnapshot(node, volume, one);
  });
}

const diskCommand: Program = (call) => {
  const { node, args } = call;
  const [verb, id = "", slot = "", operand = ""] = args;
  if (verb === "set") {
    const [key = "", value = null] = Object.entries(settingsOf(args))[0] ?? [];
    return args.length === 4 && volumeRole(key) ? setDisk(call, id, key, value) : undefined;
  }
  if (verb === "resize")
    return inTask(call, "resize", id, async () => {
      assertUnlocked(node, id);
      const { volid, options } = diskAt(node, id, slot);
      if (isOnThin(node, volid)) {
        const [volume, size] = [lvOn(node, keyOf(node, volid)), sizeIn(`size=${operand}`)];
        if (size < volume.size) throw new Exit("shrinking disks is not supported", 255);
        volume.size = size;
      }
      editConfig(node, id, { [slot]: withProperty(volid + options, "size", operand) });
    });
  if (verb !== "move-disk" && verb !== "move-volume") return undefined;
  const target = settingsOf(args)["target-vmid"];
  return target ? reassign(call, id, slot, target) : move(call, id, slot, operand, args.includes("--delete"));
};

export const overrides: Record<string, Program> = { qm: diskCommand, pct: diskCommand };
