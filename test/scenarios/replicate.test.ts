import { afterAll, beforeAll, expect, test } from "bun:test";
import { describeLab } from "../lab-only.ts";
import type { Fixture } from "./fixture.ts";
import {
  BOTH,
  copy,
  DATA,
  expectReplicated,
  makeVm,
  sentBytes,
  twoSites,
  untilQueue,
  untilSent,
} from "./replicas.ts";
import { checksumOf, fillVolume } from "./volumes.ts";

/** Each test goes on where the one before ended. */
describeLab("tailmox replicate", () => {
  let lab: Fixture;
  beforeAll(async () => {
    lab = await twoSites("proof-replicate");
  });
  afterAll(() => lab.close());

  const datasets = (host: string) => lab.sh(host, "zfs list -H -t all -o name");
  const jobs = () => lab.sh("pve1", "cat /etc/pve/replication.cfg 2>/dev/null || true");

  async function expectRefused(words: string, code: string, host = "pve1"): Promise<void> {
    const { text } = await lab.tailmox(host, "replicate", ...words.split(" "), "--yes");
    expect(text).toContain(code);
    expect(text).toContain("Nothing was changed");
  }

  test("bad input and a dry run change nothing", async () => {
    await makeVm(lab, 100, 16);
    await lab.sh("pve1", "zfs create rpool/own && pvesm add zfspool own --pool rpool/own --sparse 1");
    await lab.sh("pve1", "qm create 190 --scsi0 own:0.01");
    const before = await Promise.all(BOTH.map(datasets));
    await expectRefused("999 pve2", "E_COPY_GUEST");
    await expectRefused("100 pve1", "E_COPY_GUEST");
    await expectRefused("100 pve7", "E_NO_SUCH_NODE");
    await expectRefused("190 pve2", "E_COPY_STORAGE");
    await expectRefused("100 pve2", "E_BANDWIDTH_UNKNOWN");
    await lab.sh("pve2", `zfs set quota=10M ${DATA}`);
    await expectRefused("100 pve2 --rate 50mbit", "E_COPY_ROOM");
    await lab.sh("pve2", `zfs set quota=none ${DATA}`);
    await expectRefused("100 pve2 --rate 50mbit --seed-to /mnt", "E_COPY_DISK");
    await expectRefused("--seed-from /mnt", "E_COPY_DISK", "pve2");
    const plan = await copy(lab, "--all pve2 --rate 1mbit --dry-run");
    expect(plan).toContain("send 17 MB from pve1 to pve2 at 1 Mbit/s: about 2 min");
    expect(plan).toContain("190 is skipped");
    expect(await Promise.all(BOTH.map(datasets))).toEqual(before);
    expect(await jobs()).toBe("");
  });

  test("a VM with two disks and snapshots arrives, and nothing is sent twice", async () => {
    await lab.sh("pve1", "qm set 100 --scsi1 local-zfs:0.0625 && qm snapshot 100 one && qm snapshot 100 two");
    await fillVolume(lab, "pve1", "vm-100-disk-1", 48);
    const before = await sentBytes(lab);
    // From the other node.
    await copy(lab, "100 pve2 --rate 80mbit --schedule 3:07", "pve2");
    await expectReplicated(lab, "vm-100-disk-0", "vm-100-disk-1");
    expect((await sentBytes(lab)) - before).toBeLessThan(85e6);
    expect(await lab.sh("pve1", "pvesr list")).toMatch(/100-0 +local\/pve2 +3:07 +10 +yes/);
    expect(await copy(lab, "")).toMatch(/100 vm100 pve1 pve2 \d min ago starts on pve2.* 190 pve1 - - /);
    expect(await copy(lab, "100 pve2")).toContain("Nothing to do");
    expect(await lab.sh("pve1", "find /etc/systemd -name 'tailmox-copy*'")).toBe("");
  });

  test("a disk that is added later is sent alone", async () => {
    await lab.sh("pve1", "qm set 100 --scsi2 local-zfs:0.01");
    await fillVolume(lab, "pve1", "vm-100-disk-2");
    expect(await copy(lab, "100 pve2 --rate 80mbit")).not.toContain("disk-1");
    await expectReplicated(lab, "vm-100-disk-1", "vm-100-disk-2");
    expect(await lab.sh("pve1", "pvesr list")).toMatch(/3:07 +10 +yes/);
  });

  test("a linked clone brings its template, and resumes as a clone", async () => {
    await makeVm(lab, 900, 32);
    await lab.sh("pve1", "qm template 900 && qm clone 900 101");
    await fillVolume(lab, "pve1", "vm-101-disk-0", 24);
    await copy(lab, "101 pve2 --rate 30mbit");
    await untilQueue(lab, (copies) => copies.length === 1);
    await untilSent(lab, 5e6);
    await lab.sh("pve1", "systemctl restart tailmox-copy");
    await expectReplicated(lab, "base-900-disk-0", "vm-101-disk-0");
    expect(await lab.sh("pve2", `zfs get -Ho value origin ${DATA}/vm-101-disk-0`)).toContain(
      "base-900-disk-0@__base__",
    );
    await expectRefused("--remove 900 pve2", "E_COPY_IN_THE_WAY");
    await copy(lab, "--remove 900 101 pve2");
    expect(await datasets("pve2")).not.toMatch(/-900-|-101-/);
  });

  test("a container with large records goes the other way, and keeps its size", async () => {
    const volume = `${DATA}/subvol-102-disk-0`;
    await lab.sh(
      "pve2",
      `set -e; zfs create -o refquota=64M -o recordsize=1M ${volume}
      head -c 8M /dev/urandom | zfs-exec dd of=/${volume}/file
      echo 'rootfs: local-zfs:subvol-102-disk-0,size=64M' >/etc/pve/lxc/102.conf`,
    );
    await copy(lab, "102 pve1 --rate 80mbit");
    await expectReplicated(lab);
    const facts = `zfs mount -a; zfs get -Ho value refquota ${volume}; zfs-exec md5sum /${volume}/file`;
    expect(await lab.sh("pve1", facts)).toBe(await lab.sh("pve2", facts));
  });

  test("after seeding from a disk, the link carries only what has changed, and what was damaged", async () => {
    await makeVm(lab, 103, 16);
    await makeVm(lab, 104, 80);
    for (const host of BOTH) await lab.sh(host, "mount -t tmpfs usb /mnt");
    await copy(lab, "103 104 pve2 --rate 80mbit --seed-to /mnt");
    expect(await copy(lab, "")).toContain("waiting for the seed disk");
    const ssh = "ssh -o UserKnownHostsFile=/etc/pve/nodes/pve2/ssh_known_hosts pve2";
    await lab.sh("pve1", `tar -c -C /mnt . | ${ssh} tar -x -C /mnt`);
    await lab.sh("pve2", "echo scratch | tee -a /mnt/tailmox-copy/104-to-pve2/*/000001-*");
    await fillVolume(lab, "pve1", "vm-103-disk-0", 2);
    const before = await sentBytes(lab);
    const { text } = await lab.tailmox("pve2", "replicate", "--seed-from", "/mnt", "--yes");
    expect(text).toMatch(/guest 103: imported.*is damaged.*tailmox replicate 104 pve2/);
    await copy(lab, "104 pve2 --rate 80mbit");
    await expectReplicated(lab, "vm-103-disk-0", "vm-104-disk-0");
    expect((await sentBytes(lab)) - before).toBeLessThan(30e6);
  });

  test("a replica that was kept continues incrementally", async () => {
    await copy(lab, "--remove --keep 104 pve2");
    expect(await jobs()).not.toContain("104-");
    await fillVolume(lab, "pve1", "vm-104-disk-0", 2);
    const before = await sentBytes(lab);
    await copy(lab, "104 pve2 --rate 80mbit");
    await expectReplicated(lab, "vm-104-disk-0");
    expect((await sentBytes(lab)) - before).toBeLessThan(10e6);
  });

  test("what was written on the target is neither overwritten nor deleted", async () => {
    await copy(lab, "--remove --keep 103 pve2");
    const written = await fillVolume(lab, "pve2", "vm-103-disk-0");
    await lab.sh("pve2", "zpool sync");
    await expectRefused("103 pve2 --rate 80mbit", "E_COPY_IN_THE_WAY");
    expect(await copy(lab, "--remove 103 pve2")).toContain("vm-103-disk-0 stays on pve2");
    expect(await checksumOf(lab, "pve2", "vm-103-disk-0")).toBe(written);
  });

  test("Proxmox's own job would: it rolls back, and deletes volumes that the guest has no more", async () => {
    await fillVolume(lab, "pve2", "vm-100-disk-0");
    await lab.sh("pve1", "sed -i /^scsi2/d /etc/pve/qemu-server/100.conf; pvesr run --id 100-0");
    await expectReplicated(lab, "vm-100-disk-0");
    expect(await datasets("pve2")).not.toContain("vm-100-disk-2");
  });

  test("outside its hours nothing is sent; --remove leaves the guest as it was", async () => {
    await makeVm(lab, 105, 32);
    const own = await checksumOf(lab, "pve1", "vm-105-disk-0");
    const later = (hours: number) => `${(new Date().getUTCHours() + hours) % 24}:00`;
    await copy(lab, `105 pve2 --rate 4mbit --window ${later(3)}-${later(5)}`);
    await Bun.sleep(8_000);
    expect(await datasets("pve2")).not.toContain("vm-105");
    await copy(lab, "105 pve2 --rate 4mbit");
    await untilSent(lab, 4e6);
    expect(await copy(lab, "")).toMatch(/pve2: initial sync, [1-9]\d? % of 34 MB, needs about 1 min/);
    await copy(lab, "--remove --all pve2");
    expect(await datasets("pve2")).not.toMatch(/vm-10[045]/);
    expect(await datasets("pve1")).not.toMatch(/vm-10[045]-disk-[01]@__/);
    expect(await jobs()).not.toContain("target pve2");
    expect(await checksumOf(lab, "pve1", "vm-105-disk-0")).toBe(own);
  });
});
