import { readFileSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import { Glob } from "bun";
import { parseSections, putSections, type Section, setting } from "../../src/pve/files/section-file.ts";
import {
  allVolumesOf,
  disksOf,
  type GuestConfig,
  isSet,
  networkCardsOf,
  parseGuestConfig,
  sizeOf,
  startupOf,
  systemDiskOf,
} from "../../src/pve/guests/config.ts";
import { createHostParts, createVolumes } from "./furnish.ts";
import { startGuest } from "./programs/guests.ts";
import { serveStorage } from "./programs/network-storages.ts";
import { HARDWARE } from "./programs/node-facts.ts";
import { routeThrough } from "./programs/routers.ts";
import type { Simulator } from "./simulator.ts";
import { directoryOf, isEnabledOn, isShared, STORAGES } from "./storage-config.ts";
import { spaceOn } from "./storage-status.ts";
import { findVolume, isOnThin, kindOf } from "./storages.ts";
import { addThinPool, thinPoolOf, thinPoolOn } from "./thin-pools.ts";
import { largeWrite, type SimNode, type Space } from "./world.ts";

/* Puts a lived-in Proxmox host on the simulator, at its real sizes. test/homes/ has six of them. */

export interface Home {
  /** Its storage.cfg. The default is that of a default installation. */
  readonly storages?: string;
  /** The text of each guest's configuration, by VMID. A guest with the name "router" is the router of its site. */
  readonly guests?: Readonly<Record<string, string>>;
  /** Each storage's size and use in GiB. By default it has 1 TiB or the size of its disks, and holds nothing else. */
  readonly sizes?: Readonly<Record<string, readonly [total: number, used?: number]>>;
  /** The defaults are 32 and 128. */
  readonly cpus?: number;
  readonly memoryGib?: number;
}

export interface HomeGuest {
  readonly id: string;
  /** As it was loaded. */
  readonly config: GuestConfig;
  readonly isRouter: boolean;
  /** Whether its system disk is on LVM-thin. */
  readonly isOnThin: boolean;
  /** The write that fills each disk, by the disk's key. */
  readonly data: ReadonlyMap<string, string>;
}

export const DEFAULT_STORAGES =
  "dir: local\n\tpath /var/lib/vz\n\tcontent iso,vztmpl,backup\n\n" +
  "lvmthin: local-lvm\n\tthinpool data\n\tvgname pve\n\tcontent rootdir,images\n\n";

/** A fresh default installation on a disk of 1 TB. */
export const EMPTY_HOST: Home = { sizes: { local: [94, 4], "local-lvm": [794] } };

const GIB = 2 ** 30;
const FILLED = 0.4;
const FOLDER = join(import.meta.dir, "../homes");

export const HOME_NAMES = [...new Glob("*/sizes").scanSync(FOLDER)].map(dirname).sort();

export function readHome(name: string): Home {
  const read = (path: string) => readFileSync(join(FOLDER, name, path), "utf8");
  const configs = [...new Glob("*/*.conf").scanSync(join(FOLDER, name))];
  const sizes = [...read("sizes").matchAll(/^(\S+) (\d+) (\d+)$/gm)];
  return {
    storages: read("storage.cfg"),
    guests: Object.fromEntries(configs.map((path) => [basename(path, ".conf"), read(path)])),
    sizes: Object.fromEntries(sizes.map(([, id, total, used]) => [id, [Number(total), Number(used)]])),
  };
}

/**
 * Creates all that the home names on one host, and starts its guests. A standalone host loses the storages that it had,
 * whereas a cluster keeps its others. Only this host gets the pools and directories, and only its site reaches the NAS.
 * A guest without an address in its configuration has its VMID as the last number, which is how a storage names it as
 * its server. Returns the guests without the templates.
 */
export async function loadHome(sim: Simulator, home: Home, on = "pve1"): Promise<HomeGuest[]> {
  const node = sim.node(on);
  const { storages = DEFAULT_STORAGES, sizes = {} } = home;
  const configs = Object.entries(home.guests ?? {}).map(([id, text]) => {
    const config = parseGuestConfig(text);
    const folder = config.settings.has("rootfs") ? "lxc" : "qemu-server";
    node.write(`/etc/pve/nodes/${on}/${folder}/${id}.conf`, text);
    return { id, config };
  });
  setHardware(node, home);
  if (node.isStandalone) {
    node.thinPools.clear();
    node.hasZfsPool = false;
  }
  const given = parseSections(storages);
  node.write(STORAGES, node.isStandalone ? storages : putSections(node.read(STORAGES) ?? "", given));
  const sections = given.filter(({ id }) => isEnabledOn(node, id));
  const disks = new Map(configs.flatMap(({ config }) => allVolumesOf(config)).map((one) => [one.volid, one]));
  const spaces = sections.map((section) => {
    const own = [...disks.values()].filter(({ storageId }) => storageId === section.id);
    const enough = own.reduce((sum, disk) => sum + sizeOf(disk), 0) / GIB;
    const [total = Math.max(1024, Math.ceil(enough)), used = 0] = sizes[section.id] ?? [];
    return { section, used, setOther: createStorage(node, section, total * GIB) };
  });
  for (const { id, config } of configs) {
    createVolumes(node, config, ({ volid }, size) => [largeWrite(`${volid} of ${on}`, FILLED * size)]);
    createHostParts(node, config);
    giveAddress(node, id, config);
  }
  for (const { section, used, setOther } of spaces) {
    setOther(0);
    setOther(Math.max(0, used * GIB - (spaceOn(node, section)?.used ?? 0)));
    addServer(node, section);
  }
  const guests = configs.filter(({ config }) => !isSet(config, "template"));
  const isOnNas = ({ config }: (typeof guests)[number]) =>
    Number(disksOf(config).some(({ volid }) => kindOf(node, volid) === "shared"));
  const inOrder = guests.toSorted(
    (a, b) => isOnNas(a) - isOnNas(b) || startupOf(a.config).order - startupOf(b.config).order,
  );
  for (const { id } of inOrder) startGuest(node, id);
  await sim.wait(2_000);
  for (const one of sim.nodes) one.sync();
  return guests.map(({ id, config }) => ({
    ...{ id, config, isRouter: config.name === "router", data: firstWritesOf(node, config) },
    isOnThin: isOnThin(node, systemDiskOf(config)?.volid ?? ""),
  }));
}

/** Whether the guest runs on this node with the data that it had at home on its system disk. */
export function runsWithOwnData(node: SimNode, { id, config, data }: HomeGuest): boolean {
  const slot = systemDiskOf(config)?.slot ?? "";
  const current = parseGuestConfig(node.read(node.db.guests.get(id)?.path ?? "") ?? "");
  const volid = disksOf(current).find((disk) => disk.slot === slot)?.volid;
  const disk = node.running.get(id)?.find((open) => volid && open === findVolume(node, volid));
  return disk?.data.includes(data.get(slot) ?? "") === true;
}

function firstWritesOf(node: SimNode, config: GuestConfig): Map<string, string> {
  const disks = disksOf(config).filter(({ volid }) => kindOf(node, volid));
  return new Map(disks.map(({ slot, volid }) => [slot, findVolume(node, volid)?.data[0] ?? ""]));
}

const VERSIONS = "5.1 5.2 6.0 6.1 6.2 7.0 7.1 7.2 8.0 8.1 8.2 9.0 9.1 9.2 10.0".split(" ");
/** A guest of one home runs with this CPU type, so its host must have these flags. */
const HASWELL =
  "pni ssse3 sse4_1 sse4_2 popcnt aes avx avx2 bmi1 bmi2 f16c fma abm movbe xsave pcid invpcid erms";

function setHardware(node: SimNode, { cpus = 32, memoryGib = 128 }: Home): void {
  const machines = VERSIONS.map((version) => `pc-i440fx-${version} pc-q35-${version}`);
  node.write(HARDWARE, `machines ${machines.join(" ")}\nflags ${HASWELL}\n`);
  node.write("/proc/cpuinfo", "processor\t: 0\nmodel name\t: Simulated CPU\n".repeat(cpus));
  // Proxmox itself takes about 1.5 GiB.
  const [total, available] = [memoryGib * 2 ** 20, (memoryGib - 1.5) * 2 ** 20];
  node.write("/proc/meminfo", `MemTotal: ${total} kB\nMemAvailable: ${available} kB\n`);
}

/** Returns the function that sets how much it holds beside the guests' volumes. */
function createStorage(node: SimNode, section: Section, totalBytes: number): (bytes: number) => void {
  const thin = thinPoolOf(node, section.id);
  if (thin) {
    addThinPool(node, thin, { dataBytes: totalBytes });
    return (otherData) => Object.assign(thinPoolOn(node, thin), { otherData });
  }
  const space: Space = { totalBytes, otherBytes: 0 };
  const [pool = ""] = setting(section, "pool")?.split("/") ?? [];
  if (isShared(section)) node.world.exports.set(section.id, space);
  else if (section.type === "zfspool") node.zfsPools.set(pool, space);
  else node.fileSystems.set(directoryOf(section) ?? section.id, space);
  node.hasZfsPool ||= section.type === "zfspool" && pool === "rpool";
  return (otherBytes) => Object.assign(space, { otherBytes });
}

function giveAddress(node: SimNode, id: string, config: GuestConfig): void {
  const mac = networkCardsOf(config)[0]?.mac;
  if (!mac) return;
  const given = /\bip=([\d.]+)/.exec(config.settings.get("net0") ?? "")?.[1];
  if (config.name === "router") routeThrough(node, id, mac);
  else node.world.addresses.set(mac, given ?? `${node.site.prefix}.${Number(id) % 250}`);
}

/** The server is the guest with that address, or else a device on the host's LAN. */
function addServer({ world, site }: SimNode, section: Section): void {
  const address = setting(section, "server");
  if (address === undefined) return;
  const guest = [...world.addresses].find(([, one]) => one === address)?.[0];
  const known = guest ?? world.devices.find((one) => one.address === address && one.site === site.id)?.mac;
  const mac = known ?? `00:11:32:00:00:${String(world.devices.length + 1).padStart(2, "0")}`;
  if (!known) world.devices.push({ site: site.id, mac, address });
  serveStorage(world, { storage: section.id, mac, address });
}
