/** The checks of devices that are passed through from the node. */

import { isSameOnEveryNode } from "../../cluster/storages/locate.ts";
import { isOn } from "../../pve/files/section-file.ts";
import { propertiesOf, type Settings, systemDiskOf } from "../../pve/guests/config.ts";
import { keyIs } from "../../pve/traits/config-keys.ts";
import { cloneAt } from "../../storage-tools/mirror-names.ts";
import { mappedEntry } from "../directories.ts";
import type { Hardware } from "../node-facts.ts";
import type { Check, Context } from "./context.ts";
import { whyPathIsLost } from "./storages.ts";

/** Why the guest cannot have this path of its own node on the other one. It is undefined if it can. */
export function whyNotPath(context: Context, path: string, isMarkedShared = false): string | undefined {
  const { node, options } = context;
  if (!isMarkedShared && !context.isOrigin && !isSameOnEveryNode(path))
    return `${path} belongs to ${context.origin}`;
  const kind = context.fileKind(path);
  if (
    kind === "empty" &&
    isMarkedShared &&
    !context.isOrigin &&
    options.home?.files.get(path)?.kind !== "empty"
  )
    context.unknowns.add(`${path} is empty on ${node.name}, so its file system may not be mounted there`);
  return kind === "absent" ? `${node.name} has no ${path}` : undefined;
}

export const checkContainerDevice: Check = (context, key, value) => {
  const why = whyNotPath(context, propertiesOf(value, "path").get("path") ?? "");
  if (why) context.omit("device", key, why, `if it can do without ${key}, ${context.set("--delete", key)}`);
};

/** A device that is named directly. On another node, the same address may be that node's own network card or disk. */
function omitLocalDevice(context: Context, key: string, remedy = ""): void {
  const why = `${key} is a local device of ${context.origin}`;
  const fix = `${remedy}if it can do without ${key}, ${context.set("--delete", key)}`;
  if (context.isPlanned) context.blockMigration({ key, why, fix });
  else context.omit("device", key, why, fix);
}

const USE_MAPPING =
  "use a resource mapping with a device on each node (Datacenter > Resource Mappings); or, ";

export const checkPort: Check = (context, key, path) => {
  if (path === "socket") return;
  if (!context.isOrigin) return omitLocalDevice(context, key);
  const why = whyNotPath(context, path);
  if (why) context.omit("device", key, why, `plug the device into ${context.node.name}`);
};

export const checkUsb: Check = (context, key, value) => {
  const usb = propertiesOf(value, "host");
  const mapping = usb.get("mapping");
  if (mapping === undefined) {
    if (!/^spice$/i.test(usb.get("host") ?? "") && !context.isOrigin)
      omitLocalDevice(context, key, USE_MAPPING);
    return;
  }
  checkMapping(context, key, "usb", mapping, (entry) => {
    const devices = context.hardware()?.usb;
    const [id = "", port] = [entry.get("id")?.toLowerCase(), entry.get("path")];
    const isThere = !devices || (port ? devices.get(port) === id : [...devices.values()].includes(id));
    return isThere
      ? undefined
      : `the USB device ${id} is not plugged into ${context.node.name}${port ? ` at ${port}` : ""}`;
  });
};

export const checkPci: Check = (context, key, value) => {
  const { name } = context.node;
  const pci = propertiesOf(value, "host");
  const mapping = pci.get("mapping");
  if (mapping === undefined && !context.isOrigin) return omitLocalDevice(context, key, USE_MAPPING);
  const rom = pci.has("romfile") && whyNotPath(context, `/usr/share/kvm/${pci.get("romfile")}`, true);
  if (rom) return context.omit("device", key, rom, `copy that file to ${name}`);
  const whyNot = (entry: Settings) => {
    const hardware = context.hardware();
    return hardware && whyNotPci(hardware, name, entry, pci.has("mdev"));
  };
  if (mapping !== undefined) return checkMapping(context, key, "pci", mapping, whyNot);
  const why = whyNot(new Map([["path", pci.get("host") ?? ""]]));
  if (why) context.omit("device", key, why, `install the device in ${name}, and enable its IOMMU`);
};

/** Proxmox compares the device with what the mapping has recorded about it. */
function whyNotPci(
  { pci }: Hardware,
  node: string,
  entry: Settings,
  isMediated: boolean,
): string | undefined {
  const [path = ""] = entry.get("path")?.split(";") ?? [];
  const device = pci.get(path.replace(/^(?=\w+:\w+(?:\.|$))/, "0000:").replace(/:\w+$/, "$&.0"));
  if (!device) return `${node} has no PCI device ${path}`;
  if (device.iommuGroup === undefined && !isMediated) return `the IOMMU of ${node} is off`;
  const actual = { id: device.id, "subsystem-id": device.subsystem, iommugroup: device.iommuGroup };
  const differs = Object.entries(actual).find(
    ([key, value]) => entry.has("id") && entry.get(key)?.replaceAll("0x", "") !== value,
  );
  return differs && `the PCI device ${path} of ${node} does not match the mapping (${differs[0]})`;
}

export const checkVirtiofs: Check = (context, key, value) => {
  const { name } = context.node;
  const id = propertiesOf(value, "dirid").get("dirid") ?? "";
  if (context.hardware()?.features.has("virtiofsd") === false)
    return context.omit("data", key, `${name} has no virtiofsd`, `on ${name}: apt install virtiofsd`);
  const own = mappedEntry(context.cluster.mappings.dir, id, context.origin)?.get("path") ?? "";
  checkMapping(context, key, "dir", id, (entry) => {
    const path = entry.get("path") ?? "";
    // A migration brings the files of a clone along, and a failover cannot.
    if (!context.isOrigin && !context.isPlanned && cloneAt(own)) return `${own} belongs to ${context.origin}`;
    return whyPathIsLost(context, path) ?? whyNotPath(context, path, true);
  });
};

function checkMapping(
  context: Context,
  key: string,
  type: "usb" | "pci" | "dir",
  id: string,
  whyNot: (entry: Settings) => string | undefined,
): void {
  const { name } = context.node;
  const mapping = context.cluster.mappings[type].find((one) => one.id === id);
  const entries = (mapping?.settings ?? [])
    .flatMap(([setting, value]) => (setting === "map" ? [propertiesOf(value)] : []))
    .filter((entry) => entry.get("node") === name)
    // The clone of an earlier failover is out of date.
    .filter((entry) => context.isOrigin || !cloneAt(entry.get("path") ?? ""));
  const kind = type === "dir" ? "data" : "device";
  const page = `Datacenter > ${type === "dir" ? "Directory" : "Resource"} Mappings`;
  if (entries.length === 0) {
    const [why, fix] = [
      `the mapping ${id} has no entry for ${name}`,
      `add ${name} to the mapping ${id} (${page})`,
    ];
    if (context.isPlanned && !context.isOrigin) context.blockMigration({ key, why, fix });
    else context.omit(kind, key, why, fix);
    return;
  }
  const why = entries.map(whyNot).find(Boolean);
  if (why) context.omit(kind, key, why, `provide it on ${name}, or correct the mapping ${id} (${page})`);
  else if (type === "pci" && mapping && !isOn(mapping, "mdev") && !context.isOrigin)
    context.remarks.add(`${key} needs a device of the mapping ${id} that no other VM on ${name} is using`);
}

/** A VM may have its system on a USB stick or a PCI disk controller. Call this after the checks of its devices. */
export function checkBootDevice(context: Context): void {
  const order = propertiesOf(context.settings.get("boot")).get("order")?.split(";") ?? [];
  const key = order.find((one) => keyIs(one, "onBus") && context.adjustments.has(one));
  const omitted = context.adjustments.get(key ?? "");
  if (key === undefined || !omitted) return;
  const disk = order.indexOf(systemDiskOf(context)?.slot ?? "");
  if (disk > order.indexOf(key))
    context.remarks.add(`${key} is first in its boot order, so it may not boot without that device`);
  if (disk >= 0) return;
  context.adjustments.delete(key);
  context.changeHardware(
    {
      key,
      why: `it boots from ${key}, and ${omitted.why}`,
      fix: "put its operating system on a virtual disk, and add that disk to its boot order",
    },
    omitted.summary,
    { [key]: undefined },
  );
}

export const checkRng: Check = (context, key, value) => {
  if (
    propertiesOf(value, "source").get("source") !== "/dev/hwrng" ||
    context.hardware()?.features.has("hwrng") !== false
  )
    return;
  const why = `${context.node.name} has no hardware random number generator`;
  const changed = value.replace("/dev/hwrng", "/dev/urandom");
  const fix = context.set(`--${key}`, changed);
  context.adjust({
    kind: "hardware",
    key,
    value: changed,
    summary: { with: `${key} from /dev/urandom` },
    why,
    fix,
  });
};

export const checkDisplay: Check = (context, key, value) => {
  if (
    propertiesOf(value, "type").get("type") !== "virtio-gl" ||
    context.hardware()?.features.has("gl") !== false
  )
    return;
  const { name } = context.node;
  context.adjust({
    kind: "hardware",
    key,
    value: value.replace("virtio-gl", "virtio"),
    summary: { without: "3D acceleration" },
    why: `${name} lacks a GPU or the OpenGL libraries`,
    fix: `if ${name} has a GPU, run there: apt install libgl1 libegl1. Otherwise, ${context.set("--vga", "virtio")}`,
  });
};

/** The node creates the memory, but Proxmox counts it as a local device. */
export const checkSharedMemory: Check = (context, key) => {
  context.blockMigration({
    key,
    why: `${key} shares memory with ${context.guest.home}`,
    fix: context.set("--delete", key),
  });
};
