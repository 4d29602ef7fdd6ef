import { describe, expect, test } from "bun:test";
import { isRisky, verdictOf } from "../../../src/placement/assessment.ts";
import { parseSections } from "../../../src/pve/files/section-file.ts";
import type { Backup } from "../../../src/pve/guests/backups.ts";
import { parseGuestConfig } from "../../../src/pve/guests/config.ts";
import { withSettings } from "../../../src/pve/guests/edit-config.ts";
import { assess, type Case, CT, nodeOf, outcome } from "./assessed.ts";

type Row = readonly [config: string, expected: string, given?: Case];

/** It also checks that the adjusted configuration starts as it is, and that `changeHardware` lifts what it promises to. */
function cases(title: string, rows: readonly Row[]): void {
  describe(title, () => {
    for (const [config, expected, given = {}] of rows)
      test(`${config.replace(CT, "container ").replaceAll("\n", " | ")} -> ${expected}`, () => {
        const assessment = assess(config, given);
        expect(outcome(assessment)).toBe(expected);
        const isLifted = assessment.obstacles.every(({ override }) => override && override !== "overcommit");
        if (!isLifted || given.purpose || given.cluster?.haResources) return;
        const { obstacles, adjustments } = assess(config, { ...given, changeHardware: true });
        expect(obstacles).toEqual([]);
        const changes = new Map(adjustments.map(({ key, value }) => [key, value]));
        const adjusted = assess(
          withSettings(withSettings(`${config}\n`, changes), changes, "PENDING"),
          given,
        );
        expect([...adjusted.obstacles, ...adjusted.adjustments]).toEqual([]);
      });
  });
}

const TWO_DISKS = { synced: { "vm-1-disk-0": 10, "vm-1-disk-1": 10 } };

cases("disks", [
  ["", "starts"],
  ["", "no data: zfs:vm-1-disk-0 has not been replicated to b yet", { synced: { "vm-1-disk-0": 0 } }],
  ["", "no data: b has no replica of zfs:vm-1-disk-0", { cluster: { jobs: "" } }],
  [
    "",
    "no data: b has no replica of zfs:vm-1-disk-0",
    { cluster: { jobs: "local: 1-0\n\ttarget b\n\tremove_job full\n" } },
  ],
  ["", "blocked: the encryption key of p/vm-1-disk-0 is not loaded on b", { key: "unavailable" }],
  [
    "efidisk0: zfs:vm-1-disk-0\nscsi0: zfs:vm-1-disk-1,replicate=0",
    'no data: scsi0 has "Skip replication" set (replicate=0)',
    TWO_DISKS,
  ],
  [
    "boot: order=ide2;virtio0;scsi0\nvirtio0: lvm:vm-1-disk-0",
    "no data: virtio0 is on lvm, which is neither ZFS nor LVM-thin",
  ],
  ["boot: cdn\nbootdisk: sata0\nsata0: /dev/sdb", "no data: sata0 is the disk /dev/sdb of a"],
  ["scsi0: only-a:vm-1-disk-0", "no data: scsi0 is on the ZFS storage only-a, which b does not have"],
  ["scsi0: lvm-a:vm-1-disk-0", "no data: scsi0 is on lvm-a, which is neither ZFS nor LVM-thin"],
  [
    "scsi0: nas:1/d.raw",
    "no data: nas:1/d.raw could not be checked on b; unknown: nas:1/d.raw could not be checked on b",
  ],
  ["scsi0: off:vm-1-disk-0", "no data: the storage off of scsi0 is disabled"],
  ["scsi0: gone:vm-1-disk-0", "no data: the storage gone of scsi0 is not defined"],
  ["scsi0: roots:vm-1-disk-0", "no data: the storage roots of scsi0 does not allow the content type images"],
  ["scsi1: zfs:vm-1-disk-1", "starts without scsi1"],
  ["scsi1: zfs:vm-1-disk-1", "starts", TWO_DISKS],
  ["scsi1: zfs:vm-1-disk-1,replicate=no", "starts without scsi1", TWO_DISKS],
  ["efidisk0: lvm:vm-1-disk-0\ntpmstate0: lvm:vm-1-disk-1", "starts without efidisk0 and tpmstate0"],
  ["unused0: lvm:vm-1-disk-0\n[old]\nscsi1: lvm:vm-1-disk-1", "starts"],
  [
    "scsi1: /dev/disk/by-id/x",
    "starts without /dev/disk/by-id/x",
    { files: { "/dev/disk/by-id/x": "device" } },
  ],
  ["scsi1: /dev/disk/by-id/x,shared=1", "starts", { files: { "/dev/disk/by-id/x": "device" } }],
  ["scsi0: ceph:vm-1-disk-0", "starts"],
  [
    "scsi0: ceph:vm-1-disk-0",
    "no data: b does not see ceph:vm-1-disk-0",
    { volumes: new Map([["ceph", new Set<string>()]]) },
  ],
  ["scsi0: nas:1/d.raw", "no data: b does not see nas:1/d.raw", { files: { "nas:1/d.raw": "absent" } }],
  ["lock: suspended\nvmstate: lvm:vm-1-state\nrunningcpu: kvm64", "starts without its hibernated memory"],
  ["lock: suspended\nvmstate: zfs:vm-1-disk-1", "starts", TWO_DISKS],
  ["lock: snapshot", "starts"],
  ["lock: create", "blocked: it is locked (create)"],
  ["template: 1", "blocked: it is a template"],
]);

const ISO = "local:iso/a.iso";

cases("images and cloud-init drives", [
  [`ide2: ${ISO},media=cdrom`, "starts", { files: { [ISO]: "file" } }],
  [`ide2: ${ISO},media=cdrom`, "starts without the CD in ide2", { files: { [ISO]: "absent" } }],
  ["ide2: cdrom,media=cdrom\nusb0: host=1-2", "starts without usb0 and the CD in ide2"],
  ["ide2: nas:iso/a.iso,media=cdrom", "starts", { files: { "nas:iso/a.iso": "file" } }],
  ["ide2: nas:iso/hangs.iso,media=cdrom", "starts without the CD in ide2"],
  [
    `scsi0: ${ISO},media=cdrom`,
    `blocked: b does not have the image ${ISO}, and it has no disk to boot from`,
    { files: { [ISO]: "absent" } },
  ],
  [`boot: order=ide2\nide2: ${ISO},media=disk`, "starts", { files: { [ISO]: "file" } }],
  [`ide2: ${ISO},cache=unsafe`, "starts with media=disk for ide2", { files: { [ISO]: "file" } }],
  [`ide2: ${ISO},media=disk`, `blocked: b does not have the image ${ISO}`, { files: { [ISO]: "absent" } }],
  ["ide2: lvm:vm-1-cloudinit,media=cdrom", "starts"],
  ["ide2: only-a:vm-1-cloudinit,media=cdrom", "starts with its cloud-init drive on zfs"],
]);

const THERE = {
  files: { "/mnt/x": "directory", "/dev/net/tun": "device", "/dev/ttyUSB0": "device", "/dev/dri": "absent" },
};
const ENTRY = "lxc.mount.entry";

cases("containers", [
  [`${CT}cores: 64\narch: i386`, "starts"],
  [`${CT}arch: arm64`, "blocked: it is built for arm64, but b is x86_64"],
  [`${CT}mp0: /mnt/x,mp=/x`, "starts without /mnt/x", THERE],
  [`${CT}mp0: /mnt/x,mp=/x,shared=1`, "starts", THERE],
  [`${CT}mp0: /mnt/x,mp=/x,shared=1`, "starts without /mnt/x", { files: { "/mnt/x": "absent" } }],
  [
    `${CT}mp0: /mnt/x,mp=/x,shared=1`,
    "starts; unknown: /mnt/x is empty on b, so its file system may not be mounted there",
    { files: { "/mnt/x": "empty" } },
  ],
  [`${CT}dev0: /dev/net/tun\ndev1: path=/dev/ttyUSB0,mode=0660`, "starts without dev1", THERE],
  [`${CT}dev0: /dev/dri/card1`, "starts without dev0", { files: { "/dev/dri/card1": "absent" } }],
  [
    `${CT}${ENTRY}: /dev/net/tun dev/net/tun none bind\n${ENTRY} = /mnt/x x none bind\n${ENTRY}: tmpfs tmp tmpfs defaults`,
    "starts without /mnt/x",
    THERE,
  ],
  [`${CT}${ENTRY}: /dev/dri dev/dri none bind,optional`, "starts", THERE],
  [`${CT}${ENTRY}: /dev/fb0 dev/fb0 none bind,optional`, "starts", { files: { "/dev/fb0": "device" } }],
  [`${CT}${ENTRY}: /dev/dri dev/dri none bind`, "starts without /dev/dri", THERE],
  [
    `${CT}lxc.hook.pre-start: /root/up.sh now`,
    "starts without /root/up.sh",
    { files: { "/root/up.sh": "absent" } },
  ],
  [
    `${CT}lxc.idmap: u 0 100000 1000\nlxc.idmap: u 1000 1000 1`,
    "blocked: /etc/subuid on b does not allow its ID mapping",
    { purpose: "migration" },
  ],
  [`${CT}lxc.idmap: u 0 100000 1000\nlxc.idmap: u 1000 1000 1`, "starts"],
  [`${CT}lxc.idmap: u 99 99999 1000`, "starts", { purpose: "migration", hardware: "subid u 99999 1" }],
  [`${CT}lxc.cgroup2.cpuset.cpus: 2-5`, "starts without lxc.cgroup2.cpuset.cpus"],
  [
    `${CT}lxc.net.1.type: phys\nlxc.net.1.link: eno2`,
    "blocked: lxc.net.1.link names eno2, an interface of a",
  ],
  [
    `${CT}lxc.apparmor.profile: mine`,
    "starts; unknown: tailmox cannot check whether b has the AppArmor profile mine",
  ],
]);

const CUSTOM = { cluster: { cpuModels: "cpu-model: fast\n\treported-model Westmere\n\tflags +avx2;-aes\n" } };

cases("CPUs and memory", [
  ["cores: 4", "starts"],
  ["cores: 3\nsockets: 2\nvcpus: 2", "blocked: b has 4 CPUs, but it needs 6"],
  ["cores: 8\nvcpus: 6\nnuma0: cpus=0-7,memory=1024", "starts with 4 CPUs", { changeHardware: true }],
  ["cores: 2\n[PENDING]\ncores: 8", "blocked: b has 4 CPUs, but it needs 8"],
  ["cores: 8\n[PENDING]\ndelete: cores", "starts"],
  ["cpu: host", "starts"],
  ["cpu: x86-64-v2-AES", "starts"],
  [
    "cpu: cputype=x86-64-v3",
    "blocked: the CPU of b lacks avx, avx2, bmi1, which its CPU type x86-64-v3 needs",
  ],
  ["cpu: x86-64-v3\nkvm: 0", "starts"],
  ["cpu: kvm64,flags=+pcid;+hv-tlbflush", "blocked: the CPU of b lacks pcid, which its CPU type kvm64 needs"],
  ["cpu: kvm64,flags=+virt-ssbd", "blocked: its CPU flag virt-ssbd needs an AMD CPU, which b does not have"],
  [
    "cpu: Opteron_G3",
    "blocked: the CPU of b lacks sse4a, abm, misalignsse, which its CPU type Opteron_G3 needs",
  ],
  ["cpu: Westmere", "blocked: QEMU on b does not know its CPU type Westmere", { hardware: "models kvm64" }],
  [
    "cpu: Future",
    "starts; unknown: only a start shows whether b can run its CPU type Future: tailmox failover a 1 --test",
  ],
  ["cpu: custom-fast", "blocked: the CPU of b lacks avx2, which its CPU type custom-fast needs", CUSTOM],
  ["cpu: custom-fast,flags=-avx2", "starts", CUSTOM],
  ["cpu: custom-gone", "starts"],
  ["cpu: host", "blocked: b has no hardware virtualization (KVM)", { hasKvm: false }],
  ["kvm: 0", "starts", { hasKvm: false }],
  [
    "",
    "blocked: it is built for aarch64, but b is x86_64",
    { home: nodeOf("a", { hardware: "arch aarch64" }) },
  ],
  ["memory: current=8192", "blocked: it needs 8.6 GB of memory, but b has only 4.3 GB free"],
  ["memory: 8192", "starts", { overcommit: true }],
  ["memory: 8192", "starts", { hardware: "arc 5000000000 500000000" }],
  ["hugepages: 2", "starts"],
  ["hugepages: 1024", "blocked: b does not support its huge pages (1024)"],
  ["hugepages: 2\nsockets: 2", "blocked: its huge pages need 2 NUMA nodes, which b does not have"],
  ["numa0: cpus=0,hostnodes=1,memory=1024,policy=bind", "starts without NUMA pinning"],
  ["affinity: 2-7", "starts"],
  ["affinity: 4-7,12", "starts without affinity"],
  ["amd-sev: type=snp", "blocked: b does not offer its memory encryption (sev_snp)"],
  ["amd-sev: std", "starts", { hardware: "has sev" }],
]);

cases("versions", [
  ["machine: q35", "starts"],
  ["machine: pc-q35-9.2+pve1,viommu=intel", "starts"],
  ["machine: type=pc-q35-10.0,viommu=intel", "blocked: its machine type pc-q35-10.0 is too new for b"],
  ["machine: pc-i440fx-9.2+pve2", "blocked: its machine type pc-i440fx-9.2+pve2 is too new for b"],
  ["machine: pc-i440fx-5.1", "blocked: b no longer supports its machine version 5.1"],
  ["ostype: win10", "blocked: b no longer supports its machine version 5.1"],
  ["ostype: win11\nmachine: q35\nmeta: creation-qemu=10.0.2", "starts"],
  ["allow-ksm: 0", "blocked: allow-ksm needs Proxmox VE 9, but b runs 8", { release: 8 }],
  [`${CT}entrypoint: /bin/app`, "starts"],
  [
    `${CT}net0: bridge=vmbr0,host-managed=1`,
    "blocked: host-managed in net0 needs Proxmox VE 9, but b runs 8",
    { release: 8 },
  ],
]);

const MAP = {
  bridgeMap: new Map([
    ["vmbr1", "vmbr0"],
    ["vmbr0", "vmbr9"],
  ]),
};

cases("network cards", [
  ["net0: virtio,bridge=vmbr0,tag=5\nnet1: e1000", "starts", MAP],
  ["net0: virtio,bridge=vmbr1", "blocked: b has no bridge vmbr1"],
  ["net0: virtio,bridge=vmbr1", "starts with net0 on vmbr0", MAP],
  ["net0: virtio,bridge=vmbr1,mtu=9000", "starts with net0 on vmbr0 at MTU 1500", MAP],
  ["net0: e1000=BC:24:11:00:00:01,bridge=vmbr0,mtu=9000", "starts"],
  ["net0: virtio,bridge=vmbr0,trunks=2;3", "blocked: net0 has VLAN trunks, but vmbr0 on b is not VLAN aware"],
  [
    "net0: virtio,bridge=lan,tag=5",
    "blocked: net0 has a VLAN tag, but lan on b has no port and is not VLAN aware",
    { hardware: "bridge lan 1500 none" },
  ],
]);

const MAPPINGS = {
  usbMappings:
    "stick\n\tmap id=1a86:7523,node=a\n\tmap id=10c4:ea60,node=b\n\nonly-a\n\tmap id=1a86:7523,node=a\n",
  pciMappings: "gpu\n\tmap id=10de:1c82,iommugroup=7,node=b,path=0000:01:00,subsystem-id=1043:8613\n",
  dirMappings: "media\n\tmap node=b,path=/mnt/x\n",
};
const mapped = (hardware: string): Case => ({ cluster: MAPPINGS, hardware, ...THERE });
const GPU = "pci 0000:01:00.0 10de:1c82 1043:8613";

cases("devices", [
  ["usb0: spice\nserial0: socket\nivshmem: size=32\nrng0: /dev/urandom", "starts"],
  [
    "usb0: host=10c4:ea60\nhostpci0: 01:00\nserial0: /dev/ttyS0\nparallel0: /dev/parport0",
    "starts without usb0, hostpci0, serial0 and parallel0",
    mapped(`${GPU} 7\nusb 1-2 10c4:ea60`),
  ],
  ["boot: order=usb0;net0\nusb0: host=1-2", "blocked: it boots from usb0, and usb0 is a local device of a"],
  [
    "boot: order=hostpci0\nhostpci0: 01:00",
    "blocked: it boots from hostpci0, and hostpci0 is a local device of a",
  ],
  ["boot: order=scsi0;hostpci0\nhostpci0: 01:00", "starts without hostpci0"],
  ["usb0: mapping=stick", "starts", mapped("usb 1-2 10c4:ea60")],
  ["usb0: mapping=stick", "starts without usb0", mapped("usb 1-2 1a86:7523")],
  ["usb0: mapping=only-a", "starts without usb0", mapped("usb 1-2 1a86:7523")],
  ["hostpci0: mapping=gpu", "starts", mapped(`${GPU} 7`)],
  ["hostpci0: mapping=gpu", "starts without hostpci0", mapped(`${GPU} 8`)],
  ["hostpci0: mapping=gpu,pcie=1", "starts without hostpci0", mapped(`${GPU} -`)],
  ["virtiofs0: media", "starts", mapped("has virtiofsd")],
  ["virtiofs0: dirid=media", "starts without the directory media", mapped("")],
  ["rng0: source=/dev/hwrng", "starts with rng0 from /dev/urandom"],
  ["vga: virtio-gl,memory=64", "starts without 3D acceleration"],
]);

const HOOK = "local:snippets/hook.sh";
const CLOUD = "ide2: zfs:vm-1-cloudinit,media=cdrom\ncicustom: user=local:snippets/u,meta=local:snippets/m";

cases("scripts and raw options", [
  [`hookscript: ${HOOK}`, "starts", { files: { [HOOK]: "executable" } }],
  [`hookscript: ${HOOK}`, "starts without hookscript", { files: { [HOOK]: "file" } }],
  [`hookscript: ${HOOK}`, "starts without hookscript", { files: { [HOOK]: "absent" } }],
  [
    `hookscript: ${HOOK}`,
    `starts; unknown: ${HOOK} on b differs from the file on a`,
    { files: { [HOOK]: "executable 1" }, home: nodeOf("a", { files: { [HOOK]: "executable 2" } }) },
  ],
  [CLOUD, "starts without cicustom", { files: { "local:snippets/u": "absent", "local:snippets/m": "file" } }],
  ["cicustom: user=local:snippets/u", "starts", { files: { "local:snippets/u": "absent" } }],
  ["args: -cpu host,+invtsc -chardev socket,path=/run/x.sock", "starts"],
  ["args: -object secret,data=/c2VjcmV0", "starts"],
  ["args: -cpu Haswell", "starts; unknown: tailmox cannot check whether its args work on b"],
  [
    "args: -acpitable file=/root/a.dat",
    "blocked: b has no /root/a.dat, which its args name",
    { files: { "/root/a.dat": "absent" } },
  ],
  ["args: -device vfio-pci,host=01:00.0", "blocked: its args pass through a device of a"],
]);

cases("what cannot be read is unknown", [
  ["cores: 64", "starts; unknown: the hardware of b could not be read", { silent: ["nodeHardware"] }],
  [`hookscript: ${HOOK}`, `starts; unknown: ${HOOK} could not be checked on b`],
  [
    "machine: pc-q35-9.2",
    "starts; unknown: the machine types of b could not be read",
    { hardware: "machines" },
  ],
]);

test.each<Case>([{ silent: ["nodeSnapshots"] }, { cluster: { storages: "zfspool: zfs\n\tpool tank\n" } }])(
  "a replica that cannot be seen is neither there nor missing: %#",
  (given) => expect(verdictOf(assess("", given))).toBe("unknown"),
);

const MIGRATION = { purpose: "migration", synced: {} } as const;

cases("a migration", [
  ["scsi1: lvm:vm-1-disk-0", "starts", MIGRATION],
  ["cores: 8", "blocked: b has 4 CPUs, but it needs 8", MIGRATION],
  ["cores: 8\nmemory: 99999", "starts", { ...MIGRATION, staysOff: true }],
  [
    "usb0: host=1-2\nivshmem: size=1",
    "blocked: usb0 is a local device of a; ivshmem shares memory with a",
    { ...MIGRATION, staysOff: true },
  ],
  ["lock: backup", "blocked: it is locked (backup)", MIGRATION],
  [
    `ide2: ${ISO},media=cdrom`,
    "blocked: the ISO image in ide2 is on local storage of a",
    { ...MIGRATION, files: { [ISO]: "file" } },
  ],
  [`${CT}mp0: /mnt/x,mp=/x`, "blocked: /mnt/x belongs to a", { ...MIGRATION, ...THERE }],
  [`${CT}mp0: /mnt/x,mp=/x\ndev0: /dev/ttyUSB0`, "starts", { ...MIGRATION, ...THERE, origin: "b" }],
  [`${CT}mp0: /dev/dri,mp=/x`, "blocked: b has no /dev/dri", { ...MIGRATION, ...THERE, origin: "b" }],
  ["usb0: host=1-2\nhostpci0: 01:00", "starts", { ...MIGRATION, hardware: `${GPU} 7`, origin: "b" }],
]);

test.each<[string, Case, string]>([
  ["cores: 4\nsockets: 2", {}, "on a: qm set 1 --sockets 1 --cores 4"],
  [
    "scsi0: zfs:vm-1-disk-0,replicate=0,size=1G",
    {},
    "if b has room for scsi0, on a: qm set 1 --scsi0 zfs:vm-1-disk-0,size=1G",
  ],
  ["scsi1: zfs:vm-1-disk-1", {}, "on a: pvesr schedule-now 1-0"],
  [
    "scsi1: zfs:vm-1-disk-1",
    { cluster: { jobs: "local: 1-0\n\ttarget b\n\tdisable\n" } },
    "tailmox replicate 1 b",
  ],
  [
    "scsi0: lvm:vm-1-disk-0",
    {},
    "if zfs has room for scsi0 at both sites, on a: qm disk move 1 scsi0 zfs --delete 1",
  ],
  [
    "scsi0: lvm:vm-1-disk-0",
    {
      cluster: {
        storages:
          "lvm: lvm\n\nzfspool: roots\n\tpool p\n\tcontent rootdir\n\nzfspool: off\n\tpool o\n\tdisable\n",
      },
    },
    "back up the guest to another site, which tailmox setup offers (tailmox help backups)",
  ],
  [
    "scsi1: zfs:vm-7-disk-0",
    {},
    'set "Backup" on the disks that are left out, and back them up to a storage at another site (tailmox help backups)',
  ],
  [`${CT}mp0: /mnt/my films,mp=/x`, {}, "mirror it to another site: tailmox replicate '/mnt/my films'"],
  [
    "net0: virtio,bridge=dmz",
    { cluster: { vnets: "vnet: dmz\n\tzone site\n" } },
    "add b to the SDN zone site, and apply the SDN configuration",
  ],
  [
    `ide2: ${ISO}`,
    MIGRATION,
    `put the image on shared storage, or import it as a disk, on a: qm set 1 --ide2 zfs:0,import-from="$(pvesm path ${ISO})"`,
  ],
])("the advice for %j", (config, given, fix) => {
  const { obstacles, adjustments } = assess(config, given);
  expect([...obstacles, ...adjustments].map((one) => one.fix)).toEqual([fix]);
});

test("an optional device is missed only if the guest's own node has it", () => {
  const remarks = (kind: string) =>
    assess(`${CT}${ENTRY}: /dev/dri dev/dri none bind,optional`, {
      ...THERE,
      home: nodeOf("a", { files: { "/dev/dri": kind } }),
    }).remarks;
  expect(remarks("absent")).toEqual([]);
  expect(remarks("directory")).toEqual(["it starts without /dev/dri, which b does not have"]);
});

test("starting without data or a script is a risk, and starting without a device or a CD is not", () => {
  const config = `scsi1: lvm:vm-1-disk-0\nusb0: host=1-2\nide2: ${ISO},media=cdrom\nhookscript: ${HOOK}`;
  const { adjustments } = assess(config, { files: { [HOOK]: "absent", [ISO]: "absent" } });
  expect(adjustments.filter(isRisky).map(({ key }) => key)).toEqual(["scsi1", "hookscript"]);
});

describe("a backup", () => {
  const LVM = "scsi0: lvm:vm-1-disk-0\nscsi1: zfs:vm-1-disk-1";
  const [storage = { type: "pbs", id: "pbs", settings: [] }] = parseSections("pbs: pbs\n");
  const found = (
    saved: string | undefined,
    more: Partial<Backup> = {},
    unreadable: [string, string][] = [],
  ): Case => {
    const target = { storageId: "lvm", needBytes: 1, freeBytes: 2 };
    const backup = {
      volid: "pbs:b",
      storage,
      timeMs: 5,
      bytes: 1,
      isPbs: true,
      config: parseGuestConfig(saved ?? ""),
      target,
      ...more,
    };
    const newest = new Map(saved === undefined ? [] : [["1", backup]]);
    return {
      ...TWO_DISKS,
      backups: new Map([["b", { newest, skipped: new Map(), unreadable: new Map(unreadable) }]]),
    };
  };

  test.each<[string, Case, string, string]>([
    ["supplies the disks that no node has", found(LVM), "backup", "starts"],
    ["is not mixed with a replica", found("scsi0: lvm:vm-1-disk-0"), "backup", "starts without scsi1"],
    [
      "needs a storage",
      found(LVM, { target: { why: "it does not fit", fix: "" } }),
      "backup",
      "blocked: it does not fit",
    ],
    ["needs the system disk", found("scsi1: zfs:vm-1-disk-1"), "none", "and the backup pbs:b lacks scsi0"],
    [
      "may be on a storage that cannot be listed",
      found(undefined, {}, [["pbs", "timeout"]]),
      "none",
      "unknown: b cannot list the backups on pbs: timeout",
    ],
  ])("%s", (_, given, kind, expected) => {
    const assessment = assess(LVM, given);
    expect<string>(assessment.source.kind).toBe(kind);
    expect(outcome(assessment)).toEndWith(expected);
  });

  test("is not used while there is or may be a replica", () => {
    const given = found("scsi0: zfs:vm-1-disk-0");
    expect(assess("", given).source.kind).toBe("replica");
    expect(assess("", { ...given, silent: ["nodeDatasets"] }).source.kind).toBe("none");
  });
});
