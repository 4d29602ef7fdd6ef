import { basename } from "node:path/posix";
import {
  allVolumesOf,
  type GuestConfig,
  type GuestVolume,
  propertiesOf,
  sizeOf,
  snapshotNames,
  volumesOf,
} from "../../src/pve/guests/config.ts";
import { HARDWARE } from "./programs/node-facts.ts";
import { takeOnDisk } from "./programs/snapshots.ts";
import { takeSnapshot } from "./programs/zfs.ts";
import { allocate, findVolume, isOnThin, keyOf, kindOf, placeOf } from "./storages.ts";
import { DISK_BYTES, lvOn } from "./thin-pools.ts";
import type { SimNode } from "./world.ts";

/* Gives a node whatever a guest's configuration names, so that the guest can start there. */

/** Creates the missing volumes with the owner's snapshots. `dataOf` returns the writes that each one contains. */
export function createVolumes(
  node: SimNode,
  config: GuestConfig,
  dataOf: (volume: GuestVolume, size: number) => readonly string[],
): void {
  for (const volume of allVolumesOf(config)) {
    const { volid } = volume;
    if (!kindOf(node, volid) || findVolume(node, volid)) continue;
    const size = sizeOf(volume) || DISK_BYTES;
    allocate(node, volid, { data: dataOf(volume, size), snapshots: [], size });
    if (placeOf(node, volid)[0] !== node.volumes) continue;
    const key = keyOf(node, volid);
    for (const name of snapshotNames(config)) {
      const disks = volumesOf({ settings: config.sections.get(name) ?? new Map() });
      if (disks.some((one) => one.volid === volid && one.role !== "memory" && !one.isCdrom))
        takeOnDisk(node, key, name);
    }
    if (!basename(key).startsWith("base")) continue;
    if (isOnThin(node, volid))
      Object.assign(lvOn(node, key).lv, { isReadOnly: true, skipsActivation: true, isActive: false });
    else takeSnapshot(node, `${key}@__base__`);
  }
}

/** Creates the directories of bind mounts and the devices, and allows the ID mappings. */
export function createHostParts(node: SimNode, { settings }: GuestConfig): void {
  const append = (path: string, line: string) => node.write(path, `${node.read(path) ?? ""}${line}\n`);
  const create = (path: string, isDirectory: boolean) => {
    if (!node.has(path)) node.write(isDirectory ? `${path}/data` : path, `of ${node.name}`);
  };
  for (const { volid, role } of volumesOf({ settings }))
    if (volid.startsWith("/")) create(volid, role === "mount" && !volid.startsWith("/dev/"));
  for (const [key, value] of settings) {
    const properties = propertiesOf(value, "host");
    const [host = "", rom] = [properties.get("host") ?? properties.get("path"), properties.get("romfile")];
    if (/^(?:dev|serial|parallel)\d/.test(key) && host.startsWith("/")) create(host, false);
    if (/^usb\d/.test(key) && host.includes(":"))
      append(HARDWARE, `usb 1-${node.world.nextSerial()} ${host}`);
    if (/^hostpci\d/.test(key) && host)
      for (const one of host.split(";")) append(HARDWARE, `pci ${pciAddress(one)} 1209:0001 1209:0001 1`);
    if (rom) create(`/usr/share/kvm/${rom}`, false);
  }
  for (const [source = "", , , options = ""] of wordsOf(settings.get("lxc.mount.entry")))
    if (source.startsWith("/")) create(source, !options.includes("create=file"));
  for (const [kind, , first, count] of wordsOf(settings.get("lxc.idmap")))
    if (Number(first) < 100_000) append(`/etc/sub${kind}id`, `root:${first}:${count}`);
}

/** The words of each line of one of LXC's own settings. */
export const wordsOf = (value: string | undefined) =>
  value?.split("\n").map((line) => line.split(/\s+/)) ?? [];

/** The domain may be left out, and an address without a function means all functions. */
export const pciAddress = (given: string) =>
  given.replace(/^(?=\w+:\w+(?:\.|$))/, "0000:").replace(/:\w+$/, "$&.0");
