import { expect, test } from "bun:test";
import { replicatedGuest } from "../../../../src/model/disks/replicated-guest.ts";
import { parseSections } from "../../../../src/pve/files/section-file.ts";
import { setupOf } from "../../../../src/pve/guests/guest.ts";

const STORAGES = parseSections(
  "zfspool: tank\n\tpool tank/vms\n\nzfspool: own\n\tpool own\n\tnodes pve1\n\nzfspool: off\n\tdisable\n\tpool off\n\n" +
    "lvmthin: local-lvm\n\tvgname pve\n\nnfs: nas\n\texport /vms\n\ndir: local\n\tpath /var/lib/vz\n",
);

function replicated(config: string) {
  const tool = /^(?:rootfs|mp\d)/m.test(config) ? "pct" : "qm";
  const setup = setupOf({ id: "100", home: "pve1", tool, ha: undefined }, config, STORAGES);
  return replicatedGuest(setup, { storages: STORAGES, homes: new Map() }, "pve2");
}

test("a guest's volumes are those that Proxmox's job takes", () => {
  const config = `name: photos
ide0: tank:vm-100-cloudinit,media=cdrom
ide2: none,media=cdrom
scsi0: tank:base-900-disk-0/vm-100-disk-0,size=8G
scsi1: size=8G,file=tank:vm-100-disk-1
scsi2: local-lvm:vm-100-disk-0,replicate=0
scsi3: nas:100/vm-100-disk-0.raw
scsi4: tank:vm-1000-disk-0
scsi5: tank:vm-100-disk-5,replicate=0
unused0: tank:vm-100-disk-2

[before]
scsi5: tank:vm-100-disk-5
vmstate: tank:vm-100-state-before

[vzdump]
`;
  const { title, volumes, leftOut, snapshots } = replicated(config);
  expect(title).toBe("guest 100 (photos)");
  expect(volumes.map(({ dataset }) => dataset)).toEqual(
    ["disk-0", "disk-1", "disk-2", "disk-5", "state-before"].map((name) => `tank/vms/vm-100-${name}`),
  );
  expect(leftOut).toEqual([
    "local-lvm:vm-100-disk-0 (replicate=0)",
    "nas:100/vm-100-disk-0.raw (on shared storage)",
    "tank:vm-1000-disk-0 (it belongs to guest 1000)",
  ]);
  expect(snapshots).toEqual(["before", "__base__"]);
});

test("an image that is attached as a disk is passed over, as Proxmox's job does", () => {
  const { volumes, leftOut } = replicated(
    "sata0: local:iso/loader.img,cache=unsafe\nvirtio0: tank:vm-100-disk-0\n",
  );
  expect(volumes).toHaveLength(1);
  expect(leftOut).toEqual([expect.stringMatching(/^local:iso\/loader.img .*pve2 needs its own copy/)]);
});

test.each([
  ["scsi0: local:100/vm-100-disk-0.raw", "qm disk move 100 scsi0"],
  ["rootfs: local:100/vm-100-disk-0.raw", "pct move-volume 100 rootfs"],
  [
    "mp0: tank:subvol-100-disk-0,mp=/a\nunused0: local-lvm:vm-100-disk-0",
    "pct set 100 --mp1 local-lvm:vm-100-disk-0,mp=/mnt/unused0 && pct move-volume 100 mp1 tank",
  ],
  ["mp0: /srv/my films,mp=/srv", "replicate=0"],
  ["mp0: /srv/films,mp=/srv", "add shared=1"],
  ["scsi0: tank:vm-100-disk-0,replicate=0", 'clear "Skip replication" (replicate=0) in the options of scsi0'],
  ["scsi0: local:100/vm-100-disk-0.raw,replicate=0", "give it a disk on ZFS"],
  ["scsi0: own:vm-100-disk-0", "qm disk move 100 scsi0 tank"],
  ["scsi0: off:vm-100-disk-0", "pvesm set off --disable 0"],
  ["scsi0: nas:100/vm-100-disk-0.raw", "Proxmox Backup Server"],
])("%s is refused with advice", (config, fix) => {
  expect(() => replicated(config)).toThrow(
    expect.objectContaining({ code: "E_COPY_STORAGE", fix: expect.stringContaining(fix) }),
  );
});

test("the advice moves every disk off a storage that the target has under another name", () => {
  const storages = parseSections(
    "zfspool: a\n\tpool p\n\tnodes pve1\n\nzfspool: b\n\tpool p\n\tnodes pve2\n",
  );
  const config = "scsi0: a:vm-100-disk-0\nscsi1: a:vm-100-disk-1\n";
  const setup = setupOf({ id: "100", home: "pve1", tool: "qm", ha: undefined }, config, storages);
  expect(() => replicatedGuest(setup, { storages, homes: new Map() }, "pve2")).toThrow(
    expect.objectContaining({ fix: expect.stringMatching(/move 100 scsi0.*move 100 scsi1/) }),
  );
});

test("a container's volume without a size is restored on LVM-thin, because Proxmox cannot move it there", () => {
  const storages = parseSections(
    "lvmthin: thin\n\tvgname pve\n\tthinpool data\n\ndir: local\n\tpath /var/lib/vz\n",
  );
  const config =
    "rootfs: local:100/subvol-100-disk-0.subvol,size=0T\nmp0: thin:vm-100-disk-1,mp=/a b,size=8G\n";
  const setup = setupOf({ id: "100", home: "pve1", tool: "pct", ha: undefined }, config, storages);
  const command =
    "pct restore NEW_VMID BACKUP --rootfs thin:SIZE_IN_GIB --mp0 'thin:SIZE_IN_GIB,mp=/a b,backup=1'";
  expect(() => replicatedGuest(setup, { storages, homes: new Map() }, "pve2")).toThrow(
    expect.objectContaining({ fix: expect.stringContaining(command) }),
  );
});
