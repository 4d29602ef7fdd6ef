import { afterAll, beforeAll, expect, test } from "bun:test";
import { waitForVotes } from "../../lab/flows/cut-and-return.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { nameOf } from "../../src/state/records/failovers.ts";
import { describeLab } from "../lab-only.ts";
import {
  containerRoot,
  failoversOn,
  newJob,
  obeyShutdown,
  replicatedVm,
  runningOn,
  SMALL_DISK,
  succeeds,
  untilSaved,
} from "../scenarios/failovers.ts";
import type { Fixture } from "../scenarios/fixture.ts";
import { BOTH, DATA, twoSites, untilQuorate } from "../scenarios/replicas.ts";
import { checksumOf, fillVolume } from "../scenarios/volumes.ts";

const [SYSTEM, QUIET] = ["vm-100-disk-0", "vm-100-disk-1"];
const SUBVOL = "subvol-120-disk-0";

/** Each test continues where the one before ended. */
describeLab("guests fail back with either history", () => {
  let lab: Fixture;

  const checksumsOn = (host: string, prefix = "") =>
    Promise.all([SYSTEM, QUIET].map((disk) => checksumOf(lab, host, prefix + disk)));
  const inVolume = async (host: string, volume: string, command: string) =>
    (
      await lab.sh(
        host,
        `zfs mount ${DATA}/${volume} 2>/dev/null; zfs-exec sh -c 'cd /${DATA}/${volume} && ${command}' && zpool sync`,
      )
    ).trim();
  const properties = () =>
    lab.sh(
      "pve1",
      `zfs get -H -o name,property,value readonly,refreservation,refquota,acltype,setuid,devices,origin ${DATA}/${SYSTEM} ${DATA}/${SUBVOL}`,
    );

  async function failOverAndReturn(): Promise<void> {
    await lab.sh("pve1", "sync");
    await crashHost(lab.plan, lab.host("pve1"));
    await waitForVotes(lab.plan, [lab.host("pve2")], { quorate: false, votes: 1 });
    await succeeds(lab, "pve2", "failover pve1 --accept-risk node-is-off alive");
    await bootHost(lab.plan, lab.host("pve1"));
    await lab.sh("pve1", "ln -sf ptmx /dev/ttyS9");
    await untilQuorate(lab);
  }

  beforeAll(async () => {
    lab = await twoSites("real-failback", "pve9");
    await replicatedVm(lab, 100, `--scsi1 ${SMALL_DISK}`);
    await lab.sh(
      "pve1",
      `zfs set refreservation=auto ${DATA}/${SYSTEM} && pvesr run --id 100-0 && qm start 100`,
    );
  });
  afterAll(() => lab.close());

  test("failback waits for the returned node, and brings the latest data and a pending change back", async () => {
    await lab.sh("pve1", "qm set 100 --serial1 /dev/ttyS9");
    expect(await lab.sh("pve1", "qm pending 100")).toContain("new serial1");
    await failOverAndReturn();
    expect(await lab.sh("pve2", "cat /etc/pve/qemu-server/100.conf")).not.toContain("serial1");
    const latest = await fillVolume(lab, "pve2", SYSTEM);
    await obeyShutdown(lab, "pve2", 100);

    await succeeds(lab, "pve2", "failback");

    expect(await runningOn(lab, "pve1")).toEqual([100]);
    expect(await checksumOf(lab, "pve1", SYSTEM)).toBe(latest);
    expect(await lab.sh("pve1", "qm config 100 --current")).toContain("serial1: /dev/ttyS9");
  });

  test("--undo brings back the original data after replication has overwritten it, and saves the other", async () => {
    // The files of a subvolume exist only in the lab's kernel, so LXC gets a directory of that name.
    for (const host of BOTH) await lab.sh(host, containerRoot(`/${DATA}/${SUBVOL}`));
    await lab.sh(
      "pve1",
      `set -e; zfs create -o refquota=16M -o acltype=posixacl ${DATA}/${SUBVOL}
      printf '%s\\n' 'arch: amd64' 'hostname: files' 'memory: 32' 'onboot: 1' 'startup: order=1' \\
        'ostype: unmanaged' 'rootfs: local-zfs:${SUBVOL},size=16M' >/etc/pve/lxc/120.conf
      sleep 2; pct snapshot 120 early; ${newJob("120-0", "pve2")}`,
    );
    await fillVolume(lab, "pve1", SYSTEM);
    await inVolume("pve1", SUBVOL, "touch original");
    const [original, originalProperties] = [await checksumsOn("pve1"), await properties()];
    await failOverAndReturn();
    await untilSaved(lab);
    await inVolume("pve2", SUBVOL, "touch since");
    await fillVolume(lab, "pve2", QUIET);
    await lab.sh("pve2", "pct snapshot 120 late && pvesr run --id 100-0");
    await fillVolume(lab, "pve2", SYSTEM);
    const since = await checksumsOn("pve2");
    // As `failover --unreplicated` leaves it. That command cannot list files that only the lab's kernel has.
    await lab.sh(
      "pve2",
      'zfs set setuid=off devices=off "$(zfs list -Ho name | grep kept-120)" && zfs mount -a',
    );
    await obeyShutdown(lab, "pve2", 100);

    await succeeds(lab, "pve1", "failback pve1 --undo");

    expect(await runningOn(lab, "pve1")).toEqual([100]);
    expect(await lab.sh("pve1", "pct status 120")).toContain("running");
    for (const host of BOTH) {
      expect(await checksumsOn(host)).toEqual(original);
      expect(await inVolume(host, SUBVOL, "ls")).toBe("original");
    }
    const [ofVm, ofContainer] = (await failoversOn(lab, "pve1")).map(nameOf).sort();
    expect(await checksumsOn("pve1", `kept-${ofVm}-`)).toEqual(since);
    expect(await inVolume("pve1", `kept-${ofContainer}-${SUBVOL}`, "ls")).toBe("since");
    expect(await lab.sh("pve1", "grep -F [ /etc/pve/lxc/120.conf")).toMatch(/^\[early\]\s*$/);
    expect(await properties()).toBe(originalProperties);
  });

  test("replication works in both directions afterwards, and the saved data can be deleted", async () => {
    console.log(
      await lab.sh(
        "pve1",
        "tailmox failover; tailmox doctor; tailmox failback 100 --undo --json; zfs list -t all",
      ),
    );
    await lab.sh("pve1", "qm stop 100 && qm set 100 --delete serial1 && qm migrate 100 pve2");
    const latest = await fillVolume(lab, "pve2", SYSTEM);
    await lab.sh("pve2", "pvesr run --id 100-0");
    expect(await checksumOf(lab, "pve1", SYSTEM)).toBe(latest);

    for (const id of [100, 120])
      await succeeds(lab, "pve1", `failover --unreplicated ${id} --delete --with-snapshots late`);

    await lab.sh("pve2", "pvesr run --id 100-0");
    await lab.sh("pve1", "pvesr run --id 120-0");
    for (const host of BOTH)
      expect(await lab.sh(host, "zfs list -H -t all -o name,userrefs")).not.toMatch(/kept-|tailmox-lost|\t1/);
  });
});
