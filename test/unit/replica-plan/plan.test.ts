import { expect, test } from "bun:test";
import { parseSections, withSetting } from "../../../src/pve/files/section-file.ts";
import { setupOf } from "../../../src/pve/guests/guest.ts";
import { planReplica, stepOf } from "../../../src/replica-plan/plan.ts";
import type { PlanFacts, Room } from "../../../src/replica-plan/types.ts";
import { describeObstacles, formatLeftOut } from "../../../src/replica-plan/wording.ts";
import { replicatedGuest } from "../../../src/storage/replicated-guest.ts";

const STORAGES = parseSections(
  "zfspool: tank\n\tpool tank/vms\n\nzfspool: own\n\tpool own\n\tnodes pve1,pve3\n\nzfspool: off\n\tdisable\n\tpool off\n\n" +
    "lvmthin: local-lvm\n\tvgname pve\n\nnfs: nas\n\texport /vms\n\ndir: local\n\tpath /var/lib/vz\n",
);
const FACTS: PlanFacts = { storages: STORAGES, homes: new Map([["100", "pve1"]]), jobs: [] };
const GIB = 2 ** 30;

function setup(config: string, storages = STORAGES) {
  const tool = /^(?:rootfs|mp\d)/m.test(config) ? "pct" : "qm";
  return setupOf({ id: "100", home: "pve1", tool, ha: undefined }, config, storages);
}

const planOf = (config: string, facts: Partial<PlanFacts> = {}) =>
  planReplica(setup(config, [...(facts.storages ?? STORAGES)]), { ...FACTS, ...facts }, "pve2");

/** Each disk that is not replicated, such as "scsi1 left-out unsupported-storage move skip". */
function fatesOf(config: string, facts?: Partial<PlanFacts>): string[] {
  return planOf(config, facts).disks.flatMap((disk) =>
    disk.fate === "replicated"
      ? []
      : `${disk.volume.slot} ${disk.fate} ${disk.reason} ${disk.remedy.code}${disk.needsSkip ? " skip" : ""}`,
  );
}

const roomFor = (gib: Readonly<Record<string, number>>, sentGib = 0): Room => ({
  freeIn: (node) => (gib[node] ?? 0) * GIB,
  toSend: () => sentGib * GIB,
});

test("a ZFS guest's volumes are those that Proxmox's job takes", () => {
  const config = `name: photos
ide0: tank:vm-100-cloudinit,media=cdrom
ide2: none,media=cdrom
scsi0: tank:base-900-disk-0/vm-100-disk-0,size=8G
scsi1: size=8G,file=tank:vm-100-disk-1
scsi2: local-lvm:vm-100-disk-0,replicate=0,size=1G
scsi3: nas:100/vm-100-disk-0.raw
scsi4: tank:vm-1000-disk-0
scsi5: tank:vm-100-disk-5,replicate=0
unused0: tank:vm-100-disk-2

[before]
scsi5: tank:vm-100-disk-5
vmstate: tank:vm-100-state-before

[vzdump]
`;
  const { title, volumes, plan, snapshots } = replicatedGuest(setup(config), FACTS, "pve2");
  expect(title).toBe("guest 100 (photos)");
  expect(volumes.map(({ dataset }) => dataset)).toEqual(
    ["disk-0", "disk-1", "disk-5", "disk-2", "state-before"].map((name) => `tank/vms/vm-100-${name}`),
  );
  expect(formatLeftOut(plan)).toBe(
    "scsi2 (1.1 GB on local-lvm), scsi3 (on nas) and scsi4 (on tank, of guest 1000)",
  );
  expect(snapshots).toEqual(["before", "__base__"]);
});

const [THIN, ZFS] = ["scsi0: local-lvm:vm-100-disk-0\n", "scsi0: tank:vm-100-disk-0\n"];
const [THIN_CT, ZFS_CT] = ["rootfs: local-lvm:vm-100-disk-0\n", "rootfs: tank:subvol-100-disk-0\n"];
const FILE = "local:100/vm-100-disk-1.raw";

test.each([
  [`${THIN_CT}mp0: /srv/my films,mp=/srv`, "mp0 left-out bind-mount back-up"],
  [`${ZFS_CT}mp0: /srv/films,mp=/srv`, "mp0 left-out bind-mount back-up skip"],
  [`${ZFS_CT}mp0: /srv/films,mp=/srv,replicate=0`, "mp0 left-out bind-mount back-up"],
  [
    `${ZFS_CT}mp0: /srv,mp=/srv,replicate=0\n\n[old]\nmp0: /srv,mp=/srv`,
    "mp0 left-out bind-mount back-up skip",
  ],
  [
    `${ZFS_CT}lxc.mount.entry: /dev/dri dev/dri none bind\nlxc.mount.entry: /mnt/nas srv none bind`,
    "lxc.mount.entry left-out bind-mount back-up",
  ],
  [`${THIN_CT}mp0: /dev/sdb1,mp=/srv`, "mp0 left-out passed-through back-up"],
  [`${ZFS}scsi1: /dev/disk/by-id/ata-1`, "scsi1 left-out passed-through back-up skip"],
  [`${THIN}scsi1: ${FILE}`, "scsi1 left-out unsupported-storage move"],
  [`${ZFS}scsi1: ${FILE}`, "scsi1 left-out unsupported-storage move skip"],
  [`${THIN}scsi1: tank:vm-100-disk-0`, "scsi1 left-out other-kind move"],
  [`${ZFS}scsi1: local-lvm:vm-100-disk-0`, "scsi1 left-out other-kind move skip"],
  [`${THIN}scsi1: own:vm-100-disk-0`, "scsi1 left-out no-zfs-on-target move"],
  [`${ZFS}scsi1: own:vm-100-disk-0`, "scsi1 left-out no-zfs-on-target move skip"],
  [`${THIN}scsi1: gone:vm-100-disk-1`, "scsi1 left-out unknown-storage remove"],
  [`${THIN}scsi1: off:vm-100-disk-1`, "scsi1 left-out no-zfs-on-target move"],
  [`${THIN}scsi1: local-lvm:vm-100-disk-1,replicate=0`, "scsi1 left-out skipped include"],
  [`sata0: local:iso/loader.img\n${ZFS}`, "sata0 left-out image copy"],
  [`${THIN}unused0: ${FILE}`, "unused0 left-out unsupported-storage move"],
  [`efidisk0: ${FILE}\n${THIN}`, "efidisk0 left-out unsupported-storage move"],
  // These settings have no option replicate, so Proxmox's job would fail.
  [`${ZFS}unused0: ${FILE}`, "unused0 blocks unsupported-storage move"],
  [`efidisk0: ${FILE}\n${ZFS}`, "efidisk0 blocks unsupported-storage move"],
  [`${ZFS}scsi1: off:vm-100-disk-1`, "scsi1 blocks disabled-storage enable-storage"],
  [`scsi0: ${FILE}`, "scsi0 blocks unsupported-storage move"],
  ["scsi0: own:vm-100-disk-0", "scsi0 blocks no-zfs-on-target move"],
  ["scsi0: off:vm-100-disk-0", "scsi0 blocks disabled-storage enable-storage"],
])("in %j, %s", (config, expected) => {
  expect(fatesOf(config)).toEqual([expected]);
  expect(stepOf(planOf(config))).toBe(expected.includes("blocks") ? "none" : "partial-replica");
});

test.each(["scsi0: tank:vm-100-disk-0,replicate=0", "scsi0: nas:100/vm-100-disk-0.raw", "memory: 512"])(
  "%s gives no replica",
  (config) => {
    expect(stepOf(planOf(config))).toBe("none");
    expect(() => replicatedGuest(setup(config), FACTS, "pve2")).toThrow(
      expect.objectContaining({ code: "E_COPY_STORAGE" }),
    );
  },
);

test("a replica of the data disks is enough only if the target can use the shared system disk", () => {
  const config = "scsi0: nas:100/vm-100-disk-0.raw\nscsi1: tank:vm-100-disk-0";
  const storages = STORAGES.map((one) => (one.id === "nas" ? withSetting(one, "nodes", "pve1") : one));
  expect([stepOf(planOf(config)), stepOf(planOf(config, { storages }))]).toEqual(["partial-replica", "none"]);
});

test("a disk is not skipped for one node if that would take it out of the replica on another", () => {
  const jobs = parseSections("local: 100-0\n\ttarget pve3\n");
  expect(fatesOf(`${ZFS}scsi1: own:vm-100-disk-0`, { jobs })).toEqual(["scsi1 blocks no-zfs-on-target move"]);
});

test.each([
  [{ pve1: 9, pve2: 9 }, /^on pve1: qm disk move 100 scsi0 tank --delete 1$/],
  [{ pve1: 7, pve2: 9 }, /^scsi0 may not fit into tank on pve1, so back up/],
  [{ pve1: 9, pve2: 7 }, /^scsi0 may not fit into tank on pve2, so back up/],
  [undefined, /^move scsi0 to tank if both sites have room for it. [^:]*: tailmox replicate$/],
])("with the room %j, the move of a disk is advised only if it fits", (gib, fix) => {
  const plan = planOf(`scsi0: ${FILE},size=8G`, { room: gib && roomFor(gib) });
  expect(describeObstacles(plan)?.fix).toMatch(fix);
});

test("a replica that does not fit names the target's pool, and the data disk without which it would", () => {
  const config = `${THIN}scsi1: local-lvm:vm-100-disk-1`;
  expect(stepOf(planOf(config, { room: roomFor({ pve2: 20 }, 10) }))).toBe("replica");
  expect(describeObstacles(planOf(config, { room: roomFor({ pve2: 15 }, 10) }))).toEqual({
    why: expect.stringMatching(/^local-lvm on pve2 has no room/),
    fix: expect.stringMatching(/^free up space on pve2.* qm set 100 --scsi1 \S+replicate=0/),
  });
});

test("the advice moves every disk off a storage that the target has under another name", () => {
  const storages = parseSections(
    "zfspool: a\n\tpool p\n\tnodes pve1\n\nzfspool: b\n\tpool p\n\tnodes pve2\n",
  );
  const plan = planOf("scsi0: a:vm-100-disk-0\nscsi1: a:vm-100-disk-1\n", { storages });
  expect(describeObstacles(plan)?.fix).toMatch(/move 100 scsi0.*move 100 scsi1/);
});

test("a container's volume without a size is restored on LVM-thin, because Proxmox cannot move it there", () => {
  const storages = parseSections(
    "lvmthin: thin\n\tvgname pve\n\tthinpool data\n\ndir: local\n\tpath /var/lib/vz\n",
  );
  const config =
    "rootfs: local:100/subvol-100-disk-0.subvol,size=0T\nmp0: thin:vm-100-disk-1,mp=/a b,size=8G\n";
  expect(describeObstacles(planOf(config, { storages }))?.fix).toContain(
    "pct restore NEW_VMID BACKUP --rootfs thin:SIZE_IN_GIB --mp0 'thin:SIZE_IN_GIB,mp=/a b,backup=1'",
  );
});

test("an unused volume of a container is attached for its move", () => {
  const plan = planOf(`${ZFS_CT}unused0: local-lvm:vm-100-disk-0`, { room: roomFor({ pve1: 9, pve2: 9 }) });
  expect(describeObstacles(plan)?.fix).toContain(
    "pct set 100 --mp0 local-lvm:vm-100-disk-0,mp=/mnt/unused0 && pct move-volume 100 mp0 tank",
  );
});

test("a disk that does not fit into its usual pool is planned for the target's other one", () => {
  const storages = [...STORAGES, ...parseSections("lvmthin: big\n\tvgname big\n\tnodes pve2\n")];
  const room = (bigGib: number): Room => ({
    freeIn: (_, { id }) => (id === "big" ? bigGib : 10) * GIB,
    toSend: () => 20 * GIB,
  });
  expect(planOf(THIN, { storages, room: room(30) }).disks).toMatchObject([{ targetStorage: "big" }]);
  expect(fatesOf(THIN, { storages, room: room(15) })).toEqual(["scsi0 blocks no-room free-space"]);
});
