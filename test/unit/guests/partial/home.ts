/** A home whose guests have their system on LVM-thin, and data in every kind of place that the other site lacks. */

import { expect, test } from "bun:test";
import { diagnoseCluster } from "../../../../src/health/doctor.ts";
import { allVolumesOf, isReplicated } from "../../../../src/pve/guests/config.ts";
import { DEFAULT_STORAGES, type Home } from "../../../sim/homes.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { findVolume, kindOf } from "../../../sim/storages.ts";
import { afterSetup, type Story } from "../../setup/home-story.ts";

const STORAGES = `${DEFAULT_STORAGES}zfspool: barn
\tpool barn
\tcontent images,rootdir

dir: spinner
\tpath /mnt/spinner
\tcontent images,rootdir

lvmthin: ssd
\tthinpool ssd
\tvgname ssd
\tcontent images,rootdir

nfs: nas
\texport /guests
\tpath /mnt/pve/nas
\tserver 192.168.1.30
\tcontent images,rootdir

`;

/** The settings are in the order in which Proxmox writes them. */
const container = (id: number, mounts: string, rest = "") =>
  `hostname: ct${id}\nmemory: 512\n${mounts}onboot: 1\nrootfs: local-lvm:vm-${id}-disk-0,size=1G\n${rest}`;

export const GUESTS = {
  100: container(
    100,
    "mp0: /mnt/films,mp=/films\n",
    "lxc.mount.entry: /dev/ttyACM0 dev/ttyACM0 none bind,optional,create=file\n",
  ),
  101: container(101, "mp0: barn:subvol-101-disk-0,mp=/data,size=1G\n", "unused0: barn:subvol-101-disk-1\n"),
  102: container(
    102,
    "mp0: spinner:102/vm-102-disk-0.raw,mp=/data,size=1G\n",
    "unused0: spinner:102/vm-102-disk-1.raw\n",
  ),
  // Guest 101 itself does not use the second volume.
  103: container(
    103,
    "mp0: barn:subvol-101-disk-0,mp=/data,size=1G\nmp1: barn:subvol-101-disk-2,mp=/more,size=1G\n",
  ),
  104: `bios: ovmf
boot: order=scsi0
efidisk0: spinner:104/vm-104-disk-0.raw,size=528K
hostpci0: 0000:05:00
memory: 512
name: vm104
onboot: 1
scsi0: local-lvm:vm-104-disk-0,size=1G
scsi1: /dev/disk/by-id/ata-WD1,size=1G
scsi2: nas:104/vm-104-disk-0.raw,size=1G
scsi3: barn:vm-104-disk-0,size=1G
usb0: host=1209:0001
`,
  105: container(
    105,
    "mp0: ssd:vm-105-disk-0,mp=/a,replicate=0,size=1G\nmp1: local-lvm:vm-105-disk-1,mp=/b,replicate=0,size=1G\n",
  ),
  106: `dev0: /dev/ttyUSB0\n${container(
    106,
    "",
    "unprivileged: 1\nlxc.mount.entry: /dev/net dev/net none bind,create=dir\nlxc.mount.entry: /mnt/films films none bind,create=dir\n" +
      "lxc.idmap: u 0 100000 1200\nlxc.idmap: u 1200 1200 1\nlxc.idmap: g 0 100000 1200\nlxc.idmap: g 1200 1300 1\n",
  )}`,
} as const;

export function homeWith(guests: Readonly<Record<string, string>> = GUESTS): Home {
  return { storages: STORAGES, guests };
}

/** The same guests with "Skip replication" on each disk that has the option and is not on LVM-thin. */
export function skipping(guests: Readonly<Record<string, string>>): Record<string, string> {
  const skip = (text: string) => text.replace(/^(?:mp|scsi)\d: (?!local-lvm|ssd).*/gm, "$&,replicate=0");
  return Object.fromEntries(Object.entries(guests).map(([id, text]) => [id, skip(text)]));
}

export function it(title: string, home: Home, body: (story: Story) => Promise<void>): void {
  test(title, () => afterSetup(home, body));
}

export function textOf({ nodes }: Simulator, id: string): string {
  const node = nodes.find(({ isOn }) => isOn);
  return node?.read(node.db.guests.get(id)?.path ?? "") ?? "";
}

/** The configurations, and what each volume that is not replicated contains on pve1. */
export function belongingsOf({ sim, guests }: Story) {
  const home = sim.node("pve1");
  const volids = guests
    .flatMap(({ config }) => allVolumesOf(config))
    .filter(
      (volume) => kindOf(home, volume.volid) && (volume.storageId !== "local-lvm" || !isReplicated(volume)),
    )
    .map(({ volid }) => volid);
  return {
    configs: guests.map(({ id }) => textOf(sim, id).replace(/^vmgenid: .*\n/m, "")),
    volumes: Object.fromEntries(volids.map((volid) => [volid, findVolume(home, volid)?.data])),
  };
}

/** Expects that `doctor` takes no disk for a leftover. */
export async function expectNoAdviceToDelete(sim: Simulator): Promise<void> {
  const { findings } = await sim.run("pve2", (cluster) => diagnoseCluster(cluster, 8_000));
  const about = findings.filter(
    ({ id, fix }) => id === "disk-unattached" || /pvesm free|destroy|lvremove/.test(fix),
  );
  expect(about).toEqual([]);
}
