/** Names the data that a failover leaves out of a guest, and says whether its owner has chosen that. */

import type { ClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { listed, size } from "../format.ts";
import { unix } from "../host/unix-text.ts";
import { type GuestVolume, nextSettings, propertiesOf, sizeOf, volumesOf } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { haveSameMarks, marksOf } from "../pve/guests/identity.ts";
import { keyIs, needOf } from "../pve/traits/config-keys.ts";
import { holdsData } from "../replica-plan/host-paths.ts";
import type { Adjustment, LeftOutItem } from "./assessment.ts";
import { mappedEntry } from "./directories.ts";

type Facts = Pick<ClusterFacts, "leftOut" | "mappings">;

/** Something that a setting takes from the guest's node. `path` is where that node has it. */
interface Taken {
  readonly id: string;
  readonly name: string;
  readonly path?: string | undefined;
  readonly bytes?: number;
}

/** Adds the items to an adjustment that leaves out data or a script. What holds no data is a device, and the reverse. */
export function withItems(facts: Facts, guest: GuestSetup, adjustment: Adjustment): Adjustment {
  const { kind, key, value, code, summary, until } = adjustment;
  if (kind !== "data" && kind !== "device" && kind !== "script") return adjustment;
  if (until !== undefined)
    return {
      ...adjustment,
      items: [{ id: key, name: summary.without ?? key, size: null, ...AWAITED, until }],
    };
  const mirrored = (adjustment.mirrors ?? []).map(({ source }) => source.line);
  const kept = [...(value?.split("\n") ?? []), ...mirrored];
  const lines = (nextSettings(guest).get(key) ?? "").split("\n").filter((line) => !kept.includes(line));
  const taken = lines.flatMap((line) =>
    kind === "script" ? scriptIn(line) : dataIn(facts, guest, key, line, kind === "data"),
  );
  if (taken.length === 0) return { ...adjustment, kind: "device" };
  // The next sync brings such a disk, so there is nothing to choose.
  const items = taken.map((one) => ({ ...itemOf(facts, guest, one), ...(code === "not-synced" && AWAITED) }));
  const isNamedByKey = kind !== "script" && summary.without === key && items[0]?.name !== key;
  return {
    ...adjustment,
    kind: kind === "script" ? kind : "data",
    items,
    summary: isNamedByKey ? { without: listed(items.map(formatItem)) } : summary,
  };
}

const AWAITED = { isChosen: false, isAwaited: true } as const;

/** The item for a volume that a replica is going to lack. */
export function volumeItem(facts: Facts, guest: GuestSetup, volume: GuestVolume): LeftOutItem {
  return itemOf(facts, guest, volumeTaken(volume));
}

/** Such as "/mnt/hdd/pictures (1.2 TB)". */
export function formatItem({ name, size }: Pick<LeftOutItem, "name" | "size">): string {
  return size === null ? name : `${name} (${size})`;
}

/** The directories of its node that hold data of the guest. */
export function directoriesOf(facts: Facts, guest: GuestSetup): string[] {
  return [...nextSettings(guest)]
    .flatMap(([key, value]) => value.split("\n").flatMap((line) => dataIn(facts, guest, key, line, false)))
    .flatMap(({ path }) => (path === undefined || path.startsWith("/dev/") ? [] : path));
}

/** The addresses of the PCI and USB devices that the guest takes from its node. */
export function devicesOf(facts: Facts, guest: GuestSetup): string[] {
  return [...nextSettings(guest)].flatMap(([key, value]) => addressOf(facts, guest, key, value) ?? []);
}

function addressOf(facts: Facts, guest: GuestSetup, key: string, value: string): string | undefined {
  if (!keyIs(key, "onBus")) return undefined;
  return (needOf(key) === "pci" ? pciAddressOf : usbAddressOf)(facts, guest, value);
}

/** The address on the guest's node of the PCI device that this value of hostpci names, such as "0000:01:00.0". */
function pciAddressOf({ mappings }: Facts, { home }: GuestSetup, value: string): string | undefined {
  const pci = propertiesOf(value, "host");
  const [path] =
    (pci.get("host") ?? mappedEntry(mappings.pci, pci.get("mapping"), home)?.get("path"))?.split(";") ?? [];
  const address = path?.replace(/^(?=\w+:\w+(?:\.|$))/, "0000:").replace(/:\w+$/, "$&.0");
  return /^[\da-f:.]+$/i.test(address ?? "") ? address?.toLowerCase() : undefined;
}

/** The port, such as "1-2", or else the IDs, such as "0bc2:ab38", of the USB device that this value of usb names. */
function usbAddressOf({ mappings }: Facts, { home }: GuestSetup, value: string): string | undefined {
  const usb = propertiesOf(value, "host");
  const mapped = mappedEntry(mappings.usb, usb.get("mapping"), home);
  const address = usb.get("host") ?? mapped?.get("path") ?? mapped?.get("id");
  return /^[\da-f]+[:-][\da-f.]+$/.exec(address?.toLowerCase().replaceAll("0x", "") ?? "")?.[0];
}

function itemOf(facts: Facts, guest: GuestSetup, { id, name, path, bytes }: Taken): LeftOutItem {
  const measured = facts.leftOut.hostData.find((one) => one.node === guest.home && one.id === path);
  return {
    ...{ id, name, size: bytes ? size(bytes) : (measured?.size ?? null) },
    isChosen: isLeftOutByChoice(facts, guest, id),
  };
}

/** Takes the volume, path or mapping as the guest's configuration spells it. */
export function isLeftOutByChoice(
  { leftOut }: Pick<Facts, "leftOut">,
  guest: GuestSetup,
  id: string,
): boolean {
  const choice = leftOut.choices.find((one) => one.guest === guest.id);
  return choice?.ids.includes(id) === true && haveSameMarks(choice.marks, marksOf(guest));
}

function scriptIn(line: string): Taken[] {
  const [id = ""] = line.split(unix(/\s/));
  return [{ id, name: id }];
}

/** `isData` decides for a kind of setting that is not known here. */
function dataIn(facts: Facts, guest: GuestSetup, key: string, line: string, isData: boolean): Taken[] {
  const [volume] = volumesOf({ settings: new Map([[key, line]]) });
  if (volume)
    return volume.storageId !== undefined || holdsData(volume.volid, true) ? [volumeTaken(volume)] : [];
  const need = needOf(key);
  if (need === "mountEntries" || need === "device") {
    const [path = ""] = (need === "device" ? (propertiesOf(line, "path").get("path") ?? "") : line).split(
      unix(/\s/),
    );
    return path.startsWith("/") && holdsData(path, false) ? [{ id: path, name: path, path }] : [];
  }
  if (need === "virtiofs") {
    const id = propertiesOf(line, "dirid").get("dirid") ?? "";
    const path = mappedEntry(facts.mappings.dir, id, guest.home)?.get("path");
    return [{ id, name: path ?? `the directory ${id}`, path }];
  }
  const address = addressOf(facts, guest, key, line);
  const [id = ""] = line.split(",");
  if (facts.leftOut.hostData.some((one) => one.node === guest.home && one.id === address))
    return [{ id, name: `${need === "usb" ? "the USB disk" : "the disks on the controller"} ${address}` }];
  return isData ? [{ id, name: key }] : [];
}

/** An owner knows a container's volume by its path in the container, and a VM's disk by its slot. */
function volumeTaken(volume: GuestVolume): Taken {
  const { slot, volid: id, storageId, options } = volume;
  const bytes = sizeOf(volume);
  return storageId === undefined
    ? { id, name: id, path: id, bytes }
    : { id, name: options.get("mp") ?? slot, bytes };
}
