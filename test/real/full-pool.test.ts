import { afterAll, beforeAll, expect, test } from "bun:test";
import { basename } from "node:path/posix";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { poll } from "../../src/host/run.ts";
import { decodeFailover } from "../../src/state/records/failover-format.ts";
import { waitsForSpace } from "../../src/state/records/failovers.ts";
import { describeLab } from "../lab-only.ts";
import {
  containerRoot,
  failoversOn,
  newJob,
  replicatedVm,
  runningOn,
  untilSaved,
} from "../scenarios/failovers.ts";
import type { Fixture } from "../scenarios/fixture.ts";
import { BOTH, DATA, twoSites, untilQuorate } from "../scenarios/replicas.ts";
import { checksumOf, fillVolume } from "../scenarios/volumes.ts";

const DISK = "vm-100-disk-0";
const SUBVOL = `${DATA}/subvol-120-disk-0`;
const FAILOVER = "failover pve1 --yes --accept-risk node-is-off alive";

/** Each test continues where the previous one ended. */
describeLab("the pools of two nodes run full", () => {
  let lab: Fixture;
  let unreplicated: string;

  beforeAll(async () => {
    lab = await twoSites("full-pool", "pve9");
    for (const host of BOTH) await lab.sh(host, containerRoot(`/${SUBVOL}`));
    await replicatedVm(lab, 100);
    await lab.sh(
      "pve1",
      `set -e; zfs create -o refquota=16M ${SUBVOL}
      printf '%s\\n' 'arch: amd64' 'memory: 32' 'onboot: 1' 'ostype: unmanaged' \\
        'rootfs: local-zfs:${basename(SUBVOL)},size=16M' >/etc/pve/lxc/120.conf
      sleep 2; ${newJob("120-0", "pve2")}`,
    );
  });
  afterAll(() => lab.close());

  test("doctor says nothing about an empty pool, and warns at 3 % free", async () => {
    await leaveFree("pve2", 120e6);
    const text = await says("pve1", "doctor --wait 30s", 1);
    expect(text).toMatch(/ZFS pool rpool on pve2 has only 1\d\d MB free \(3 %\)/);
    expect(text).not.toContain("rpool on pve1");
  });

  test("a run that does not fit is explained, and a migration is refused", async () => {
    await leaveFree("pve2", 4e6);
    unreplicated = await fillVolume(lab, "pve1", DISK, 12);
    expect(await lab.holds("pve1", "pvesr run --id 100-0")).toBe(false);
    expect(await says("pve1", "doctor --wait 30s", 1)).toContain("because rpool on pve2 ran out of space");
    expect(await says("pve1", "migrate 100 pve2 --yes", 4)).toMatch(/on pve2 lacks [\d.]+ MB/);
  });

  test("no guest survives on a full pool, and a failover changes nothing", async () => {
    await fillUp("pve2");
    expect(await says("pve1", "replicate")).toContain("0 of 2 guests are protected");
    await lab.sh("pve1", `head -c 100k /dev/urandom | zfs-exec dd of=/${SUBVOL}/lost conv=fsync`);
    await fillUp("pve1");
    await crashHost(lab.plan, lab.host("pve1"));
    await waitForVotes(lab.plan, [lab.host("pve2")], { quorate: false, votes: 1 });

    expect(await says("pve2", FAILOVER, 5)).toContain("the ZFS pool rpool on pve2 is full");
    expect(await failoversOn(lab, "pve2")).toEqual([]);
    expect(await lab.holds("pve2", "test -e /etc/pve/nodes/pve1/qemu-server/100.conf")).toBe(true);
  });

  test("a few megabytes are enough for the failover", async () => {
    await leaveFree("pve2", 4e6);
    await says("pve2", FAILOVER);
    expect(await runningOn(lab, "pve2")).toEqual([100]);
  });

  test("changes on a node that returns without any space can be inspected and discarded", async () => {
    await bootHost(lab.plan, lab.host("pve1"));
    await untilQuorate(lab);
    const areWaiting = async () =>
      (await failoversOn(lab, "pve2")).map(decodeFailover).every(waitsForSpace) || undefined;
    await poll(120_000, 2_000, areWaiting);
    expect(await says("pve2", "failover")).toContain("rpool on pve1 has no space left");
    expect(await says("pve2", "doctor --wait 30s", 1)).toMatch(/rpool on pve1 is full.*--unreplicated/);
    // The files themselves are only in the lab's ZFS kernel.
    await lab.sh("pve1", "mkdir -p /run/mnt/tailmox/$(zfs list -Ho name | grep -o 'kept-120.*')");
    expect(await says("pve2", "failover --unreplicated 120 --yes")).toContain(
      "On pve1: /run/mnt/tailmox/kept-120-",
    );
    expect(await lab.holds("pve1", "zfs-exec sh -c 'test -s /run/mnt/tailmox/kept-120-*/lost'")).toBe(true);

    await says("pve2", "failover --unreplicated 120 --delete --yes");
    expect(await lab.sh("pve1", `zfs get -Ho value readonly,setuid,devices,mountpoint ${SUBVOL}`)).toBe(
      `off\non\non\n/${SUBVOL}\n`,
    );
  });

  test("with a little space, changes that fit nowhere else are saved where they are", async () => {
    await leaveFree("pve1", 4e6);
    const kept = (await untilSaved(lab)).flatMap((one) => one.kept);
    await says("pve2", "failover");
    expect(kept).toMatchObject([{ node: "pve1", origin: expect.any(String) }]);
    await lab.sh("pve2", `zfs set refreservation=512K ${DATA}/${DISK}`);
    for (const job of ["100-0", "120-0"]) await lab.sh("pve2", `pvesr run --id ${job}`);
    expect(await checksumOf(lab, "pve1", basename(kept[0]?.dataset ?? ""))).toBe(unreplicated);
    expect(await lab.sh("pve1", `zfs get -Ho value refreservation ${DATA}/${DISK}`)).toBe("512K\n");
  });

  test("the guest fails back, and deleting the saved changes leaves nothing behind", async () => {
    await lab.sh("pve2", "qm stop 100");
    const latest = await fillVolume(lab, "pve2", DISK, 1);
    await says("pve2", "failback pve1 100 --yes");
    expect(await checksumOf(lab, "pve1", DISK)).toBe(latest);
    await says("pve1", "failover --unreplicated 100 --delete --yes");
    await lab.sh("pve1", "pvesr run --id 100-0");
    for (const host of BOTH)
      expect(await lab.sh(host, "zfs list -Ho name,userrefs -t all")).not.toMatch(/kept-|\t[1-9]/);
  });

  /** Runs tailmox, and returns what it says as one line. */
  async function says(host: string, words: string, status = 0): Promise<string> {
    const { exitCode, text } = await lab.tailmox(host, ...words.split(" "));
    expect(exitCode).toBe(status);
    return text.replace(/\s+/g, " ");
  }

  /** A reservation counts like data, and is much faster to make. */
  async function leaveFree(host: string, bytes: number): Promise<void> {
    await lab.sh(
      host,
      `zfs destroy rpool/filler; zpool sync
      zfs create -o reservation=$(($(zfs get -Hpo value available rpool) - ${bytes})) rpool/filler`,
    );
  }

  async function fillUp(host: string): Promise<void> {
    await leaveFree(host, 5e6);
    const write =
      "head -c 20M /dev/urandom | zfs-exec dd of=/rpool/data-$RANDOM bs=1M iflag=fullblock conv=fsync";
    const script = `for _ in 1 2 3; do ${write}; zpool sync; done >/dev/null 2>&1; sync; zfs get -Hpo value available rpool`;
    expect(await lab.sh(host, script)).toBe("0\n");
  }
});
