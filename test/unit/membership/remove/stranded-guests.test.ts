import { expect, test } from "bun:test";
import { reasonOf } from "../../../../src/errors.ts";
import { disksOf, strandedGuests } from "../../../../src/membership/remove/stranded-guests.ts";
import { type Answers, fakeHost } from "../../fake-host.ts";

const STORAGES = `nfs: nas
	server 10.0.0.1

lvm: san
	vgname san
	shared 1

zfspool: tank
	pool tank

lvmthin: data
	vgname pve

`;

test("a guest goes where its disks are seen: on a shared storage, or as the copies of a replication", async () => {
  const guests = await stranded({
    "qemu-server/300.conf": "name: shared\nscsi0: nas:300/vm-300-disk-0.qcow2,size=8G\n",
    "qemu-server/301.conf": "name: copied\nscsi0: tank:vm-301-disk-0,size=8G\n",
    "lxc/302.conf": "hostname: box\nrootfs: tank:subvol-302-disk-0,size=8G\nmp0: /srv,mp=/srv\n",
    "qemu-server/303.conf": "ide2: none,media=cdrom\n",
  });
  expect(guests).toMatchObject([
    { id: "300", name: "shared", home: "pve1", copied: false },
    { id: "301", name: "copied", home: "pve2", copied: true },
    { id: "303", name: "", home: "pve1", missing: [] },
    { id: "302", kind: "lxc", name: "box", home: undefined, missing: ["/srv"] },
  ]);
});

test("a path of the host is no missing disk where it is marked as there on all nodes", async () => {
  const guests = await stranded({
    "lxc/320.conf": "rootfs: nas:320/vm-320-disk-0.raw\nmp0: /mnt/media,mp=/media,shared=1\n",
    "lxc/321.conf": "rootfs: nas:320/vm-320-disk-0.raw\nmp0: /mnt/media,mp=/media,ro=1\n",
    "qemu-server/322.conf": "scsi0: /dev/disk/by-id/san,shared=1\n",
  });
  expect(guests.map(({ id, missing }) => [id, missing])).toEqual([
    ["322", []],
    ["320", []],
    ["321", ["/mnt/media"]],
  ]);
});

test("a member that does not say which volumes it has costs no guest its place", async () => {
  const late = { exitCode: null, stderr: "it had not ended after 2 min", timedOut: true };
  const asked = stranded(
    { "qemu-server/330.conf": "scsi0: san:vm-330-disk-0\n" },
    { "pvesh get /nodes/pve1/storage/san": "[]", "pvesh get /nodes/pve2/storage/san": late },
  );
  expect(asked).rejects.toThrow("cannot determine whether a remaining node has the disks of guest 330");
  expect(await asked.catch(reasonOf)).toContain("pve2, storage san: pvesh get");
});

test("a volume of the same name is no copy where no job made it, nor a job a copy where no volume is", async () => {
  const guests = await stranded({
    "qemu-server/310.conf": "scsi0: tank:vm-310-disk-0\n",
    "qemu-server/311.conf": "scsi0: tank:vm-311-disk-0\n",
    "qemu-server/312.conf": "scsi0: data:vm-312-disk-0\nscsi1: nas:312/vm-312-disk-0.raw\n",
  });
  expect(guests.map(({ home }) => home)).toEqual([undefined, undefined, undefined]);
  expect(guests[2]?.missing).toEqual(["data:vm-312-disk-0"]);
});

test.each([
  ["the newer one", [100, 100], [200, 200], { home: "pve2", copiedAt: 200, uncompared: [] }],
  ["the first of equals", [200, 200], [200, 200], { home: "pve1", copiedAt: 200, uncompared: [] }],
  ["the one whose older disk is newer", [300, 100], [200, 200], { home: "pve2", copiedAt: 200 }],
  ["the one that came whole", [300], [200, 200], { home: "pve2", uncompared: ["pve1"] }],
  [
    "the one that is there, with a word of the other",
    [100, 100],
    "it is off",
    { home: "pve1", uncompared: ["pve2"] },
  ],
] as const)("of two copies a guest gets %s", async (_, first, second, expected) => {
  const disks = ["tank:base-900-disk-0/vm-340-disk-0", "tank:vm-340-disk-1"];
  const files = {
    "/etc/pve/storage.cfg": STORAGES,
    "/etc/pve/replication.cfg": "local: 340-0\n\ttarget pve1\n\nlocal: 340-1\n\ttarget pve2\n\n",
    "/etc/pve/nodes/pve3/qemu-server/340.conf": disks.map((disk, n) => `scsi${n}: ${disk}\n`).join(""),
  };
  const member = (times: readonly number[]) =>
    fakeHost(files, {
      "pvesh get": JSON.stringify(disks.map((volid) => ({ volid }))),
      "zfs list": times
        .map(
          (time, n) =>
            `tank/vm-340-disk-${n}@__replicate_340-0_${time}__\t${time}\ntank/vm-340-disk-${n}@daily\t999\n`,
        )
        .join(""),
    }).transport;
  const members = { pve1: member(first), pve2: typeof second === "string" ? second : member(second) };
  expect(await strandedGuests(members.pve1, "pve3", new Map(Object.entries(members)))).toMatchObject([
    expected,
  ]);
});

test("half a first copy is no disk", async () => {
  const half = { "zfs list -Ho": "tank/vm-301-disk-0\t1-d9f0a3c21-f8-789c6360\n" };
  expect(await stranded({ "qemu-server/301.conf": "scsi0: tank:vm-301-disk-0\n" }, half)).toMatchObject([
    { home: undefined },
  ]);
});

test("disks are those of now, not of a snapshot; a CD and what cloud-init makes are none", () => {
  const text = `boot: order=scsi0
efidisk0: tank:vm-1-disk-1,size=4M
scsi0: file=tank:vm-1-disk-0,size=8G
ide0: tank:vm-1-cloudinit,media=cdrom
unused0: tank:vm-1-disk-9

[before]
scsi0: tank:vm-1-disk-0
scsi5: tank:vm-1-disk-5
`;
  expect(disksOf(text)).toEqual(["tank:vm-1-disk-1", "tank:vm-1-disk-0"]);
});

/** pve3 is off. pve1 and pve2 answer; what each has is what `pvesh` says of its storages. */
function stranded(configs: Readonly<Record<string, string>>, answers: Answers = {}) {
  const files = {
    "/etc/pve/storage.cfg": STORAGES,
    "/etc/pve/replication.cfg":
      "local: 301-0\n\ttarget pve2\n\nlocal: 302-0\n\ttarget pve2\n\nlocal: 311-0\n\ttarget pve2\n\n",
    ...Object.fromEntries(
      Object.entries(configs).map(([name, text]) => [`/etc/pve/nodes/pve3/${name}`, text]),
    ),
  };
  const volumes = (...volids: string[]) => JSON.stringify(volids.map((volid) => ({ volid })));
  const nas = volumes(
    ...["nas:300/vm-300-disk-0.qcow2", "nas:312/vm-312-disk-0.raw", "nas:320/vm-320-disk-0.raw"],
  );
  const { transport } = fakeHost(files, {
    ...answers,
    "pvesh get /nodes/pve1/storage/nas": nas,
    "pvesh get /nodes/pve2/storage/nas": nas,
    "pvesh get /nodes/pve1/storage/tank": volumes("tank:vm-310-disk-0"),
    "pvesh get /nodes/pve2/storage/tank": volumes("tank:vm-301-disk-0", "tank:subvol-302-disk-0"),
    "pvesh get": "[]",
    "zfs list": "",
  });
  const members = new Map(["pve1", "pve2"].map((name) => [name, transport]));
  return strandedGuests(transport, "pve3", members);
}
