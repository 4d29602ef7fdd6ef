import { describe, expect, test } from "bun:test";
import { openGate } from "../../../../src/host/gate.ts";
import { openHost } from "../../../../src/host/host.ts";
import { noJournal } from "../../../../src/host/log.ts";
import { unfinishedRenumbering, whyNotRenumbered } from "../../../../src/membership/import/renumber.ts";
import { volumesOf } from "../../../../src/pve/guests/renumber-config.ts";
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

const [VM, CONTAINER] = ["qemu-server/105", "lxc/105"];

interface Circumstances {
  readonly running?: readonly string[];
  /** Other files in /etc/pve. */
  readonly more?: Record<string, string>;
  /** What the storages list, if it is not what the guests name. */
  readonly stored?: readonly string[];
}

/** A host with these guests, beside VM 106, which has a disk of its own. */
function hostWith(guests: Record<string, string>, { running = [], more = {}, stored }: Circumstances = {}) {
  const all = Object.entries({ "qemu-server/106": "scsi0: local-zfs:vm-106-disk-0\n", ...guests });
  const files = [
    ...all.map(([name, text]) => [`nodes/pve1/${name}.conf`, text]),
    ...Object.entries({ "storage.cfg": STORAGES, ...more }),
  ].map(([name, text]) => [`/etc/pve/${name}`, text]);
  const states = all.map(([name]) => {
    const vmid = name.slice(-3);
    return { vmid, status: running.includes(vmid) ? "running" : "stopped" };
  });
  const volumes = stored ?? all.flatMap(([, text]) => volumesOf(text).map(({ id }) => id));
  const lists = ["local", "chain", "local-lvm", "local-zfs"].map((id) => [
    `pvesh get /nodes/pve1/storage/${id}/content`,
    JSON.stringify(volumes.flatMap((volid) => (volid.startsWith(`${id}:`) ? { volid } : []))),
  ]);
  const { transport } = fakeHost(Object.fromEntries(files), {
    ...Object.fromEntries(lists),
    "pvesh get /nodes/pve1/qemu": JSON.stringify(states),
    "pvesh get /nodes/pve1/lxc": JSON.stringify(states),
  });
  return openHost(transport, openGate(noJournal), noJournal);
}

function whyNot(guests: Record<string, string>, circumstances?: Circumstances) {
  const tool = CONTAINER in guests ? "pct" : "qm";
  return whyNotRenumbered(hostWith(guests, circumstances), "pve1", { tool, id: 105 });
}

const ROOT = "rootfs: local-zfs:subvol-105-disk-0\n";
const TEMPLATE = {
  [CONTAINER]: "rootfs: local-zfs:basevol-105-disk-0\ntemplate: 1\n",
  "lxc/107": "rootfs: local-zfs:basevol-105-disk-0/subvol-107-disk-0\n",
};

describe("a stopped guest can be renumbered", () => {
  test.each<[string, Record<string, string>]>([
    ["without a disk", { [VM]: "name: x\n" }],
    [
      "with snapshots in files and on ZFS",
      { [VM]: "[one]\nscsi0: local:105/vm-105-disk-0.qcow2\nscsi1: local-zfs:vm-105-disk-0\n" },
    ],
    ["with snapshots on LVM-thin", { [CONTAINER]: "[one]\nrootfs: local-lvm:vm-105-disk-0\n" }],
    [
      "with volume chains that have no snapshot",
      { [VM]: "scsi0: chain:105/vm-105-disk-0.qcow2\n[PENDING]\n" },
    ],
    [
      "with an ISO image on a storage that renames nothing",
      { [VM]: "ide2: nas:iso/debian.iso,media=cdrom\n" },
    ],
    ["with bind mounts and devices", { [CONTAINER]: `${ROOT}mp0: /srv/105,mp=/a\ndev0: /dev/ttyUSB0\n` }],
    ["with another guest's disk, which keeps its name", { [VM]: "scsi0: local-zfs:vm-106-disk-0\n" }],
    ["with a disk that another guest shares", { [CONTAINER]: ROOT, "lxc/107": ROOT }],
    ["as a template with a linked clone on ZFS", TEMPLATE],
    [
      "if only a comment or a similar path names its disk",
      { [CONTAINER]: `#/rpool/data/subvol-105-disk-0\n${ROOT}mp0: /rpool/data/subvol-105-disk-01,mp=/a\n` },
    ],
  ])("%s", async (_, guests) => {
    expect(await whyNot(guests)).toBeUndefined();
  });
});

describe("a guest cannot be renumbered", () => {
  const cases: [string, Record<string, string>, string, Circumstances?][] = [
    [
      "with snapshots as a volume chain",
      { [VM]: "[one]\nscsi0: chain:105/vm-105-disk-0.qcow2\n" },
      'snapshot "one"',
    ],
    [
      "with a disk on a storage where nobody has seen a rename",
      { [VM]: "scsi0: nas:105/vm-105-disk-0.raw\n" },
      "type nfs",
    ],
    ["with a disk on a storage that is gone", { [VM]: "scsi0: old:vm-105-disk-0\n" }, "not configured"],
    ["with a disk that is gone", { [CONTAINER]: ROOT }, "cannot be found", { stored: [] }],
    [
      "with a disk on a disabled storage",
      { [CONTAINER]: ROOT },
      "it is disabled",
      { more: { "storage.cfg": "zfspool: local-zfs\n\tdisable\n" } },
    ],
    ["while it is locked", { [CONTAINER]: "lock: mounted\n" }, "locked (mounted)"],
    ["as a running VM", { [VM]: "name: x\n" }, "it is not stopped", { running: ["105"] }],
    ["as a running container", { [CONTAINER]: ROOT }, "it is not stopped", { running: ["105"] }],
    [
      "while its linked clone runs",
      TEMPLATE,
      "guest 107, which uses one of its disks, is not",
      { running: ["107"] },
    ],
    [
      "as a template whose file has a linked clone, even one that no guest uses",
      { [VM]: "scsi0: local:105/base-105-disk-0.raw\n" },
      "the linked clone",
      { stored: ["local:105/base-105-disk-0.raw", "local:105/base-105-disk-0.raw/107/vm-107-disk-0.qcow2"] },
    ],
    [
      "if only another guest names one of its disks",
      { [CONTAINER]: ROOT, "lxc/107": "mp0: local-zfs:subvol-105-disk-1,mp=/a\n" },
      "guest 107 uses local-zfs:subvol-105-disk-1",
    ],
    ...[
      "mp0: /rpool/data/subvol-105-disk-0/srv,mp=/a",
      "lxc.mount.entry: /rpool/data/subvol-105-disk-0 a none bind 0 0",
    ].map((line): [string, Record<string, string>, string] => [
      `if another guest has ${line}`,
      { [CONTAINER]: ROOT, "lxc/107": `${line}\n` },
      "guest 107 refers to its disk",
    ]),
    [
      "if a storage is inside its disk",
      { [CONTAINER]: ROOT },
      'the storage "iso" refers to its disk',
      {
        more: {
          "storage.cfg": `${STORAGES}\ndir: iso\n\tpath /rpool/data/subvol-105-disk-0/iso\n\tcontent iso\n`,
        },
      },
    ],
  ];
  for (const [title, guests, why, circumstances] of cases)
    test(title, async () => expect(await whyNot(guests, circumstances)).toContain(why));
});

test.each([
  ["ha/resources.cfg", "ct: 105\n\tstate ignored\n", "it is managed by HA"],
  ["ha/resources.cfg", "vm: 1050\n", undefined],
  ["replication.cfg", "local: 105-0\n\ttarget pve2\n", "it has a replication job"],
  ["replication.cfg", "local: 1050-0\n\ttarget pve2\n", undefined],
])("only a reference to this guest in %s prevents renumbering: %j", async (path, text, why) => {
  expect<unknown>(await whyNot({ [CONTAINER]: ROOT }, { more: { [path]: text } })).toBe(why);
});

test("an interrupted renumbering is found in the configuration, even after it was unlocked and edited", async () => {
  const mark = '#tailmox is giving this VM the number 110, and "tailmox up" finishes it\n';
  for (const config of [`${mark}lock: migrate\nname: x\n`, `#mine\n${mark}memory: 5\nname: x\n`]) {
    expect(await unfinishedRenumbering(hostWith({ [VM]: config }), "pve1")).toEqual([
      { tool: "qm", from: 105, to: 110 },
    ]);
  }
  expect(await unfinishedRenumbering(hostWith({ [VM]: "lock: migrate\nname: x\n" }), "pve1")).toEqual([]);
});
