/**
 * tailmox's storage code on one whole machine, with udev, dmeventd, an initramfs and mdadm (docs/dev/lab.md#a-whole-machine).
 * Each test continues where the one before has ended. The manual prints the titles.
 */

import { afterAll, beforeAll, expect, test } from "bun:test";
import { basename } from "node:path/posix";
import { startWholeMachine, type WholeMachine } from "../../lab/whole/machine.ts";
import { mountClone } from "../../src/directories/clones.ts";
import { filesOf, readStore } from "../../src/directories/store.ts";
import { setupOf } from "../../src/pve/guests/guest.ts";
import { disksWithAllPoints } from "../../src/space/decide.ts";
import { LIST_LIMITS } from "../../src/space/limits.ts";
import { ARCHIVES_PATH, COPIES_PATH } from "../../src/state/records/backup-copies.ts";
import { driver } from "../../src/storage/disks.ts";
import type { MountedVolume } from "../../src/storage/driver.ts";
import { deleteVolume, mountVolume, unmountVolume } from "../../src/storage/mirrors/volumes.ts";
import { savedName } from "../../src/storage/names.ts";
import { isArchiveVolume, planArchiveVolume } from "../../src/storage/thin/archive-volume.ts";
import { POOL_STATUS, poolTroubles, repairPool, whyUnusable } from "../../src/storage-tools/lvm/health.ts";
import { finishActivation, whyInactive } from "../../src/storage-tools/lvm/inactive.ts";
import { findLv, listThin } from "../../src/storage-tools/lvm/list.ts";
import { removeLvs } from "../../src/storage-tools/lvm/lvm.ts";
import { digestLv } from "../../src/storage-tools/lvm/transfer.ts";
import {
  filesPathOf,
  type MirrorName,
  mirrorName,
  parseMirrorName,
} from "../../src/storage-tools/mirror-names.ts";
import { paced } from "../../src/storage-tools/pipe.ts";
import { copyTree } from "../../src/storage-tools/rsync/directories.ts";
import { mountStep } from "../../src/versions/clone.ts";
import { describeLab } from "../lab-only.ts";
import { disksOf, GUESTS, type Guest } from "./whole-machine-guests.ts";
import { type Node, OFFSITE, openNode, STORAGE, versionOf } from "./whole-machine-node.ts";

describeLab("a whole machine", () => {
  let machine: WholeMachine | undefined;
  let node: Node;

  beforeAll(async () => {
    machine = await startWholeMachine(console.error);
    node = await openNode(machine);
  });

  afterAll(() => machine?.stop());

  test("the machine boots from the installer's volume group, with udev and dmeventd", async () => {
    const facts = await node.sh(`findmnt -no SOURCE /; systemctl is-system-running
      systemctl is-active systemd-udevd; lvs --noheadings -o seg_monitor pve/data`);
    expect(facts.split(/\s+/).filter(Boolean)).toEqual([
      "/dev/mapper/pve-root",
      "running",
      "active",
      "monitored",
    ]);
  });

  /** For each volume: the sectors written and discarded, how often it is open, and what holds it. */
  const stateOf = (names: readonly string[]) =>
    node.sh(`udevadm settle; sync; for name in ${names.join(" ")}; do
      device=/sys/block/$(basename $(readlink /dev/pve/$name))
      awk '{ print $7, $14 }' $device/stat; dmsetup info -c --noheadings -o open /dev/pve/$name; ls $device/holders
    done`);
  const liveState = (guest: Guest) => stateOf(disksOf(guest));

  /** Reads the file on a disk with XFS, as a guest would. */
  const noteOn = (disk: string, then = ":") =>
    node.sh(`mount -o nouuid /dev/pve/${disk} /mnt; cat /mnt/note; ${then}; umount /mnt`);

  /** Does what restore --mount and restore --unmount do to the first disk, and checks what must hold for any content. */
  async function mountOldVersion(guest: Guest, look = "") {
    const before = await liveState(guest);
    const copy = await node.firstCopy(guest);
    const clone = `${STORAGE}/mounted-${guest.id}-${basename(copy.volume)}`;
    const results: MountedVolume[] = [];
    await mountStep(node.cluster, guest.id, [{ ...copy, clone }], results).do(node.here, () => undefined);
    const [{ folders = [], unmounted, device } = {}] = results;
    expect(await liveState(guest)).toBe(before);
    const seen = await node.sh(`${folders.map((folder) => `cat ${folder}/note`).join("\n")}
      ls /sys/block/$(basename $(readlink ${device}))/holders; ${look}`);
    await driver.delete(node.cluster, [{ node: copy.node, volume: clone }]);
    expect(await node.sh("ls -A /mnt/tailmox; losetup; dmsetup ls | grep mounted || true")).toBe("");
    return { seen, unmounted };
  }

  test.each([
    ["ext4 in a partition", GUESTS.ext4],
    ["XFS", GUESTS.xfs],
    ["Btrfs on one disk", GUESTS.btrfs],
  ])(
    "mounting a snapshot of %s shows the old files, and writes nothing to the live disk",
    async (_, guest) => {
      await node.addGuest(guest);
      expect(await mountOldVersion(guest)).toEqual({ seen: "then\n", unmounted: [] });
    },
  );

  test.each([
    ["Btrfs on two disks", GUESTS.btrfsMirror, { cause: "devices", type: "btrfs" }],
    ["ext4 with an external journal", GUESTS.journal, { cause: "journal", type: "ext4" }],
    ["an mdraid member", GUESTS.raid, { cause: "type", type: "linux_raid_member" }],
    ["a guest's own LVM", GUESTS.lvm, { cause: "type", type: "LVM2_member", partition: 1 }],
    ["LUKS", GUESTS.luks, { cause: "type", type: "crypto_LUKS" }],
    ["a ZFS pool", GUESTS.zfs, { cause: "type", type: "zfs_member" }],
  ] as const)(
    "mounting a snapshot of %s is refused with its cause, and neither writes to a live disk nor holds one",
    async (_, guest, why) => {
      await node.addGuest(guest);
      expect(await mountOldVersion(guest, "vgs --noheadings -o vg_name | xargs")).toEqual({
        seen: "offsite pve\n",
        unmounted: [{ partition: null, ...why }],
      });
    },
  );

  test("a disk that the node's mdadm has claimed is not deleted, and the error names the array", async () => {
    const saved = savedName({ guest: "105", takenMs: 1e12 }, `${STORAGE}/vm-105-disk-1`);
    await driver.rename(node.here, `${STORAGE}/vm-105-disk-1`, saved);
    const likely = expect.stringMatching(/disk-1 is held by the RAID array .* mdadm --stop \/dev\/md127$/);
    const deleteIt = () => driver.delete(node.cluster, [{ node: "pve1", volume: saved }]);
    await expect(deleteIt()).rejects.toMatchObject({ likely });
    await expect(removeLvs(node.here, [{ vg: "pve", name: basename(saved) }])).rejects.toMatchObject({
      likely,
    });
    await node.sh("mdadm --stop /dev/md127");
    await deleteIt();
  });

  test("with mdadm installed, a RAID member is copied exactly, in full and then by its changes", async () => {
    const guest = { ...GUESTS.raid, diskCount: 1 };
    await node.sh(`${randomWrite("vm-105-disk-0", 1)}; udevadm settle`);
    await node.takeVersion(guest, 2);
    // A target has no array of the guest's own disks, which would keep mdadm from taking the copy.
    await node.sh("udevadm settle; mdadm --stop --scan; lvchange -an pve/vm-105-disk-0");
    await node.send(guest, 1);
    await node.send(guest, 2);
    expect(await node.sh("udevadm settle; cat /proc/mdstat; dmsetup ls")).not.toMatch(/md\d|tmx/);
    await node.expectExactCopy(guest, 2);
  });

  test("a clone has the snapshot's files, and writing to it leaves the guest's disk alone", async () => {
    const [copy, volume] = [await node.firstCopy(GUESTS.xfs), `${STORAGE}/vm-200-disk-0`];
    const before = await liveState(GUESTS.xfs);
    expect(await driver.clone(node.here, copy, volume)).toBeTrue();
    expect(await noteOn("vm-200-disk-0", "echo own >/mnt/note")).toBe("then\n");
    expect(await driver.clone(node.here, copy, volume)).toBeTrue();
    expect(await noteOn("vm-200-disk-0")).toBe("own\n");
    expect(await liveState(GUESTS.xfs)).toBe(before);
  });

  test("saved data is mounted without being changed, and can be deleted while it is mounted", async () => {
    const volume = savedName({ guest: "101", takenMs: 1e12 }, `${STORAGE}/vm-101-disk-0`);
    await driver.rename(node.here, `${STORAGE}/vm-101-disk-0`, volume);
    const before = await stateOf([basename(volume)]);
    const { folders, changed } = await driver.mount(node.here, volume, 0);
    // systemd must not take the clone for a device that has gone.
    const note = await node.sh(`udevadm trigger --settle /dev/pve/mounted-*; cat ${folders[0]}/note`);
    expect([note, changed]).toEqual(["now\n", [`${folders[0]}/note`]]);
    expect(await stateOf([basename(volume)])).toBe(before);
    await driver.delete(node.cluster, [{ node: "pve1", volume }]);
    expect(await node.sh("lvs; ls -A /mnt/tailmox")).not.toContain("kept-");
  });

  test("a guest's disk is made from its replica", async () => {
    const known = { id: "101", home: "pve2", tool: "qm", ha: undefined } as const;
    const guest = setupOf(known, "scsi0: local-lvm:vm-101-disk-0\n", (await node.cluster.config()).storages);
    await driver.promote(node.cluster, node.here, guest);
    expect(await noteOn("vm-101-disk-0")).toBe("then\n");
  });

  test("the volume for archives takes over the existing ones, and at first less than 64 MiB of its pool", async () => {
    await node.sh(`mkdir -p ${ARCHIVES_PATH}; echo archive >${ARCHIVES_PATH}/first`);
    await (await planArchiveVolume(node.here, false))?.step.do(node.here, () => undefined);
    await expectArchiveOnVolume();
    const { lvs } = await listThin(node.here);
    expect(lvs.find(isArchiveVolume)?.mappedBytes).toBeLessThan(64 * 2 ** 20);
    // The kernel would go on to clear these, which takes another 800 MiB.
    const groups = await node.sh(
      "dumpe2fs /dev/pve/tailmox-backups | grep '^Group [0-9]' | grep -vc ITABLE_ZEROED || true",
    );
    expect(groups).toBe("0\n");
  });

  const expectArchiveOnVolume = async () =>
    expect(await node.sh(`findmnt -no SOURCE ${COPIES_PATH}; cat ${ARCHIVES_PATH}/first`)).toBe(
      "/dev/mapper/pve-tailmox--backups\narchive\n",
    );

  test("a full root file system is reported as a lack of space", async () => {
    await node.sh(
      "fallocate -l 3G /filler || cat /dev/zero >>/filler || true; sync; cat /dev/zero >>/filler || true",
    );
    const reading = digestLv(node.here, versionOf(GUESTS.ext4, 1).lv).finally(() => node.sh("rm /filler"));
    await expect(reading).rejects.toMatchObject({
      likely: expect.stringContaining("No space left on device"),
    });
  });

  const mirror = { id: "0123456789" };
  const live: MirrorName = parseMirrorName("tailmox-dir-0123456789.live-v1-20270108-120000") ?? mirror;

  test("the mirror of a directory takes under 300 MB of a volume of 800 GiB, and its clone has the files", async () => {
    const { cluster, here } = node;
    const read = () => readStore(cluster, here);
    const { use: _, ...version } = live;
    await (await read()).pools[0]?.create(mirror.id, 800 * 2 ** 30);
    const volume = (await read()).get(mirror);
    await mountVolume(here, volume, "format");
    await node.sh("mkdir /srv/photos; echo photo >/srv/photos/one");
    const ends = { from: { host: here, path: "/srv/photos" }, to: filesOf(here, mirror) };
    await copyTree({ ...ends, pace: (stream) => stream });
    await unmountVolume(here, volume);
    expect(
      findLv((await listThin(here)).lvs, { vg: "pve", name: mirrorName(mirror) })?.mappedBytes,
    ).toBeLessThan(300e6);
    await volume.derive(version);
    await mountClone(cluster, here, live, "keep");
    // This stands for the unit with which Proxmox starts the guests.
    await node.sh(`printf '%s\\n' '[Service]' Type=oneshot 'ExecStart=cp ${filesPathOf(live)}/one /root/seen' \\
        '[Install]' WantedBy=multi-user.target >/etc/systemd/system/pve-guests.service
      systemctl enable pve-guests; cat ${filesPathOf(live)}/one; sync`);
  });

  test("after a power cut during a transfer, the machine boots with working pools and no active snapshot", async () => {
    const [guest, bootId] = [GUESTS.ext4, await node.sh(BOOT_ID)];
    await node.send(guest, 1);
    await node.sh(randomWrite("vm-100-disk-0", DATA_MIB));
    await node.takeVersion(guest, 2);
    // A broken link makes the receiver record its progress, which it otherwise does only every 30 s.
    const broken = node.send(guest, 2, (stream) => endAfter(stream, 4, async () => undefined));
    await expect(broken).rejects.toMatchObject({ likely: expect.stringContaining("ended early") });
    const cut = node.send(guest, 2, (stream) => endAfter(stream, 4, node.machine.cutPower));
    await expect(cut).rejects.toMatchObject({ code: "E_MEMBER_UNREACHED" });

    expect(await node.sh(BOOT_ID)).not.toBe(bootId);
    expect(await node.sh("systemctl is-system-running")).toBe("running\n");
    for (const vg of ["pve", OFFSITE.vg]) await repairPool(node.here, { vg, name: "data" });
    const listing = await listThin(node.here);
    const { stdout } = await node.here.run(POOL_STATUS);
    expect(
      listing.pools.map((pool) => [whyUnusable(pool, "pve1"), poolTroubles(pool, listing, stdout)]),
    ).toEqual([
      [undefined, []],
      [undefined, []],
    ]);
    expect(listing.lvs.filter(({ name, isActive }) => isActive && name.startsWith("tmx"))).toEqual([]);
  });

  test("that boot mounts the volume for archives, and leaves the disks that tailmox has made inactive", async () => {
    await expectArchiveOnVolume();
    const { lvs } = await listThin(node.here);
    const isActive = (name: string) => findLv(lvs, { vg: "pve", name })?.isActive;
    // The test itself has made the last one, with LVM's defaults.
    expect(["vm-101-disk-0", "vm-200-disk-0", "vm-100-disk-0"].map(isActive)).toEqual([false, false, true]);
  });

  test("that boot mounts the mirror's clone before the guests start, and deleting the clone restores /etc/fstab", async () => {
    expect(await node.sh("cat /root/seen")).toBe("photo\n");
    await deleteVolume(node.here, (await readStore(node.cluster, node.here)).get(live));
    const fstab = await node.sh("cat /etc/fstab");
    expect([fstab.includes("tailmox-dir"), fstab.includes(COPIES_PATH)]).toEqual([false, true]);
  });

  test("the interrupted transfer resumes after that boot, and its copy is exact", async () => {
    let bytes = 0;
    await node.send(GUESTS.ext4, 2, (stream) => paced(stream, undefined, (count) => (bytes += count)));
    expect(bytes / 2 ** 20).toBeWithin(1, DATA_MIB - 1);
    await node.expectExactCopy(GUESTS.ext4, 2);
  });

  test("the stated limit of disks with all restore points is within 15 % of what LVM's list allows", async () => {
    const { name } = versionOf(GUESTS.ext4, 2).lv;
    // These are a version's entries on a source and on a target. A change needs room for two copies of the list.
    const sizes = await node.sh(`vgs --noheadings --units b --nosuffix -o vg_mda_size pve
      for disk in vda vdb; do pvck --dump metadata /dev/$disk | sed -n '/^${name} {/,/^}/p' | wc -c; done`);
    const [area = 0, source = 0, target = 0] = sizes.trim().split(/\s+/).map(Number);
    const disks = ((area / 2) * LIST_LIMITS.history) / (((source + target) / 2) * (DEFAULT_POINTS + 1));
    expect(disksWithAllPoints(DEFAULT_POINTS) / disks).toBeWithin(0.85, 1.15);
  });

  test("a pool whose activation was killed during its check is recognized, and activated again", async () => {
    // udev does this to the initramfs's activation after 180 s.
    await node.sh(`vgchange -an offsite
      printf '#!/bin/sh\n[ "$1" != -V ] || exec thin_check -V\nkill -KILL $PPID\n' >/root/check; chmod +x /root/check
      lvchange -ay offsite/data --config global/thin_check_executable=\\"/root/check\\" || true`);
    await expect(node.sh("lvchange -ay offsite/data")).rejects.toThrow("prohibited");
    expect(await whyInactive(node.here, OFFSITE)).toBe("abandoned");
    await finishActivation(node.here, OFFSITE);
    expect(findLv((await listThin(node.here)).pools, OFFSITE)).toMatchObject({
      isActive: true,
      health: "ok",
    });
  });
});

const BOOT_ID = "cat /proc/sys/kernel/random/boot_id";
const DATA_MIB = 12;
const DEFAULT_POINTS = 11;

function randomWrite(disk: string, mib: number): string {
  return `dd if=/dev/urandom of=/dev/pve/${disk} bs=1M count=${mib} seek=200 iflag=fullblock oflag=direct`;
}

/** Passes this many MiB on, and ends the stream after `atEnd`. */
async function* endAfter(stream: AsyncIterable<Uint8Array>, mib: number, atEnd: () => Promise<void>) {
  let bytes = 0;
  for await (const chunk of stream) {
    yield chunk;
    bytes += chunk.length;
    if (bytes >= mib * 2 ** 20) return atEnd();
  }
}
