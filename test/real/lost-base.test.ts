import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { describeLab } from "../lab-only.ts";
import { succeeds, untilSaved } from "../scenarios/failovers.ts";
import { type Fixture, STARTABLE } from "../scenarios/fixture.ts";
import { DATA, twoSites, untilQuorate } from "../scenarios/replicas.ts";
import { checksumOf, fillVolume } from "../scenarios/volumes.ts";

const DISK = "vm-100-disk-0";
/** It is more than 2 % of the lab's pool, so its snapshot is worth a full transfer. */
const MIB = 96;

/** Each test continues where the previous one ended. */
describeLab("the snapshot of a job that cannot run gives way in an almost full ZFS pool", () => {
  let lab: Fixture;
  let data: string;

  const untilTimer = (host: string, condition: string) =>
    lab.sh(host, `until ${condition}; do systemctl start tailmox-config; sleep 10; done`, 900_000);
  const jobSnapshots = `zfs list -Ho name -t snapshot ${DATA}/${DISK} | grep @__replicate_`;

  async function crash(host: string, other: string): Promise<void> {
    await crashHost(lab.plan, lab.host(host));
    await waitForVotes(lab.plan, [lab.host(other)], { quorate: false, votes: 1 });
  }

  /** The guest rewrites itself, and other data leaves 4 % of the pool free. */
  async function expectToGiveWay(host: string): Promise<void> {
    data = await fillVolume(lab, host, DISK, MIB);
    await lab.sh(
      host,
      `set -e; zpool sync; ${jobSnapshots}; set -- $(zfs get -Hpo value available,used rpool)
      zfs create -o reservation=$(($1 - ($1 + $2) / 25)) rpool/filler`,
    );

    await untilTimer(host, `! ${jobSnapshots}`);

    const used = await lab.sh(host, `zpool sync; zfs get -Hpo value usedbysnapshots ${DATA}/${DISK}`);
    expect(Number(used)).toBeLessThan(2 ** 20);
    expect(await checksumOf(lab, host, DISK)).toBe(data);
    await lab.sh(host, "zfs destroy rpool/filler; zpool sync; sync");
  }

  async function expectSavedAndReplicated(home: string, target: string, old: string): Promise<void> {
    await untilTimer(home, `${jobSnapshots} && pvesr status | grep -E '^100-0 +Yes .* 0 +OK$'`);
    expect(await checksumOf(lab, target, DISK)).toBe(data);
    const saved = await lab.sh(target, `zfs list -Ho name -r ${DATA} | grep -o 'kept-100.*'`);
    expect(await checksumOf(lab, target, saved.trim())).toBe(old);
  }

  beforeAll(async () => {
    lab = await twoSites("lost-base", "pve9");
    await lab.sh("pve1", `qm create 100 ${STARTABLE} --scsi0 local-zfs:${MIB / 1024}`);
    data = await fillVolume(lab, "pve1", DISK, MIB);
    await lab.sh("pve1", "pvesr create-local-job 100-0 pve2 --schedule '*/1' && pvesr run --id 100-0");
    await lab.sh("pve2", "zpool sync; sync");
  });
  afterAll(() => lab.close());

  test("while the target is off, and its old replica is saved when it returns", async () => {
    const old = data;
    // A run that is cut off would keep the guest's lock for a quarter of an hour.
    await lab.sh("pve1", "systemctl stop pvescheduler; flock /var/lock/pvesr.lck true");
    await crash("pve2", "pve1");
    await lab.sh("pve1", "systemctl start pvescheduler");

    await expectToGiveWay("pve1");

    await bootHost(lab.plan, lab.host("pve2"));
    await untilQuorate(lab);
    await expectSavedAndReplicated("pve1", "pve2", old);
  });

  test("during a failover, and the failed node's disk is saved when it returns", async () => {
    await lab.sh("pve1", "systemctl stop pvescheduler; flock /var/lock/pvesr.lck true");
    const unreplicated = await fillVolume(lab, "pve1", DISK, 1);
    await lab.sh("pve1", "zpool sync; sync");
    await crash("pve1", "pve2");
    await succeeds(lab, "pve2", "failover pve1 --all --accept-risk node-is-off alive");

    await expectToGiveWay("pve2");

    await bootHost(lab.plan, lab.host("pve1"));
    await untilQuorate(lab);
    await untilSaved(lab);
    await expectSavedAndReplicated("pve2", "pve1", unreplicated);
  });

  test("the failback brings the guest's data home", async () => {
    // To QEMU, the lab's volumes are a scratch disk, so a live migration would not carry this data.
    await lab.sh("pve2", "qm stop 100");
    data = await fillVolume(lab, "pve2", DISK, 1);

    await succeeds(lab, "pve2", "failback");

    await lab.sh("pve1", "test -e /etc/pve/qemu-server/100.conf");
    expect(await checksumOf(lab, "pve1", DISK)).toBe(data);
  });
});
