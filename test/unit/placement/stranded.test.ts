import { expect, test } from "bun:test";
import { reasonOf } from "../../../src/errors.ts";
import { placeGuests } from "../../../src/placement/assess.ts";
import { readNodeFacts } from "../../../src/placement/node-facts.ts";
import { absentDisks, strandedGuests } from "../../../src/placement/stranded.ts";
import { parseSections } from "../../../src/pve/files/section-file.ts";
import { setupOf } from "../../../src/pve/guests/guest.ts";
import { type Answers, fakeHost } from "../fake-host.ts";
import { clusterOf } from "./assessed.ts";

const STORAGES = `nfs: nas
	server 10.0.0.1

lvm: san
	vgname san
	shared 1

zfspool: tank
	pool tank

lvmthin: data
	vgname pve

dir: other
	nodes pve3
`;
const NAS = ["nas:300/vm-300-disk-0.qcow2", "nas:312/vm-312-disk-0.raw", "nas:320/vm-320-disk-0.raw"];

/** A node whose pool has these volumes, each with the time of its last replication run; 0 is half an initial sync. */
function node(
  name: string,
  volumes: Readonly<Record<string, number>> = {},
  answers: Answers = {},
  probes: Readonly<Record<string, string | undefined>> = {},
) {
  const all = Object.entries(volumes);
  const outputs = {
    nodeHardware: "cpus 4\nbridge vmbr0 1500 tags\n",
    nodeFiles: "directory - /mnt/media\ndevice - /dev/disk/by-id/san\n",
    nodeDatasets: ["tank", ...all.map(([volume]) => `tank/${volume}`)].map((one) => `${one}\t-\n`).join(""),
    nodeSnapshots: all
      .map(([volume, time]) => `tank/${volume}@${time ? `__replicate_1-0_${time}__` : "daily"}\n`)
      .join(""),
    ...probes,
  };
  const usual = {
    [`pvesh get /nodes/${name}/storage/nas`]: JSON.stringify(NAS.map((volid) => ({ volid }))),
    "pvesh get": "[]",
  };
  const { transport } = fakeHost({ "/etc/pve/storage.cfg": STORAGES }, { ...answers, ...usual, ...answers });
  const run: typeof transport.run = async (argv, options) => {
    if (argv[0] !== "perl") return transport.run(argv, options);
    const parts = Object.entries(outputs).map(([probe, text]) =>
      text === undefined ? `${probe} late\n` : `${probe} 0\n${text}\n`,
    );
    const stdout = ["0\n", ...parts].map((part) => `${argv[4]} ${part}`).join("");
    return { argv, exitCode: 0, stdout, stderr: "", timedOut: false, durationMs: 1 };
  };
  return { ...transport, run, name };
}

type Node = ReturnType<typeof node>;

function job(id: string, target: string, more = ""): string {
  return `local: ${id}\n\ttarget ${target}\n${more}\n`;
}

/** The guests of pve3, which has failed. */
function stranded(
  configs: Readonly<Record<string, string>>,
  jobs = "",
  pve1 = node("pve1"),
  pve2: Node | string = node("pve2"),
) {
  const files = {
    "/etc/pve/storage.cfg": STORAGES,
    "/etc/pve/replication.cfg": jobs,
    ...Object.fromEntries(
      Object.entries(configs).map(([name, text]) => [`/etc/pve/nodes/pve3/${name}`, text]),
    ),
  };
  return strandedGuests(fakeHost(files, {}).transport, "pve3", new Map(Object.entries({ pve1, pve2 })));
}

test("a guest goes to a node that sees its shared disks, or that has its replica", async () => {
  const guests = await stranded(
    {
      "qemu-server/300.conf": "name: shared\nscsi0: nas:300/vm-300-disk-0.qcow2,size=8G\n",
      "qemu-server/301.conf": "name: copied\nscsi0: tank:vm-301-disk-0,size=8G\n",
      "lxc/302.conf": "hostname: box\nrootfs: tank:subvol-302-disk-0,size=8G\nmp0: /srv,mp=/srv\n",
      "qemu-server/303.conf": "ide2: none,media=cdrom\n",
    },
    job("301-0", "pve2") + job("302-0", "pve2"),
    node("pve1"),
    node("pve2", { "vm-301-disk-0": 100, "subvol-302-disk-0": 100 }),
  );
  expect(guests).toMatchObject([
    { id: "300", name: "shared", home: "pve1", copied: false },
    { id: "301", name: "copied", home: "pve2", copied: true, copiedAt: 100 },
    { id: "303", name: "", home: "pve1", missing: [] },
    {
      id: "302",
      kind: "lxc",
      name: "box",
      home: "pve2",
      missing: ["/srv"],
      obstacles: ["mp0 is a bind mount of /srv"],
    },
  ]);
});

test("a template needs no changes, because nobody starts it", async () => {
  const guests = await stranded({
    "qemu-server/300.conf": "template: 1\nscsi0: nas:300/vm-300-disk-0.qcow2\n",
  });
  expect(guests).toMatchObject([{ home: "pve1", obstacles: [] }]);
});

test.each([
  ["a job that points to its replica", job("301-0", "pve2", "\tsource pve3\n"), 100, "pve2"],
  ["a job that has not been reversed since it arrived", job("301-0", "pve3", "\tsource pve2\n"), 100, "pve2"],
  ["a disabled job", job("301-0", "pve2", "\tdisable\n"), 100, "pve2"],
  ["a job that is being removed", job("301-0", "pve2", "\tremove_job full\n"), 100, undefined],
  ["half an initial sync", job("301-0", "pve2"), 0, undefined],
  ["a volume of the same name but no job", "", 100, undefined],
  ["a job but no volume", job("301-0", "pve1"), 100, undefined],
])("remove and failover agree about a guest with %s", async (_, jobs, time, home) => {
  const config = "scsi0: tank:vm-301-disk-0\n";
  const nodes = [node("pve1"), node("pve2", { "vm-301-disk-0": time })] as const;
  const guest = setupOf(
    { id: "301", home: "pve3", tool: "qm", ha: undefined },
    config,
    parseSections(STORAGES),
  );
  const facts = await Promise.all(nodes.map((one) => readNodeFacts(one, [guest])));
  const [byFailover] = placeGuests(clusterOf({ jobs, storages: STORAGES }), [guest], facts, {
    overcommit: true,
  }).placed;
  const [byRemove] = await stranded({ "qemu-server/301.conf": config }, jobs, ...nodes);
  expect([byFailover?.node, byRemove?.home]).toEqual([home, home]);
});

test("a guest is not lost because the node with its replica could not start it now", async () => {
  const config = "memory: 999999\nnet0: virtio,bridge=vmbr9\nhostpci0: 01:00\nscsi0: tank:vm-301-disk-0\n";
  const pve1 = node("pve1", { "vm-301-disk-0": 100 });
  expect(await stranded({ "qemu-server/301.conf": config }, job("301-0", "pve1"), pve1)).toMatchObject([
    { home: "pve1", obstacles: ["pve1 has no bridge vmbr9", "hostpci0 is a local device of pve3"] },
  ]);
});

test("a path or a disk on a local storage is missing, unless it is marked as shared", async () => {
  const guests = await stranded({
    "lxc/320.conf": "rootfs: nas:320/vm-320-disk-0.raw\nmp0: /mnt/media,mp=/media,shared=1\n",
    "lxc/321.conf": "rootfs: nas:320/vm-320-disk-0.raw\nmp0: /mnt/media,mp=/media,ro=1\n",
    "qemu-server/312.conf": "scsi0: data:vm-312-disk-0\nscsi1: nas:312/vm-312-disk-0.raw\n",
    "qemu-server/322.conf": "scsi0: /dev/disk/by-id/san,shared=1\n",
  });
  expect(guests.map(({ id, missing }) => [id, missing])).toEqual([
    ["312", ["data:vm-312-disk-0"]],
    ["322", []],
    ["320", []],
    ["321", ["/mnt/media"]],
  ]);
});

const LATE = { exitCode: null, stderr: "it had not ended after 2 min", timedOut: true };

test.each([
  [
    "cannot list a shared storage",
    "san",
    node("pve2", {}, { "pvesh get": LATE }),
    "pve2 cannot list the storage san: pvesh get",
  ],
  [
    "cannot list its datasets",
    "tank",
    node("pve2", {}, {}, { nodeDatasets: undefined }),
    "the ZFS datasets of pve2 could not be read",
  ],
  [
    "has not imported its pool",
    "tank",
    node("pve2", {}, {}, { nodeDatasets: "" }),
    "the dataset tank is not imported on pve2",
  ],
  ["with its replica is unreachable", "tank", "ssh timed out", "the ZFS datasets of pve2 could not be read"],
  [
    "with its storage is unreachable",
    "san",
    "ssh timed out",
    "pve2 cannot list the storage san: ssh timed out",
  ],
])("a guest is not reported as lost while a node %s", async (_, storage, pve2, reason) => {
  const configs = { "qemu-server/330.conf": `scsi0: ${storage}:vm-330-disk-0\n` };
  const error = await stranded(configs, job("330-0", "pve2"), node("pve1"), pve2).catch(reasonOf);
  expect(error).toContain("cannot determine whether a remaining node has the disks of guest 330");
  expect(error).toContain(reason);
});

test.each([
  ["the newer one", [100, 100], [200, 200], { home: "pve2", copiedAt: 200, uncompared: [] }],
  ["the first of equals", [200, 200], [200, 200], { home: "pve1", copiedAt: 200, uncompared: [] }],
  ["the one whose older disk is newer", [300, 100], [200, 200], { home: "pve2", copiedAt: 200 }],
  ["the one that is complete", [300, 0], [200, 200], { home: "pve2", uncompared: [] }],
  ["the reachable one, and a warning", [100, 100], "it is off", { home: "pve1", uncompared: ["pve2"] }],
] as const)("of two replicas a guest gets %s", async (_, first, second, expected) => {
  const config = "scsi0: tank:base-900-disk-0/vm-340-disk-0\nscsi1: tank:vm-340-disk-1\n";
  const withTimes = (name: string, [one, two]: readonly [number, number]) =>
    node(name, { "vm-340-disk-0": one, "vm-340-disk-1": two });
  const guests = await stranded(
    { "qemu-server/340.conf": config },
    job("340-0", "pve1") + job("340-1", "pve2"),
    withTimes("pve1", first),
    typeof second === "string" ? second : withTimes("pve2", second),
  );
  expect(guests).toMatchObject([expected]);
});

test("a disk is absent if its node does not list it or may not use its storage, but not if the listing fails", async () => {
  const config = `scsi0: ${NAS[0]}\nscsi1: data:vm-1-disk-0\nscsi2: other:1/d.raw\nscsi3: san:vm-1-disk-0\nscsi4: /dev/sdb\n`;
  const pve1 = node("pve1", {}, { "pvesh get /nodes/pve1/storage/san": LATE });
  expect(await absentDisks(pve1, "pve1", config)).toEqual(["data:vm-1-disk-0", "other:1/d.raw"]);
});
