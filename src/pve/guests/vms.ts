/** Virtual machines as Proxmox's API describes them. It works on a host that is in no cluster, too. */

import { z } from "zod";
import type { Reader } from "../../host/host.ts";
import { pveshGet } from "../ask.ts";
import {
  disksOf,
  type GuestVolume,
  isSet,
  macsOf,
  memoryBytesOf,
  networkCardsOf,
  parseGuestConfig,
  sizeOf,
  volumesOf,
} from "./config.ts";
import { type GuestId, readConfigFiles } from "./guest.ts";

export interface VmRow {
  readonly vmid: number;
  readonly name: string;
}

/**
 * A "paused" VM holds its memory but does not run. Any other value is Proxmox's own
 * (docs/dev/facts/proxmox.md#virtual-machines).
 */
export type Power = "running" | "stopped" | "paused" | (string & {});

export interface VmConfig {
  readonly name: string;
  readonly description: string;
  /** The UUID of the virtual mainboard, if one is set. A clone gets its own. */
  readonly uuid: string | undefined;
  readonly template: boolean;
  /** The kind of task that has locked the VM. An interrupted task leaves its lock behind. */
  readonly lock: string | undefined;
  /** The snapshot that it is based on. */
  readonly parent: string | undefined;
  readonly memoryMiB: number;
  readonly cpu: string;
  readonly agent: boolean;
  readonly disks: readonly Disk[];
  /** Volumes that belong to it, but are not attached. */
  readonly unused: readonly string[];
  readonly nets: readonly { readonly bridge: string; readonly mac: string }[];
}

interface Disk {
  readonly slot: string;
  readonly storage: string;
  readonly gib: number;
}

export interface Snapshot {
  readonly name: string;
  readonly parent: string | undefined;
  /** Seconds since 1970. */
  readonly time: number;
  readonly description: string;
  /** Its creation or removal was interrupted. */
  readonly unfinished: boolean;
}

/** All virtual machines of a node, templates included. Throws E_COMMAND_FAILED. */
export async function listVms(reader: Reader, node: string): Promise<VmRow[]> {
  const rows = await pveshGet(reader, z.array(rowJson), `/nodes/${node}/qemu`);
  return rows.map(({ vmid, name }) => ({ vmid, name: name ?? "" }));
}

/** The configuration of a VM. Throws E_COMMAND_FAILED when there is none. */
export async function readVm(reader: Reader, node: string, vmid: number): Promise<VmConfig> {
  const raw = await pveshGet(reader, z.record(z.string(), z.unknown()), `/nodes/${node}/qemu/${vmid}/config`);
  const settings = new Map<string, string>();
  for (const [key, value] of Object.entries(raw)) {
    if (typeof value === "string" || typeof value === "number") settings.set(key, String(value));
  }
  const config = { settings };
  return {
    name: settings.get("name") ?? "",
    description: settings.get("description") ?? "",
    uuid: /(?:^|,)uuid=([0-9a-fA-F-]{36})/.exec(settings.get("smbios1") ?? "")?.[1]?.toLowerCase(),
    template: isSet(config, "template"),
    lock: settings.get("lock"),
    parent: settings.get("parent"),
    memoryMiB: memoryBytesOf(config) / 2 ** 20,
    cpu: (settings.get("cpu") ?? "").split(",")[0]?.replace("cputype=", "") ?? "",
    agent: isSet(config, "agent"),
    disks: disksOf(config).flatMap(toDisk),
    unused: volumesOf(config).flatMap(({ role, volid }) => (role === "unused" ? volid : [])),
    nets: networkCardsOf(config).flatMap(({ bridge, mac = "" }) => (bridge ? { bridge, mac } : [])),
  };
}

/** Whether a VM runs. Throws E_COMMAND_FAILED when there is none. */
export async function readPower(reader: Reader, node: string, vmid: number): Promise<Power> {
  const { status, qmpstatus } = await pveshGet(
    reader,
    powerJson,
    `/nodes/${node}/qemu/${vmid}/status/current`,
  );
  return status === "running" ? (qmpstatus ?? status) : status;
}

/** The VMIDs of a node's VMs, or of its containers, that Proxmox reports as stopped. Throws E_COMMAND_FAILED. */
export async function listStopped(reader: Reader, node: string, tool: GuestId["tool"]): Promise<string[]> {
  const kind = tool === "qm" ? "qemu" : "lxc";
  const rows = await pveshGet(reader, z.array(rowJson.extend(powerJson.shape)), `/nodes/${node}/${kind}`);
  return rows.flatMap(({ vmid, status }) => (status === "stopped" ? `${vmid}` : []));
}

/** The snapshots of a VM, oldest first, without Proxmox's entry "current". Throws E_COMMAND_FAILED. */
export async function readSnapshots(reader: Reader, node: string, vmid: number): Promise<Snapshot[]> {
  const all = await pveshGet(reader, z.array(snapshotJson), `/nodes/${node}/qemu/${vmid}/snapshot`);
  return all
    .filter(({ name }) => name !== "current")
    .map(({ name, parent, snaptime, description, snapstate }) => ({
      name,
      parent: parent ?? undefined,
      time: snaptime ?? 0,
      description: description ?? "",
      unfinished: typeof snapstate === "string" && snapstate !== "",
    }))
    .sort((a, b) => a.time - b.time);
}

const rowJson = z.object({ vmid: z.coerce.number().int(), name: z.string().nullish() });

const powerJson = z.object({ status: z.string(), qmpstatus: z.string().nullish() });

const snapshotJson = z.object({
  name: z.string(),
  parent: z.string().nullish(),
  snaptime: z.coerce.number().nullish(),
  description: z.string().nullish(),
  snapstate: z.unknown().optional(),
});

/** A device of the node that is passed through is on no storage, and is left out. */
function toDisk(volume: GuestVolume): Disk[] {
  const { slot, storageId } = volume;
  return storageId === undefined ? [] : [{ slot, storage: storageId, gib: sizeOf(volume) / 2 ** 30 }];
}

/** The MAC addresses of a node's guests in lower case, each with its guest's title. */
export async function readGuestMacs(reader: Reader, node: string): Promise<Map<string, string>> {
  const files = await readConfigFiles(reader, node);
  return new Map(files.flatMap(({ id, text }) => macsOf(id, parseGuestConfig(text))));
}
