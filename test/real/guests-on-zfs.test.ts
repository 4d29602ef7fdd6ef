import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { describeLab } from "../lab-only.ts";
import { type Fixture, startFixture } from "../scenarios/fixture.ts";
import { copy, untilQueue } from "../scenarios/replicas.ts";
import { checksumOf, fillVolume } from "../scenarios/volumes.ts";

const HOSTS = ["pve1", "pve2", "pve3"];

/** Proxmox's own storage and replication code on real pools. Each test goes on where the one before ended. */
describeLab("guests on ZFS keep their data", () => {
  let fixture: Fixture;

  beforeAll(async () => {
    fixture = await startFixture("proof-zfs", {
      hosts: [
        { name: "pve1", site: "a", release: "pve9", tailscale: true, zfs: true },
        { name: "pve2", site: "b", release: "pve8", tailscale: true, zfs: true },
        { name: "pve3", site: "c", release: "pve9", tailscale: true, zfs: true },
      ],
    });
    const storage = "pvesm add zfspool local-zfs --pool rpool/data --content images,rootdir --sparse 1";
    await Promise.all(HOSTS.map((host) => fixture.sh(host, storage)));
    await Promise.all(
      ["pve1", "pve3"].map((host) => fixture.sh(host, "qm create 100 --scsi0 local-zfs:0.01")),
    );
    expect((await fixture.up("pve1", "--create")).exitCode).toBe(0);
    expect((await fixture.up("pve2")).exitCode).toBe(0);
  });
  afterAll(() => fixture.close());

  test("a VM that joins under another number has its disk and its snapshot", async () => {
    const older = await fillVolume(fixture, "pve3", "vm-100-disk-0");
    await fixture.sh("pve3", "qm snapshot 100 older");
    const newer = await fillVolume(fixture, "pve3", "vm-100-disk-0");
    expect((await fixture.up("pve3", "--renumber")).exitCode).toBe(0);
    expect(await checksumOf(fixture, "pve3", "vm-101-disk-0")).toBe(newer);
    await fixture.sh("pve3", "qm rollback 101 older");
    expect(await checksumOf(fixture, "pve3", "vm-101-disk-0")).toBe(older);
  });

  test("remove gives a VM to the member with its newest copy, and the other copy follows", async () => {
    await addJob("pve3", "101-0", "pve1");
    await fillVolume(fixture, "pve3", "vm-101-disk-0");
    // A second copy of the same guest, whose first job goes on meanwhile.
    await copy(fixture, "101 pve2 --rate 2mbit --schedule 3:07");
    await untilQueue(fixture, ([first]) => first?.sent.length, "pve3");
    await runJob("pve3", "101-0");
    await untilQueue(fixture, (copies) => copies.length === 0, "pve3");
    await runJob("pve3", "101-0");
    const newest = await fillVolume(fixture, "pve3", "vm-101-disk-0");
    await runJob("pve3", "101-1");
    await crashHost(fixture.plan, fixture.host("pve3"));
    await waitForVotes(fixture.plan, ["pve1", "pve2"].map(fixture.host), { quorate: true, votes: 2 });
    expect((await fixture.tailmox("pve1", "remove", "pve3", "--yes")).exitCode).toBe(0);
    expect(await fixture.sh("pve2", "ls /etc/pve/qemu-server/")).toBe("101.conf\n");
    await runJob("pve2", "101-0");
    for (const host of ["pve2", "pve1"])
      expect(await checksumOf(fixture, host, "vm-101-disk-0")).toBe(newest);
  });

  test("leave deletes the copies on both sides, and no disk of a guest", async () => {
    const staying = await fillVolume(fixture, "pve1", "vm-100-disk-0");
    const leaving = await fillVolume(fixture, "pve2", "vm-101-disk-0");
    await addJob("pve1", "100-0", "pve2");
    expect((await fixture.tailmox("pve2", "leave", "--yes")).exitCode).toBe(0);
    expect(await checksumOf(fixture, "pve1", "vm-100-disk-0")).toBe(staying);
    expect(await checksumOf(fixture, "pve2", "vm-101-disk-0")).toBe(leaving);
    const volumes = "pvesm list local-zfs | grep -o '^local-zfs:[^ ]*'";
    expect(await fixture.sh("pve1", volumes)).toBe("local-zfs:vm-100-disk-0\n");
    expect(await fixture.sh("pve2", volumes)).toBe("local-zfs:vm-101-disk-0\n");
  });

  /** With its first run, and no further one by itself. */
  async function addJob(host: string, id: string, target: string): Promise<void> {
    await fixture.sh(host, `pvesr create-local-job ${id} ${target} --schedule 'sun 03:07'`);
    await runJob(host, id);
  }

  async function runJob(host: string, id: string): Promise<void> {
    console.log(await fixture.sh(host, `pvesr run --id ${id} --verbose 2>&1`));
  }
});
