import { isOn } from "../../../src/pve/files/section-file.ts";
import { allVolumesOf, volumeRole, withProperty } from "../../../src/pve/guests/config.ts";
import { assertContent, sectionOf } from "../storage-config.ts";
import { assertActive, spaceOn } from "../storage-status.ts";
import {
  findVolume,
  formatFor,
  isOnThin,
  keyOf,
  kindOf,
  openVolume,
  sizeIn,
  storageOf,
} from "../storages.ts";
import { lvOn } from "../thin-pools.ts";
import { bytesIn, type Call, Exit, type Program, type SimNode } from "../world.ts";
import { editConfig, freeVolid, inTask, isContainer, parsedOn, type Storages } from "./guest-tasks.ts";
import { assertUnlocked, configOn, disksOn, setOption } from "./guests.ts";
import { nextUnusedKey, setPending } from "./pending.ts";
import { ignoreExit, jobsOf, settingsOf } from "./replication.ts";
import { destroySnapshot } from "./zfs.ts";

/* Adding, detaching, removing, resizing, moving and reassigning disks (docs/dev/facts/proxmox.md#disks-templates-and-clones). */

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
  return { [nextUnusedKey(parsedOn(node, id).settings)]: volid };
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
  if (jobsOf(node.db, id).length === 0 || /replicate=0|media=cdrom/.test(value)) return;
  if (["zfs", "shared"].includes(kindOf(node, value) ?? "")) return;
  const kind =
    value.startsWith("/") && !isContainer(node, id) ? "non-managed/pass-through" : "non-replicatable";
  throw new Exit(`cannot add ${kind} volume to a replicated VM`, 255);
}

/** A running container only takes mount points and devices that are new. */
function staysPending(node: SimNode, id: string, key: string): boolean {
  const isMounted = /^(?:rootfs|mp\d+|dev\d+)$/.test(key) && parsedOn(node, id).settings.has(key);
  return isMounted && isContainer(node, id) && node.running.has(id);
}

async function set(call: Call, id: string): Promise<string> {
  const { node, args } = call;
  const { digest: _, revert, ...given } = settingsOf(args);
  for (const key of revert?.split(",") ?? []) setPending(node, configOn(node, id).path, key, undefined);
  for (const [keys, value] of Object.entries(given))
    for (const key of keys.split(",")) {
      if (volumeRole(key)) await setDisk(call, id, key, value);
      else if (staysPending(node, id, key)) setPending(node, configOn(node, id).path, key, value);
      else setOption(node, id, key, value);
    }
  return "";
}

/** `qm set` and `pct set` start no task. */
function setDisk(call: Call, id: string, slot: string, value: string | null): Promise<string> {
  const { node } = call;
  assertUnlocked(node, id);
  return inTask(call, undefined, id, async (storages) => {
    if (value !== null) assertReplicable(node, id, value);
    if (staysPending(node, id, slot)) return setPending(node, configOn(node, id).path, slot, value);
    if (value !== null) {
      const [unused = slot] =
        [...parsedOn(node, id).settings].find(
          ([key, volid]) => volumeRole(key) === "unused" && volid === value.split(",")[0],
        ) ?? [];
      editConfig(node, id, { [unused]: undefined, [slot]: await allocated(node, storages, id, value) });
      return hotplug(node, id);
    }
    const { volid } = diskAt(node, id, slot);
    if (volumeRole(slot) !== "unused") {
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

function assertMovable(node: SimNode, id: string, slot: string, storage: string, mustDelete: boolean): void {
  const [isCt, isRunning] = [isContainer(node, id), node.running.has(id)];
  const { volid, options } = diskAt(node, id, slot);
  const refusals = [
    [isCt && isRunning, "cannot move volumes of a running container"],
    [
      isCt && volumeRole(slot) === "unused",
      `cannot move volume '${slot}', only configured volumes can be moved`,
    ],
    [options.includes("media=cdrom") && !volid.includes("cloudinit"), "you can't move a cdrom"],
    [volid.startsWith("/"), `unable to parse volume ID '${volid}'`],
    [!isCt && storageOf(volid) === storage, "you can't move to the same storage with same format"],
    [
      mustDelete && isInSnapshot(node, id, volid),
      `you can't move a ${isCt ? "volume" : "disk"} with snapshots and delete the source`,
    ],
    [isRunning && slot === "tpmstate0", "cannot move TPM state while VM is running"],
    [
      formatFor(options) !== undefined && isOnThin(node, `${storage}:`),
      "lvcreate: --virtualsize may not be zero",
    ],
  ] as const;
  for (const [applies, message] of refusals) if (applies) throw new Exit(message, 255);
  for (const one of [storageOf(volid), storage]) assertActive(node, one);
  assertContent(node, storage, isCt ? "rootdir" : "images");
}

/** Proxmox does not look at the free space first. Only ZFS without thin provisioning reserves a VM's whole disk. */
function assertRoom(node: SimNode, id: string, storage: string, size: number, data: readonly string[]): void {
  const section = sectionOf(node, storage);
  const space = section && spaceOn(node, section);
  const isReserved = section?.type === "zfspool" && !isOn(section, "sparse") && !isContainer(node, id);
  if (!space || space.used + (isReserved ? size : bytesIn(data)) <= space.total) return;
  node.world.log.push(`${node.name}: (the storage ${storage} runs full)`);
  throw new Exit("storage migration failed: No space left on device", 255);
}

/** Only a container is locked meanwhile, and only a container lists a source that could not be freed. */
function move(call: Call, id: string, slot: string, storage: string, mustDelete: boolean): Promise<string> {
  const { node, sleep } = call;
  assertUnlocked(node, id);
  assertMovable(node, id, slot, storage, mustDelete);
  const isCt = isContainer(node, id);
  const { volid, options: before } = diskAt(node, id, slot);
  const [source, free] = [
    openVolume(node, volid),
    freeVolid(node, storage, id, /(?<=\.)qcow2$/.exec(volid)?.[0] ?? formatFor(before)),
  ];
  const moved = volid.includes("-cloudinit") ? free.replace(/disk-\d+/, "cloudinit") : free;
  if (findVolume(node, moved)) throw new Exit(`volume '${moved}' already exists`, 255);
  // LVM has extents of 4 MiB, which only shows in the size of an EFI disk.
  const options = isOnThin(node, moved) ? before.replace(/size=\d{1,3}K/, "size=4M") : before;
  const size = options.includes("size=") ? sizeIn(options) : (source.size ?? sizeIn(""));
  if (isCt) editConfig(node, id, { lock: "disk" });
  return inTask(call, isCt ? "move_volume" : "qmmove", id, async (storages) => {
    try {
      await storages.allocate(moved, { data: [], snapshots: [], ...(isOnThin(node, moved) && { size }) });
      await sleep(COPY_MS);
      assertRoom(node, id, storage, size, source.data);
      openVolume(node, moved).data = source.data;
      editConfig(node, id, { [slot]: moved + options, ...(!mustDelete && asUnused(node, id, volid)) });
    } catch (error) {
      await storages.free(moved).catch(ignoreExit);
      if (isCt && node.canWrite) editConfig(node, id, { lock: undefined });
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
  // `qm disk move` is the present name of `qm move-disk`.
  const [verb, id = "", slot = "", operand = ""] =
    args[0] === "disk" ? [args[1] === "move" ? "move-disk" : args[1], ...args.slice(2)] : args;
  if (verb === "set") return set(call, id);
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
  const mustDelete = args.includes("--delete") && args[args.indexOf("--delete") + 1] !== "0";
  return target ? reassign(call, id, slot, target) : move(call, id, slot, operand, mustDelete);
};

export const overrides: Record<string, Program> = { qm: diskCommand, pct: diskCommand };
