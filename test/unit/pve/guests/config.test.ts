import { expect, test } from "bun:test";
import { parseSections } from "../../../../src/pve/files/section-file.ts";
import {
  allVolumesOf,
  disksOf,
  macsOf,
  parseGuestConfig,
  replaceVolumes,
  snapshotNames,
} from "../../../../src/pve/guests/config.ts";
import {
  datasetOf,
  isAvailableOn,
  isConfiguredFor,
  isShared,
  storageOf,
} from "../../../../src/pve/guests/storage.ts";

const TEXT = `#scsi9: tank:vm-1-in-a-comment
boot: order=scsi0
name: web
efidisk0: tank:vm-1-disk-1,size=4M
scsi0: size=8G,file=tank:vm-1-disk-0
scsihw: virtio-scsi-single
ide0: tank:vm-1-cloudinit,media=cdrom
ide1: none,media=cdrom
cdrom: local:iso/debian.iso
net0: virtio=BC:24:11:00:00:01,bridge=vmbr0
unused0: tank:vm-1-disk-9

[PENDING]
name: other

[special:cloudinit]
name: older

[before]
scsi5: tank:vm-1-disk-5
vmstate: tank:vm-1-state-before
net1: virtio=BC:24:11:00:00:02,bridge=vmbr0
`;
const CONFIG = parseGuestConfig(TEXT);

test("the name and the network cards are the current ones, and only snapshots count as snapshots", () => {
  expect(macsOf("1", CONFIG)).toEqual([["bc:24:11:00:00:01", "guest 1 (web)"]]);
  expect(snapshotNames(CONFIG)).toEqual(["before"]);
});

test("a guest needs its current disks to start, but no CD, cloud-init drive or unused volume", () => {
  expect(disksOf(CONFIG).map(({ volid }) => volid)).toEqual(["tank:vm-1-disk-1", "tank:vm-1-disk-0"]);
});

test("a container's volume may follow its options", () => {
  const config = parseGuestConfig("rootfs: tank:subvol-2-disk-0,size=8G\nmp0: mp=/srv,volume=/mnt/srv\n");
  expect(disksOf(config)).toMatchObject([
    { slot: "rootfs", storageId: "tank" },
    { volid: "/mnt/srv", storageId: undefined },
  ]);
});

test("the volumes that are listed in all sections are also the ones that are replaced", () => {
  const slots = ["efidisk0", "scsi0", "ide0", "cdrom", "unused0", "scsi5", "vmstate"];
  expect(allVolumesOf(CONFIG).map(({ slot }) => slot)).toEqual(slots);
  const replaced = replaceVolumes(TEXT, (volid) => volid.replace(/^tank:/, "pool:"));
  expect(replaced).toBe(TEXT.replaceAll(/tank:(?!vm-1-in-a-comment)/g, "pool:"));
});

test.each([
  ["zfspool: s\n\tpool rpool/data", false, "rpool/data/vm-1-disk-0"],
  ["zfspool: s\n\tpool rpool/data\n\tshared 1", true, undefined],
  ["zfs: s\n\tpool remote", true, undefined],
  ["drbd: s", true, undefined],
  ["lvm: s", false, undefined],
  ["lvmthin: s", false, "lvmthin:s/vm-1-disk-0"],
])("only a node's own ZFS and LVM-thin have datasets: %j", (text, shared, dataset) => {
  const volid = "s:base-9-disk-0/vm-1-disk-0";
  const storage = storageOf(parseSections(text), volid);
  expect([storage && isShared(storage), datasetOf(storage, volid)]).toEqual([shared, dataset]);
});

test("a disabled storage is still configured for its nodes, but available on none", () => {
  const answers = parseSections("dir: a\n\ndir: b\n\tnodes pve2\n\ndir: c\n\tdisable\n").map((storage) => [
    isConfiguredFor(storage, "pve1"),
    isAvailableOn(storage, "pve1"),
  ]);
  expect(answers).toEqual([
    [true, true],
    [false, false],
    [true, false],
  ]);
});
