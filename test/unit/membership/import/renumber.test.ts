import { describe, expect, test } from "bun:test";
import { openGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { unfinishedRenumbering, whyNotRenumbered } from "../../../../src/membership/import/renumber.ts";
import { fakeHost } from "../../fake-host.ts";

const STORAGES = `dir: local
	path /var/lib/vz
	content images

dir: chain
	path /srv
	snapshot-as-volume-chain 1

lvmthin: local-lvm
	thinpool data
	vgname pve

zfspool: local-zfs
	pool rpool/data

nfs: nas
	path /mnt/pve/nas
	server 192.168.1.5
`;

/** A stopped VM 105 with this configuration, beside VM 106, which has a disk of its own. */
function hostWith(config: string, more: Record<string, string> = {}, status = "stopped") {
  const files = {
    "/etc/pve/nodes/pve1/qemu-server/105.conf": config,
    "/etc/pve/nodes/pve1/qemu-server/106.conf": "scsi0: local-zfs:vm-106-disk-0\n",
    "/etc/pve/storage.cfg": STORAGES,
    ...more,
  };
  const { transport } = fakeHost(files, { "pvesh get": JSON.stringify({ status }) });
  return openHost(transport, openGate(noJournal), noJournal);
}

describe("a stopped VM can be renumbered", () => {
  test.each([
    ["without a disk", "name: x\n"],
    [
      "with snapshots in files and on ZFS",
      "scsi0: local:105/vm-105-disk-0.qcow2\nscsi1: local-zfs:vm-105-disk-0\n[one]\n",
    ],
    ["with changes that wait for its next start, on LVM-thin", "scsi0: local-lvm:vm-105-disk-0\n[PENDING]\n"],
    ["with an ISO image on a storage that renames nothing", "ide2: nas:iso/debian.iso,media=cdrom\n"],
  ])("%s", async (_, config) => {
    expect(await whyNotRenumbered(hostWith(config), "pve1", { kind: "qemu", id: 105 })).toBeUndefined();
  });
});

describe("a VM cannot be renumbered", () => {
  test.each([
    [
      "with snapshots on LVM-thin",
      "scsi0: local-lvm:vm-105-disk-0\n\n[one]\n",
      'snapshots on the storage "local-lvm"',
    ],
    ["with snapshots in files of their own", "scsi0: chain:105/vm-105-disk-0.qcow2\n\n[one]\n", "snapshots"],
    [
      "with a disk on a storage where nobody has seen a rename",
      "scsi0: nas:105/vm-105-disk-0.raw\n",
      "type nfs",
    ],
    ["with a disk on a storage that is gone", "scsi0: old:vm-105-disk-0\n", "type unknown"],
    ["with a disk that clones stand on", "unused0: local-zfs:base-105-disk-0\n", "linked clones"],
    ["while it is locked", "lock: backup\n", "locked (backup)"],
    ["as a template", "template: 1\n", "template"],
    ["with another VM's disk", "scsi0: local-zfs:vm-106-disk-0\n", "another guest's VMID"],
  ])("%s", async (_, config, why) => {
    expect(await whyNotRenumbered(hostWith(config), "pve1", { kind: "qemu", id: 105 })).toContain(why);
  });
});

test.each([
  ["ha/resources.cfg", "vm: 105\n\tstate ignored\n", "it is managed by HA"],
  ["ha/resources.cfg", "vm: 1050\n", undefined],
  ["replication.cfg", "local: 105-0\n\ttarget pve2\n", "it has a replication job"],
  ["replication.cfg", "local: 1050-0\n\ttarget pve2\n", undefined],
  [
    "nodes/pve1/qemu-server/107.conf",
    "unused0: local-zfs:vm-105-disk-0\n",
    "VM 107 also uses its disk local-zfs:vm-105-disk-0",
  ],
])("only a reference to this VM in %s prevents renumbering: %j", async (path, text, why) => {
  const host = hostWith("scsi0: local-zfs:vm-105-disk-0\n", { [`/etc/pve/${path}`]: text });
  expect<unknown>(await whyNotRenumbered(host, "pve1", { kind: "qemu", id: 105 })).toBe(why);
});

test("a running VM is not renumbered", async () => {
  const host = hostWith("name: x\n", {}, "running");
  expect(await whyNotRenumbered(host, "pve1", { kind: "qemu", id: 105 })).toBe("it is not stopped");
});

test("an interrupted renumbering is found in the configuration, even after it was unlocked and edited", async () => {
  const mark = '#tailmox is giving this VM the number 110, and "tailmox up" finishes it\n';
  for (const config of [`${mark}lock: migrate\nname: x\n`, `#mine\n${mark}memory: 5\nname: x\n`]) {
    expect(await unfinishedRenumbering(hostWith(config), "pve1")).toEqual([
      { kind: "qemu", from: 105, to: 110 },
    ]);
  }
  expect(await unfinishedRenumbering(hostWith("lock: migrate\nname: x\n"), "pve1")).toEqual([]);
});
