/** pve1 at home and pve2 away, each with its own kinds of storage, and guest 100 with a backup that both reach. */

import { serverSetting } from "../../../../src/cluster/storages/locate.ts";
import { parseGuestConfig, volumesOf } from "../../../../src/pve/guests/config.ts";
import { changeSetting } from "../../../../src/settings/change.ts";
import { STORAGE_SERVER } from "../../../../src/state/settings/keys.ts";
import { type Home, loadHome } from "../../../sim/homes.ts";
import { addBackupStorage, backUp } from "../../../sim/programs/backups.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { STORAGES } from "../../../sim/storage-config.ts";
import { volidsOn } from "../../../sim/storages.ts";
import { configOf } from "../backed-up.ts";
import { failover, OPTIONS } from "../on-simulator.ts";

export const TWO_SITES = {
  nodes: 2,
  qdevice: true,
  storage: "thin",
  namedSites: { home: ["pve1"], parents: ["pve2"] },
} as const;

const GUESTS = "\tcontent rootdir,images\n";
const KINDS = {
  "local-lvm": `lvmthin: local-lvm\n\tthinpool data\n\tvgname pve\n${GUESTS}`,
  "local-zfs": `zfspool: local-zfs\n\tpool rpool/data\n\tsparse\n${GUESTS}`,
  spinner: `dir: spinner\n\tpath /mnt/spinner\n${GUESTS}`,
  nas: `nfs: nas\n\texport /guests\n\tpath /mnt/pve/nas\n\tserver 192.168.1.5\n${GUESTS}`,
};
export type Kind = keyof typeof KINDS;

export interface Homes {
  readonly home: readonly Kind[];
  readonly away: readonly Kind[];
  /** The disks and other settings of guest 100. */
  readonly guest: string;
  readonly sizes?: Home["sizes"];
}

/** Returns the writes that are in the backup, and those that came after it. */
export async function twoHomes(sim: Simulator, { home, away, guest, sizes = {} }: Homes) {
  const vault = addBackupStorage(sim);
  const offered = { pve1: home, pve2: away };
  const sections = [...new Set([...home, ...away])].map((id) => {
    const nodes = Object.entries(offered).flatMap(([name, kinds]) => (kinds.includes(id) ? name : []));
    return `${KINDS[id]}\tnodes ${nodes.join()}\n`;
  });
  const local = "dir: local\n\tpath /var/lib/vz\n\tcontent iso,vztmpl,backup\n";
  const storages = [local, ...sections].join("\n");
  sim.node("pve1").write(STORAGES, `${storages}\nnfs: vault\n\tserver 100.64.0.50\n\tcontent backup\n`);
  for (const node of sim.nodes) node.thinPools.clear();
  // Only the site at home has the NAS, even if pve2 is offered it.
  await loadHome(sim, { storages: storages.replace(/nfs: nas.*?\tnodes.*?\n/s, ""), sizes }, "pve2");
  await loadHome(sim, { storages, sizes, guests: { 100: `memory: 512\nonboot: 1\n${guest}` } });
  await setServer(sim, "vault", "parents");
  await sim.applySettings();
  const saved = sim.write("100");
  backUp(sim, "100");
  await sim.wait(60_000);
  return { vault, saved, unsaved: sim.write("100") };
}

export const setServer = (sim: Simulator, storage: string, site: string) =>
  sim.run("pve1", (cluster, ui) =>
    changeSetting(cluster, { setting: serverSetting(storage), declared: STORAGE_SERVER }, site, OPTIONS, ui),
  );

const unplugged = new WeakMap<Simulator, Simulator["devices"]>();

/** The NAS fails together with pve1. */
export async function cutPower(sim: Simulator): Promise<void> {
  unplugged.set(sim, sim.devices.splice(0));
  await sim.crash("pve1");
}

export function bootNas(sim: Simulator): void {
  sim.devices.push(...(unplugged.get(sim) ?? []));
}

export async function bootHome(sim: Simulator): Promise<void> {
  await sim.boot("pve1");
  await sim.wait(180_000);
}

/** "alone" is the internal name of the risk node-is-off. */
export const failOverAll = failover({ all: true, acceptRisks: ["alone", "missing-data"] });

/** The last write on each disk that guest 100 has open on this node. */
export const lastWrites = (sim: Simulator, name: string) =>
  sim
    .node(name)
    .running.get("100")
    ?.map(({ data }) => data.at(-1));

/** The storage of each of its volumes, such as "rootfs on nas". */
export const placesOf = (sim: Simulator) =>
  volumesOf(parseGuestConfig(configOf(sim).text))
    .map(({ slot, storageId, volid }) => `${slot} on ${storageId ?? volid}`)
    .sort();

export const volidsOf = (sim: Simulator, name: string) => volidsOn(sim.node(name)).sort();
