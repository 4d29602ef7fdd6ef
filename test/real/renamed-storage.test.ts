import { afterAll, beforeAll, expect, test } from "bun:test";
import { describeLab } from "../lab-only.ts";
import { lateSchedule, runningOn, SMALL_DISK } from "../scenarios/failovers.ts";
import { expectRepaired } from "../scenarios/findings.ts";
import { type Fixture, STARTABLE, startFixture } from "../scenarios/fixture.ts";
import { BOTH, copy, DATA, expectReplicated } from "../scenarios/replicas.ts";
import { checksumOf, fillVolume } from "../scenarios/volumes.ts";

const DISK = "vm-100-disk-0";

/** Each test goes on where the one before ended. */
describeLab("a join has renamed the local-zfs of pve2", () => {
  let lab: Fixture;
  const refusal = async (guest: string, target: string) =>
    (await lab.tailmox("pve1", "replicate", guest, target, "--yes", "--json")).text;
  const replicate = (words: string) => copy(lab, `${words} --rate 80mbit --schedule ${lateSchedule()}`);

  beforeAll(async () => {
    lab = await startFixture("renamed-storage", {
      sites: BOTH.map((name) => ({ name: `${name}s` })),
      hosts: BOTH.map((name) => ({ name, site: `${name}s`, release: "pve9", tailscale: true, zfs: true })),
    });
    await lab.sh("pve1", "tailmox up --yes --password-file /root/passwords --create");
    await lab.sh(
      "pve1",
      `set -e; printf '\\nzfspool: local-zfs\\n\\tpool ${DATA}\\n\\tsparse\\n' >>/etc/pve/storage.cfg
      qm create 101 --scsi0 ${SMALL_DISK}; qm create 102 --scsi0 ${SMALL_DISK}`,
    );
    await lab.sh(
      "pve2",
      `set -e; pvesm add zfspool local-zfs --pool ${DATA} --sparse 1
      grep 'mountpoint /${DATA}$' /etc/pve/storage.cfg; pvesm set local-zfs --mountpoint /elsewhere
      qm create 100 ${STARTABLE} --scsi0 ${SMALL_DISK}; qm snapshot 100 old
      tailmox up --yes --password-file /root/passwords; qm start 100`,
    );
    await fillVolume(lab, "pve2", DISK, 4);
  });
  afterAll(() => lab.close());

  test("while the mount points differ, the advice moves a disk to a common storage", async () => {
    const advice = /on pve2: ([^";]+); then on pve1: ([^"]+)"/.exec(await refusal("102", "pve2"));
    const [, onTarget = "false", onSource = "false"] = advice ?? [];
    await lab.sh("pve2", onTarget);
    await lab.sh("pve1", onSource);
    await replicate("102 pve2");
    await expectReplicated(lab, "replicated/vm-102-disk-0");
  });

  test("doctor merges what an earlier release has left, and the guest keeps running", async () => {
    await lab.sh("pve2", `pvesm set local-zfs-pve2 --mountpoint /${DATA}`);
    expect(await refusal("100", "pve1")).toContain("tailmox doctor --fix");
    expect(await refusal("101", "pve2")).toContain("tailmox doctor --fix");
    await expectRepaired(lab, "pve1");
    expect(await lab.sh("pve2", "cat /etc/pve/storage.cfg /etc/pve/qemu-server/100.conf")).not.toContain(
      "zfs-pve2",
    );
    expect(await runningOn(lab, "pve2")).toEqual([100]);
  });

  test("replication then works in both directions", async () => {
    await replicate("100 pve1");
    await replicate("101 pve2");
    await expectReplicated(lab, DISK, "vm-101-disk-0");
    await fillVolume(lab, "pve2", DISK, 2);
    await lab.sh("pve2", "pvesr run --id 100-0");
    expect(await checksumOf(lab, "pve1", DISK)).toBe(await checksumOf(lab, "pve2", DISK));
  });

  test("the guest can migrate, and return to its snapshot", async () => {
    await lab.sh("pve2", "qm stop 100 && qm migrate 100 pve1");
    await lab.sh("pve1", "qm rollback 100 old && qm start 100");
    expect(await runningOn(lab, "pve1")).toEqual([100]);
  });
});
