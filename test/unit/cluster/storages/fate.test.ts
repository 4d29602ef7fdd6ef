import { expect, test } from "bun:test";
import { backingOf } from "../../../../src/cluster/storages/locate.ts";
import { parseMounts } from "../../../../src/cluster/storages/servers.ts";
import { placeGuests } from "../../../../src/placement/assess.ts";
import { fateOf } from "../../../../src/placement/storage-fate.ts";
import type { Backup } from "../../../../src/pve/guests/backups.ts";
import { assess, CT, clusterOf, type Files, guestOf, nodeOf, outcome } from "../../placement/assessed.ts";

/* The nodes a and c are at the site "home", and b is elsewhere. Each server's name says what it is. */

const seen = (kind: string, ...ids: string[]) => ids.map((id) => ({ id, kind }));
const observers = [
  {
    id: "a",
    mounts: [],
    sightings: [
      ...seen("node", "a", "10.0.0.1"),
      ...seen("near", "nas", "twice"),
      ...seen("far", "cloud"),
      { id: "vm", kind: "guest", guest: "2" },
    ],
  },
  {
    id: "b",
    mounts: [{ id: "/mnt/x", host: "a", ports: [] }],
    sightings: [...seen("node", "b"), ...seen("near", "twice"), { id: "vm-b", kind: "guest", guest: "3" }],
  },
  { id: "c", mounts: [], sightings: [...seen("node", "c", "fd00::3"), ...seen("near", "a")] },
];

function filesWith(storages: string, settings = {}): Files {
  return {
    storages: `${storages.replaceAll("; ", "\n\t")}\n\nzfspool: zfs\n\tpool p\n`,
    storageServers: JSON.stringify({ observers }),
    settings: JSON.stringify({
      settings: { "site.a": "home", "site.c": "home", "site.b": "away", ...settings },
    }),
    guestList: JSON.stringify({ version: 1, ids: { 2: { node: "a" }, 3: { node: "b" } } }),
    cephConf: "[global]\n\tmon_host = [v2:10.0.0.1:3300/0,v1:10.0.0.1:6789/0] fd00::3 b\n",
  };
}

const NODE = { lost: new Set(["a"]) };
const SITE = { lost: new Set(["a", "c"]), lostSite: "home" };

/** What becomes of the first storage without node a, and without its site. */
function fates(files: Files): string {
  const cluster = clusterOf(files);
  const guests = [guestOf("scsi1: inner:vm-3-disk-1", files, "3")];
  return cluster.storages
    .slice(0, 1)
    .flatMap((one) =>
      [NODE, SITE].map((outage) => fateOf(cluster, backingOf(cluster, one, "b"), { ...outage, guests }).kind),
    )
    .join(" ");
}

test.each([
  ["pbs: s; server vm", "lost lost"],
  ["nfs: s; server a", "lost lost"],
  ["cifs: s; server nas", "remains lost"],
  ["nfs: s; server cloud", "remains remains"],
  ["nfs: s; server new", "unlocated unlocated"],
  ["nfs: s; server twice", "unlocated unlocated"],
  ["nfs: s; server twice; nodes b", "remains remains"],
  ["nfs: s; server vm-b", "remains remains"],
  ["nfs: s; server vm-b\n\nnfs: inner; server nas", "remains lost"],
  ["nfs: inner; server vm-b", "remains remains"],
  ["zfs: s; portal vm:3260", "lost lost"],
  ["lvm: s; shared 1; base san:0.0.0.scsi-1\n\niscsi: san; portal nas", "remains lost"],
  ["lvm: s; shared 1", "unlocated unlocated"],
  ["glusterfs: s; server a; server2 c", "doubtful lost"],
  ["rbd: s; pool r", "remains lost"],
  ["cephfs: s; monhost a b", "lost lost"],
  ["rbd: s; monhost a b cloud", "remains doubtful"],
  ["dir: s; path /mnt/x/dump", "lost lost"],
  ["dir: s; path /mnt/xy", "remains remains"],
  ["dir: s; path /mnt/pve/n/sub; shared 1\n\nnfs: n; server nas", "remains lost"],
])("the storage %j without a node, and without its site: %s", (storages, expected) => {
  expect(fates(filesWith(storages))).toBe(expected);
});

test.each([
  ["2", "lost lost"],
  ["a", "lost lost"],
  ["Home", "remains lost"],
  ["rack", "remains remains"],
  ["999", "unlocated unlocated"],
])("the owner's word %p overrules the detection", (name, expected) => {
  expect(fates(filesWith("nfs: s; server b", { "served-by.s": name }))).toBe(expected);
});

test.each([
  ["scsi0: s:1/d.raw", "no data: the storage s is served by a"],
  ["scsi1: s:1/d.raw", "starts without scsi1"],
  ["ide2: s:iso/x.iso,media=cdrom", "starts without the CD in ide2"],
  ["hookscript: s:snippets/h", "starts without hookscript"],
  [`${CT}mp0: /mnt/x/films,mp=/films,shared=1`, "starts without /mnt/x/films"],
])("%j is missing only if its server is supposed to fail", (config, expected) => {
  const files = {
    "s:1/d.raw": "file",
    "s:iso/x.iso": "file",
    "s:snippets/h": "executable",
    "/mnt/x/films": "directory",
  };
  const given = { cluster: filesWith("nfs: s; server a"), files };
  expect([outcome(assess(config, given)), outcome(assess(config, { ...given, ...NODE }))]).toEqual([
    "starts",
    expected,
  ]);
});

test("an older backup elsewhere counts if the newest one is lost", () => {
  const cluster = filesWith("pbs: s; server vm\n\npbs: offsite; server cloud");
  const target = { storageId: "zfs", needBytes: 0, freeBytes: 0 };
  const all = clusterOf(cluster)
    .storages.slice(0, 2)
    .map(
      (storage): Backup => ({
        volid: storage.id,
        storage,
        timeMs: 0,
        bytes: 0,
        isPbs: true,
        config: guestOf(),
        target,
      }),
    );
  const found = {
    newest: new Map(all.slice(0, 1).map((one) => ["1", one])),
    older: new Map([["1", all.slice(1)]]),
    skipped: new Map(),
    unreadable: new Map(),
  };
  expect(assess("", { cluster, synced: {}, backups: new Map([["b", found]]), ...NODE })).toMatchObject({
    source: { backup: { volid: "offsite" } },
    remarks: [],
  });
});

test.each([
  ["c", "", "which has to start first"],
  ["b", "", "whose address the nodes cannot reach"],
  ["c", "scsi1: /dev/sdb,replicate=0", "which starts without /dev/sdb"],
])("a storage whose server starts on %s with %j is one %s", (node, config, expected) => {
  const files = filesWith("iscsi: s; portal vm");
  const guests = [
    guestOf("scsi0: s:0.0.0", files),
    guestOf(`onboot: 1\nnet0: virtio=BC:24:11:00:02:01,bridge=vmbr0\n${config}`, files, "2"),
  ];
  const { placed, left } = placeGuests(
    clusterOf(files),
    guests,
    [nodeOf(node, { synced: { "vm-2-disk-0": 10 } })],
    NODE,
  );
  expect(left[0]?.why ?? placed[0]?.remarks.join()).toContain(expected);
});

test("mounted shares are found, without comments and Proxmox's own mounts", () => {
  const text =
    "#old:/x /old nfs\n//nas/a /mnt/my\\040films/ cifs password=x\n[fd00::1]:/b /b nfs4 rw\nme@box:/ /c fuse.sshfs\nnas:/d /mnt/pve/nas nfs\n/dev/sda / ext4\n";
  expect(parseMounts(text, clusterOf().storages).map(({ id, host }) => `${host} ${id}`)).toEqual([
    "fd00::1 /b",
    "box /c",
    "nas /mnt/my films",
  ]);
});
