import {
  allVolumesOf,
  type GuestConfig,
  type GuestVolume,
  isReplicated,
  isSet,
  nextSettings,
  parseGuestConfig,
  propertiesOf,
  snapshotNames,
  volumesOf,
} from "../../src/pve/guests/config.ts";
import type { Database } from "./database.ts";
import { mappedPath } from "./guest-directories.ts";
import { HARDWARE } from "./programs/node-facts.ts";
import { assertContent, assertEnabledOn, directoryOf, isShared, sectionOf } from "./storage-config.ts";
import { assertActive } from "./storage-status.ts";
import { datasetOf, findVolume, kindOf } from "./storages.ts";
import { mapped } from "./thin-migration.ts";
import { Exit, type SimNode } from "./world.ts";

/*
 * What Proxmox demands of a guest's disks, mounts and devices before it starts, replicates or migrates the guest. Sources:
 * docs/dev/facts/proxmox.md#what-stops-a-start, #migration-and-replication and #copying-local-disks.
 */

function refuse(message: string): never {
  throw new Exit(message, 255);
}

function configIn(db: Database, id: string, text?: string): { config: GuestConfig; isContainer: boolean } {
  const path = db.guests.get(id)?.path ?? "";
  return { config: parseGuestConfig(text ?? db.files.get(path) ?? ""), isContainer: path.includes("/lxc/") };
}

const ownerOf = (volid: string) => /(?:vm|subvol|base|basevol)-(\d+)-[^/]*$/.exec(volid)?.[1];

/** The words of each line of one of LXC's own settings. */
export const wordsOf = (value: string | undefined) =>
  value?.split("\n").map((line) => line.split(/\s+/)) ?? [];

/** The domain may be left out, and an address without a function means all functions. */
export const pciAddress = (given: string) =>
  given.replace(/^(?=\w+:\w+(?:\.|$))/, "0000:").replace(/:\w+$/, "$&.0");

/** The file of an ISO image on a node's own storage. */
export function isoPathOf(node: SimNode, { storageId = "", volid }: GuestVolume): string | undefined {
  const [section, name] = [sectionOf(node, storageId), /:iso\/(.+)/.exec(volid)?.[1]];
  return section && name && !isShared(section) ? `${directoryOf(section)}/template/iso/${name}` : undefined;
}

/** Checks all but the existence of the volumes. A missing USB device does not stop a VM, and only the mappings of tailmox are checked. */
export function assertStartable(node: SimNode, id: string, text?: string): void {
  const { config, isContainer } = configIn(node.db, id, text);
  const settings = nextSettings(config);
  for (const volume of volumesOf({ settings }).filter(({ role }) => role !== "unused")) {
    const { volid, storageId } = volume;
    if (storageId !== undefined) assertActive(node, storageId);
    const path = volid.startsWith("/") ? volid : isoPathOf(node, volume);
    if (path && !node.has(path))
      refuse(isContainer ? `directory '${path}' does not exist` : `start failed: could not open '${path}'`);
  }
  for (const [key, value] of settings) {
    const properties = propertiesOf(value, "host");
    const [host = "", rom] = [properties.get("host") ?? properties.get("path"), properties.get("romfile")];
    if (/^(?:dev|serial|parallel)\d/.test(key) && host.startsWith("/") && !node.has(host))
      refuse(`Device ${host} does not exist`);
    for (const one of /^hostpci\d/.test(key) && host ? host.split(";") : [])
      if (!node.read(HARDWARE)?.includes(`pci ${pciAddress(one)} `))
        refuse(`no PCI device found for '${one}'`);
    const mapping = key.startsWith("virtiofs") ? propertiesOf(value, "dirid").get("dirid") : undefined;
    const shared = mapping && mappedPath(node, mapping);
    if (mapping && !shared) refuse(`No directory mapping for node ${node.name}.`);
    if (shared && !node.has(shared)) refuse(`directory mapping invalid: Path ${shared} does not exist`);
    if (rom && !node.has(`/usr/share/kvm/${rom}`)) refuse(`start failed: failed to find romfile "${rom}"`);
  }
  for (const [source = "", , , options = ""] of wordsOf(settings.get("lxc.mount.entry")))
    if (
      source.startsWith("/") &&
      !options.split(",").includes("optional") &&
      !node.has(source.replaceAll("\\040", " "))
    )
      refuse(`startup for container '${id}' failed: Failed to mount "${source}"`);
  for (const key of ["lxc.hook.pre-start", "lxc.hook.pre-mount", "lxc.hook.mount", "lxc.hook.autodev"])
    for (const words of wordsOf(settings.get(key)))
      if (failsOn(node, words)) refuse(`startup for container '${id}' failed: Failed to run ${key}`);
  for (const [kind = "", , first, count] of wordsOf(settings.get("lxc.idmap")))
    if (!mayMap(node, kind, Number(first), Number(first) + Number(count)))
      refuse(`startup for container '${id}' failed: new${kind}idmap: ${kind}id range not allowed`);
}

/** A hook fails if its program consists of `exit 1`, or if it is about an NVIDIA card that the node lacks. */
function failsOn(node: SimNode, words: readonly string[]): boolean {
  const isForCard = words.some((word) => word.includes("nvidia"));
  return isForCard ? !node.read(HARDWARE)?.includes(" 10de:") : node.read(words[0] ?? "") === "exit 1";
}

function mayMap(node: SimNode, kind: string, first: number, end: number): boolean {
  const ranges = [...(node.read(`/etc/sub${kind}id`) ?? "").matchAll(/^root:(\d+):(\d+)$/gm)]
    .map(([, from, count]) => [Number(from), Number(from) + Number(count)] as const)
    .sort(([a], [b]) => a - b);
  return ranges.reduce((at, [from, to]) => (from <= at ? Math.max(at, to) : at), first) >= end;
}

/** The volumes that a job of Proxmox sends, and the reason why it fails, if it does. */
export function replicableOf(db: Database, id: string): { volids: string[]; obstacle: string | undefined } {
  const { config, isContainer } = configIn(db, id);
  // A container's pending changes do not count, but a VM's do.
  const sections = isContainer ? snapshotNames(config) : [...config.sections.keys()];
  const volumes = [config.settings, ...sections.flatMap((name) => config.sections.get(name) ?? [])]
    .flatMap((settings) => volumesOf({ settings }))
    .filter((volume) => !volume.isCdrom && isReplicated(volume));
  const [volids, obstacles] = [new Set<string>(), [] as string[]];
  for (const { volid, storageId } of volumes) {
    const section = sectionOf({ db }, storageId ?? "");
    if (storageId === undefined)
      obstacles.push(
        isContainer
          ? `unable to replicate mountpoint type '${volid.startsWith("/dev/") ? "device" : "bind"}'`
          : `unable to replicate local file/device '${volid}'`,
      );
    else if (storageId === "shared" || (section && isShared(section)) || ownerOf(volid) !== id) continue;
    else if (datasetOf({ db }, storageId)) volids.add(volid);
    else obstacles.push(`missing replicate feature on volume '${volid}'`);
  }
  return { volids: [...volids], obstacle: obstacles[0] };
}

export interface Migration {
  /** The value of --targetstorage. */
  readonly storageMap?: string;
  readonly isForced?: boolean;
}

export function assertMigratable(source: SimNode, target: SimNode, id: string, options: Migration): void {
  const { config, isContainer } = configIn(source.db, id);
  const devices = [...config.settings].filter(
    ([key, value]) =>
      /^(?:usb|hostpci|serial|parallel)\d/.test(key) && !/mapping=|spice|^socket$/i.test(value),
  );
  if (devices.length > 0 && (source.running.has(id) || !options.isForced))
    refuse(`can't migrate VM which uses local devices: ${devices.map(([key]) => key).join(", ")}`);
  for (const { slot, volid, options: flags } of isContainer ? volumesOf(config) : allVolumesOf(config)) {
    if (!volid.startsWith("/") || isSet({ settings: flags }, "shared")) continue;
    if (!isContainer) refuse(`can't migrate local disk '${volid}': local file/device`);
    refuse(`cannot migrate local ${volid.startsWith("/dev/") ? "device" : "bind"} mount point '${slot}'`);
  }
  for (const { volid, storageId, isCdrom } of allVolumesOf(config)) {
    if (storageId === undefined) continue;
    const section = sectionOf(source, storageId);
    assertEnabledOn(source, storageId);
    if (storageId === "shared" || (section && isShared(section))) {
      // Only the start on the target finds out whether it reaches the server.
      (source.running.has(id) ? assertActive : assertEnabledOn)(target, storageId);
      continue;
    }
    const to = mapped(options.storageMap ?? "", storageId);
    assertActive(target, to);
    if (isCdrom && !kindOf(source, volid)) refuse(`can't migrate local disk '${volid}': local cdrom image`);
    assertContent(target, to, isContainer ? "rootdir" : "images");
    if (ownerOf(volid) !== id)
      refuse(`can't migrate local disk '${volid}': owned by other guest (owner = ${ownerOf(volid)})`);
    if (!isCdrom && kindOf(source, volid) && !findVolume(source, volid))
      refuse(`can't migrate local disk '${volid}': the volume does not exist`);
  }
}
