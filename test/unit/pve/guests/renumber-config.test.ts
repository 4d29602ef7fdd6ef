import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import {
  renumberConfig,
  renumberJobs,
  renumberOldJobs,
  renumberUsers,
  renumberVolume,
  volumesOf,
} from "../../../../src/pve/guests/renumber-config.ts";

const CONFIG = `#moved from local:105/vm-105-disk-0.qcow2
boot: order=scsi0
efidisk0: local-zfs:vm-105-disk-1,efitype=4m,size=1M
ide0: local-zfs:vm-105-cloudinit,media=cdrom
ide2: local:iso/debian-105.iso,media=cdrom,size=700M
name: vm-105-disk-0
net0: virtio=BC:24:11:00:01:05,bridge=vmbr0
parent: one
scsi0: file=local:9000/base-9000-disk-0.qcow2/105/vm-105-disk-0.qcow2,serial=105,size=32G
scsi1: none,media=cdrom
sata0: /dev/disk/by-id/vm-105-disk-0
startup: order=105
unused0: local-zfs:vm-105-disk-7

[PENDING]
tpmstate0: local-zfs:vm-105-disk-2,size=4M,version=v2.0

[one]
scsi0: local:9000/base-9000-disk-0.qcow2/105/vm-105-disk-0.qcow2,serial=105,size=32G
virtio3: local-zfs:vm-1050-disk-0,size=1G
vmstate: local-zfs:vm-105-state-one
`;

const KINDS = ["block", "folder", "clone", "linked", "free name"] as const;

describe("a VM's configuration", () => {
  test("gets the new VMID in the names of its own disks, in all sections, and nowhere else", () => {
    const changed = renumberConfig(CONFIG, 105, 110).split("\n");
    const differing = CONFIG.split("\n").flatMap((line, index) =>
      line === changed[index] ? [] : [changed[index]],
    );
    expect(differing).toEqual([
      "efidisk0: local-zfs:vm-110-disk-1,efitype=4m,size=1M",
      "ide0: local-zfs:vm-110-cloudinit,media=cdrom",
      "scsi0: file=local:9000/base-9000-disk-0.qcow2/110/vm-110-disk-0.qcow2,serial=105,size=32G",
      "unused0: local-zfs:vm-110-disk-7",
      "tpmstate0: local-zfs:vm-110-disk-2,size=4M,version=v2.0",
      "scsi0: local:9000/base-9000-disk-0.qcow2/110/vm-110-disk-0.qcow2,serial=105,size=32G",
      "vmstate: local-zfs:vm-110-state-one",
    ]);
  });

  test("names each disk once, with the guest that it belongs to", () => {
    expect(volumesOf(CONFIG).map(({ id, owner }) => [id.split("/").at(-1), owner])).toEqual([
      ["local-zfs:vm-105-disk-1", 105],
      ["local-zfs:vm-105-cloudinit", 105],
      ["vm-105-disk-0.qcow2", 105],
      ["local-zfs:vm-105-disk-7", 105],
      ["local-zfs:vm-105-disk-2", 105],
      ["local-zfs:vm-1050-disk-0", 1050],
      ["local-zfs:vm-105-state-one", 105],
    ]);
  });

  test("is unchanged by renumbering and renumbering back, whatever it contains", async () => {
    const id = fc.integer({ min: 100, max: 120 });
    const volume = fc.tuple(id, id, fc.nat(3), fc.constantFrom(...KINDS)).map(([owner, base, disk, kind]) => {
      const name = `vm-${owner}-disk-${disk}`;
      const ids = {
        block: `zfs:${name}`,
        folder: `local:${owner}/${name}.qcow2`,
        clone: `zfs:base-${base}-disk-0/${name}`,
        linked: `local:${base}/base-${base}-disk-0.raw/${owner}/${name}.qcow2`,
        "free name": `local:${owner}/data.raw`,
      };
      return ids[kind];
    });
    const line = fc.oneof(
      fc
        .tuple(fc.constantFrom("scsi1", "unused0", "vmstate", "name"), volume)
        .map((parts) => parts.join(": ")),
      fc.string(),
    );
    await fc.assert(
      fc.property(fc.array(line), id, (lines, from) => {
        const text = lines.join("\n");
        const there = renumberConfig(text, from, 999);
        expect(volumesOf(there).some(({ owner }) => owner === from)).toBe(false);
        expect(volumesOf(there).length).toBe(volumesOf(text).length);
        expect(renumberConfig(there, 999, from)).toBe(text);
      }),
    );
  });

  test.each([
    ["zfs:base-105-disk-0", "zfs:base-110-disk-0"],
    ["local:105/base-105-disk-0.raw", "local:110/base-110-disk-0.raw"],
    ["zfs:basevol-105-disk-0/subvol-106-disk-0", "zfs:basevol-110-disk-0/subvol-106-disk-0"],
    ["zfs:basevol-104-disk-0/basevol-105-disk-0", "zfs:basevol-104-disk-0/basevol-110-disk-0"],
    ["local:106/vm-105-disk-0.raw", "local:106/vm-105-disk-0.raw"],
    ["local:snippets/vm-105-user.yml", "local:snippets/vm-105-user.yml"],
  ])("names %s as %s when guest 105 becomes 110", (before, after) => {
    expect(renumberVolume(before, 105, 110)).toBe(after);
  });
});

test("a container's volumes get the new VMID, but its bind mounts, devices and raw settings do not", () => {
  const config = (id: number) => `#subvol-105-disk-0
dev0: /dev/ttyUSB0,uid=105
hostname: subvol-105-disk-0
mp0: volume=local-lvm:vm-${id}-disk-0,mp=/srv/105,size=8G
mp1: /mnt/105/data,mp=/data
mp2: /dev/sdb1,mp=/usb
mp3: local:${id}/subvol-${id}-disk-1.subvol,mp=/cache,size=0T
mp4: local-zfs:subvol-999-media,mp=/media
rootfs: local-zfs:basevol-900-disk-0/subvol-${id}-disk-0,mountoptions=noatime;nodev,size=8G
unused0: local:${id}/vm-${id}-disk-0.raw
lxc.hook.autodev: /var/lib/lxc/105/mount_hook.sh

[pve:pending]
mp5: local-zfs:8,mp=/new

[before]
rootfs: local-zfs:basevol-900-disk-0/subvol-${id}-disk-0,size=8G
`;
  expect(renumberConfig(config(105), 105, 110)).toBe(config(110));
});

test("the backup jobs in vzdump.cron get the new VMID, and keep their times and other options", () => {
  const jobs = (id: number) => `# vzdump 105
PATH="/usr/sbin:/usr/bin"
5 2 * * sat           root vzdump 1050 ${id} --bwlimit 105 --mailto 'a 105' --storage nas-105
5 3 * * *             root #vzdump --all 1 --exclude 104,${id} --exclude-path=/105
5 4 * * *             root vzdump ${id} --quiet --storage nas105 >/var/log/105.log
`;
  expect(renumberOldJobs(jobs(105), 105, 110)).toBe(jobs(110));
});

test("backup jobs get the new VMID, and are otherwise unchanged", () => {
  const jobs =
    "vzdump: a-105\n\tvmid 1050,105\n\tmaxfiles 105\n\nvzdump: b\n\tall 1\n\texclude 105\n\texclude-path /105\n";
  expect(renumberJobs(jobs, 105, 110)).toBe(
    "vzdump: a-105\n\tvmid 1050,110\n\tmaxfiles 105\n\nvzdump: b\n\tall 1\n\texclude 110\n\texclude-path /105\n",
  );
});

test("pools and permissions get the new VMID, but names and comments do not", () => {
  const users = `user:105@pve:1:0::::105::
group:105:105@pve::
pool:105:room 105:105,1050:local:
acl:1:/vms/105:105@pve:PVEAdmin:
acl:1:/vms/1050:105@pve:PVEAdmin:
acl:0:/pool/105:105@pve:PVEAdmin:
`;
  expect(renumberUsers(users, 105, 110)).toBe(`user:105@pve:1:0::::105::
group:105:105@pve::
pool:105:room 105:110,1050:local:
acl:1:/vms/110:105@pve:PVEAdmin:
acl:1:/vms/1050:105@pve:PVEAdmin:
acl:0:/pool/105:105@pve:PVEAdmin:
`);
});
