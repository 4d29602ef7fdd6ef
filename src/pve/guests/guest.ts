import { dirname } from "node:path/posix";
import type { Reader } from "../../host/host.ts";
import { isThin } from "../../storage-tools/volume-names.ts";
import type { Section } from "../files/section-file.ts";
import { isNamesake } from "../files/thin-storages.ts";
import { HA_RESOURCES, requestedState } from "../ha/resources.ts";
import { type ClusterConfig, ownerOf } from "../nodes.ts";
import {
  allVolumesOf,
  disksOf,
  type GuestConfig,
  type GuestVolume,
  guestTitle,
  isCloudInit,
  isReplicated,
  isSet,
  memoryBytesOf,
  parseGuestConfig,
  startupOf,
  systemDiskOf,
  volumesOf,
} from "./config.ts";
import { snippetsOf } from "./snippets.ts";
import {
  datasetIn,
  datasetOf,
  isShared,
  isThinGuest,
  ownerOfVolume,
  storageOf,
  zfsPoolOf,
} from "./storage.ts";

/** A guest's configuration, together with what the cluster's other files say about it. */
export interface GuestSetup extends GuestConfig {
  readonly id: string;
  /** Such as "guest 104 (photos)". */
  readonly title: string;
  /** The node that owns the guest. */
  readonly home: string;
  readonly tool: "qm" | "pct";
  readonly memoryBytes: number;
  /** The volumes without which it cannot start. */
  readonly disks: readonly GuestDisk[];
  /** The shared storages with its disks, its cloud-init drive or its snippets. */
  readonly sharedStorages: readonly Section[];
  /** See `poolsOfGuest`. */
  readonly pools: readonly string[];
  /** The state that is requested from HA, or undefined if HA does not manage the guest. */
  readonly ha: string | undefined;
}

interface GuestDisk {
  readonly slot: string;
  readonly volid: string;
  readonly storage: Section | undefined;
  readonly isShared: boolean;
  /** Undefined if the disk is neither on a node's own ZFS, nor a thin guest's disk on LVM-thin. */
  readonly dataset: string | undefined;
}

/** Enough to name a guest in a command or a path. */
export type GuestId = Pick<GuestSetup, "id" | "tool">;

const FOLDERS = { qm: "qemu-server", pct: "lxc" } as const;

export function configPath(guest: GuestId, node: string): string {
  return `/etc/pve/${relativeConfigPath(guest, node)}`;
}

export function relativeConfigPath({ id, tool }: GuestId, node: string): string {
  return `nodes/${node}/${FOLDERS[tool]}/${id}.conf`;
}

/** What HA calls a guest, such as "vm:100". */
export function haServiceId({ tool, id }: GuestId): string {
  return `${tool === "qm" ? "vm" : "ct"}:${id}`;
}

/** The directories with the configurations of a node's VMs and containers. */
export function configFolders(node: string): string[] {
  return Object.values(FOLDERS).map((folder) => `/etc/pve/nodes/${node}/${folder}`);
}

/** Throws E_COPY_GUEST if there is no such guest. */
export async function readSetup(cluster: ClusterConfig, id: string): Promise<GuestSetup> {
  const home = ownerOf(cluster, id);
  const { here } = cluster;
  const read = (tool: GuestId["tool"]) => here.text(configPath({ id, tool }, home));
  const [vm, resources = ""] = await Promise.all([read("qm"), here.text(HA_RESOURCES)]);
  const text = vm ?? (await read("pct")) ?? "";
  const ha = requestedState(resources, id);
  return setupOf({ id, home, ha, tool: vm === undefined ? "pct" : "qm" }, text, cluster.storages);
}

/** Like `readSetup`, but returns undefined if there is no such guest. */
export async function findSetup(cluster: ClusterConfig, id: string): Promise<GuestSetup | undefined> {
  return cluster.homes.has(id) ? readSetup(cluster, id) : undefined;
}

export function readSetups(cluster: ClusterConfig, ids: Iterable<string>): Promise<GuestSetup[]> {
  return Promise.all([...ids].map((id) => readSetup(cluster, id)));
}

export function setupOf(
  known: Pick<GuestSetup, "id" | "home" | "tool" | "ha">,
  text: string,
  storages: readonly Section[],
): GuestSetup {
  const config = parseGuestConfig(text);
  const isOnThin = isThinGuest(config, storages);
  const volids = isOnThin ? volumesOf(config).map(({ volid }) => volid) : [];
  const disks = disksOf(config).map(({ slot, volid }): GuestDisk => {
    const storage = storageOf(storages, volid);
    const isKnown = isOnThin && !isNamesake(storages, volid, known.home, volids);
    const dataset = isKnown || zfsPoolOf(storage) ? datasetOf(storage, volid) : undefined;
    return { slot, volid, storage, isShared: storage !== undefined && isShared(storage), dataset };
  });
  const needed = [...disks, ...volumesOf(config).filter(isCloudInit), ...snippetsOf(config, storages)].map(
    ({ volid }) => storageOf(storages, volid),
  );
  return {
    ...known,
    ...config,
    title: guestTitle(known.id, config),
    memoryBytes: memoryBytesOf(config),
    disks,
    sharedStorages: storages.filter((one) => needed.includes(one) && isShared(one)),
    pools: poolsOfGuest({ ...config, id: known.id }, storages),
  };
}

/**
 * The pools that a node needs for the guest's replica, which are all of one kind (see `isThinGuest`). A pool with nothing
 * but disks that are left out is not among them, because only the guest's own node may have it. `absent` lists further
 * volumes to pass over.
 */
export function poolsOfGuest(
  guest: GuestConfig & Pick<GuestId, "id">,
  storages: readonly Section[],
  absent: readonly string[] = [],
): string[] {
  const isOnThin = isThinGuest(guest, storages);
  const system = systemDiskOf(guest)?.volid;
  const pools = (isOnThin ? volumesOf(guest) : allVolumesOf(guest))
    .filter(({ volid, isCdrom }) => !isCdrom && !absent.includes(volid))
    .filter((one) => one.volid === system || (isReplicated(one) && ownerOfVolume(one.volid) === guest.id))
    .flatMap(({ volid }) => datasetIn(storages, volid) ?? [])
    .filter((dataset) => isThin(dataset) === isOnThin)
    .map(dirname);
  return [...new Set(pools)];
}

/** The configuration files in a node's directory, VMs first. It also works on a host that is in no cluster. */
export async function readConfigFiles(reader: Reader, node: string): Promise<(GuestId & { text: string })[]> {
  const found = (["qm", "pct"] as const).map(async (tool) => {
    const names = await reader.list(`/etc/pve/nodes/${node}/${FOLDERS[tool]}`);
    const ids = names.flatMap((name) => /^(\d+)\.conf$/.exec(name)?.[1] ?? []);
    return Promise.all(
      ids.map(async (id) => ({ id, tool, text: (await reader.text(configPath({ id, tool }, node))) ?? "" })),
    );
  });
  return (await Promise.all(found)).flat();
}

/** The advice that moves a volume to another storage. pct moves an unused volume only once it is a mount point. */
export function moveVolumeCommand(
  { id, tool, settings }: GuestId & Pick<GuestConfig, "settings">,
  { slot, role, volid }: Pick<GuestVolume, "slot" | "role" | "volid">,
  storage = "STORAGE",
  { keepsSource } = { keepsSource: false },
): string {
  const to = keepsSource ? storage : `${storage} --delete 1`;
  if (tool === "qm") return `qm disk move ${id} ${slot} ${to}`;
  if (role !== "unused") return `pct move-volume ${id} ${slot} ${to}`;
  let free = 0;
  while (settings.has(`mp${free}`)) free++;
  return `pct set ${id} --mp${free} ${volid},mp=/mnt/${slot} && pct move-volume ${id} mp${free} ${to}`;
}

/** Whether a guest starts at boot, or HA keeps it running. */
export function isMeantToRun(guest: GuestSetup): boolean {
  return guest.ha === undefined ? isSet(guest, "onboot") : !["stopped", "disabled"].includes(guest.ha);
}

export function byBootOrder(one: GuestSetup, other: GuestSetup): number {
  return startupOf(one).order - startupOf(other).order || Number(one.id) - Number(other.id);
}
