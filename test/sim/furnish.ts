import { basename } from "node:path/posix";
import {
  allVolumesOf,
  type GuestConfig,
  type GuestVolume,
  nextSettings,
  propertiesOf,
  sizeOf,
  snapshotNames,
  volumesOf,
} from "../../src/pve/guests/config.ts";
import { isoPathOf, pciAddress, wordsOf } from "./guest-needs.ts";
import { POOL_BYTES } from "./pool-space.ts";
import { HARDWARE } from "./programs/node-facts.ts";
import { takeOnDisk } from "./programs/snapshots.ts";
import { takeSnapshot } from "./programs/zfs.ts";
import {
  allocate,
  datasetOf,
  findVolume,
  hasZfsDataset,
  isOnThin,
  keyOf,
  kindOf,
  placeOf,
} from "./storages.ts";
import { DISK_BYTES, lvOn } from "./thin-pools.ts";
import type { SimNode } from "./world.ts";

/* Gives a node whatever a guest's configuration names, so that the guest can start there. */

/** Creates the missing volumes with the owner's snapshots. `dataOf` returns the writes that each one contains. */
export function createVolumes(
  node: SimNode,
  config: GuestConfig,
  dataOf: (volume: GuestVolume, size: number) => readonly string[],
  isWanted: (volume: GuestVolume) => boolean = () => true,
): void {
  for (const volume of allVolumesOf(config).filter(isWanted)) {
    const { volid } = volume;
    if (!kindOf(node, volid) || findVolume(node, volid)) continue;
    const size = sizeOf(volume) || DISK_BYTES;
    const dataset = datasetOf(node, volume.storageId ?? "");
    if (dataset && !hasZfsDataset(node, dataset))
      node.zfsPools.set(dataset.replace(/\/.*/, ""), { totalBytes: POOL_BYTES, otherBytes: 0 });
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
export function createHostParts(node: SimNode, config: GuestConfig, withOptional = true): void {
  const settings = new Map([...config.settings, ...nextSettings(config)]);
  const append = (path: string, line: string) => node.write(path, `${node.read(path) ?? ""}${line}\n`);
  const create = (path: string, isDirectory: boolean) => {
    if (!node.has(path)) node.write(isDirectory ? `${path}/data` : path, `of ${node.name}`);
  };
  for (const volume of volumesOf({ settings })) {
    const path = volume.volid.startsWith("/") ? volume.volid : isoPathOf(node, volume);
    if (path) create(path, volume.role === "mount" && !path.startsWith("/dev/"));
  }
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
    if (source.startsWith("/") && (withOptional || !options.includes("optional")))
      create(source, !options.includes("create=file"));
  for (const [kind, , first, count] of wordsOf(settings.get("lxc.idmap")))
    if (Number(first) < 100_000) append(`/etc/sub${kind}id`, `root:${first}:${count}`);
}
