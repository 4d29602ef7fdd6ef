import { expect, test } from "bun:test";
import { parseSections } from "../../../../src/pve/files/section-file.ts";
import { withStorageIds, withStorageIdsIn } from "../../../../src/pve/guests/storage-names.ts";

const IDS = new Map([
  ["nas", "nas-pve2"],
  ["local", "local"],
]);

/** What Proxmox 9.2 writes for a VM and a container that use a storage in every way there is. */
const GUESTS: readonly (readonly [setting: string, renamed: string])[] = [
  ["cicustom: meta=local:snippets/m.yml,user=nas:snippets/u.yml", "user=nas-pve2:snippets/u.yml"],
  ["efidisk0: nas:100/vm-100-disk-1.qcow2,efitype=4m,size=528K", "efidisk0: nas-pve2:100/"],
  ["hookscript: nas:snippets/hook.pl", "hookscript: nas-pve2:snippets/hook.pl"],
  ["ide2: nas:iso/debian.iso,media=cdrom,size=700M", "ide2: nas-pve2:iso/"],
  ["ide0: nas:100/vm-100-cloudinit.qcow2,media=cdrom", "ide0: nas-pve2:100/"],
  ["scsi0: file=nas:100/vm-100-disk-0.qcow2,discard=on", "scsi0: file=nas-pve2:100/"],
  ["tpmstate0: nas:100/vm-100-disk-2.raw,size=4M,version=v2.0", "tpmstate0: nas-pve2:100/"],
  ["unused3: nas:100/vm-100-disk-4.qcow2", "unused3: nas-pve2:100/"],
  ["vmstate: nas:100/vm-100-state-before.raw", "vmstate: nas-pve2:100/"],
  ["vmstatestorage: nas", "vmstatestorage: nas-pve2"],
  [
    "fleecing-images: nas:vm-100-fleece-0,nas:vm-100-fleece-1",
    "nas-pve2:vm-100-fleece-0,nas-pve2:vm-100-fleece-1",
  ],
  ["rootfs: volume=nas:101/vm-101-disk-0.raw,mountoptions=noatime;nosuid", "rootfs: volume=nas-pve2:101/"],
  ["mp0: nas:101/vm-101-disk-1.raw,mp=/srv,backup=1,replicate=0,shared=1", "mp0: nas-pve2:101/"],
  ["mp1: mp=/srv/more,volume=nas:101/vm-101-disk-2.raw", "volume=nas-pve2:101/"],
];

test("every setting of a guest that names a storage follows its new name", () => {
  for (const [setting, renamed] of GUESTS) {
    const text = withStorageIds(`name: web\n\n[before]\n${setting}\n`, IDS);
    expect(text).toContain(renamed);
    expect(text.replaceAll("nas-pve2", "nas")).toBe(`name: web\n\n[before]\n${setting}\n`);
  }
});

test("what only looks like a storage's name stays, and so does every other byte", () => {
  const text = `#nas:100 is the old disk\n#scsi0: nas:100/x\nargs: -drive file=nas:1\nmp0: /mnt/pve/nas/films,mp=/nas:films,shared=1
mp1: /dev/sdb1,mp=/disk\nname: nas\nscsi1: nasty:100/vm-100-disk-0.raw\ntags: nas\nide2: none,media=cdrom\r\n`;
  expect(withStorageIds(text, IDS)).toBe(text);
});

test("the defaults for backups of a host and its jobs follow, too", () => {
  expect(withStorageIds("# storage: nas\nstorage: nas\nfleecing: 1,storage=nas\n", IDS)).toBe(
    "# storage: nas\nstorage: nas-pve2\nfleecing: 1,storage=nas-pve2\n",
  );
  const [job] = parseSections("vzdump: a\n\tcomment nas\n\tfleecing enabled=1,storage=nas\n\tstorage nas\n");
  expect(job && withStorageIdsIn(job, IDS).settings).toEqual([
    ["comment", "nas"],
    ["fleecing", "enabled=1,storage=nas-pve2"],
    ["storage", "nas-pve2"],
  ]);
});
