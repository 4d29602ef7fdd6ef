import { afterAll, beforeAll, expect, test } from "bun:test";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { describeLab } from "../lab-only.ts";
import {
  containerRoot,
  failoversOn,
  newJob,
  replicatedVm,
  SMALL_DISK,
  succeeds,
} from "../scenarios/failovers.ts";
import { allFindingsOn } from "../scenarios/findings.ts";
import type { Fixture } from "../scenarios/fixture.ts";
import { HAS_PIN, recoverAlone, untilReleased } from "../scenarios/holds.ts";
import { until } from "../scenarios/lan-site.ts";
import { BOTH, DATA, twoSites, untilQueue, untilQuorate, untilSent } from "../scenarios/replicas.ts";
import { checksumOf, fillVolume } from "../scenarios/volumes.ts";

const DUMP = "/var/lib/vz/dump";
const restoreContainer = (id: number) =>
  `pct restore ${id} ${DUMP}/vzdump-lxc-120-*.zst --force --storage local-zfs`;
const RESTORE_VM = `qmrestore ${DUMP}/vzdump-qemu-100-*.zst 100 --force`;

/** Delays each reading of an archive while /run/slow exists, so that our services see the task's intermediate states. */
const SLOW_ARCHIVES = `mv /usr/bin/zstd /usr/lib/zstd
  printf '#!/bin/sh\\n[ ! -e /run/slow ] || sleep 2\\nexec /usr/lib/zstd "$@"\\n' >/usr/bin/zstd; chmod +x /usr/bin/zstd`;

/** Each test continues where the one before ended. */
describeLab("Proxmox restores backups over replicated guests, and deletes them", () => {
  let lab: Fixture;
  let usualAlarms: string[];

  const volumesOn = async (host: string, id: number) =>
    [...(await lab.sh(host, "zfs list -Ho name")).matchAll(new RegExp(`/((?:vm|subvol)-${id}-.*)`, "g"))].map(
      ([, name]) => name,
    );
  const alarms = async () =>
    (await allFindingsOn(lab, "pve1")).flatMap(({ id, level }) => (level === "advice" ? [] : id));
  const givenWay = () => lab.sh("pve1", "journalctl -b -o cat -u tailmox-protect");

  /** Nobody runs the jobs, whose schedule is hours away. */
  async function expectSettled(...ids: number[]): Promise<void> {
    await untilReleased(lab, ...BOTH);
    for (const id of ids) {
      const [volume] = await volumesOn("pve1", id);
      await until(lab, "pve2", `zfs list -Ho name -t snapshot ${DATA}/${volume} | grep __replicate_`);
      await until(lab, "pve1", `pvesr status --guest ${id} | grep -E ' 0 +OK'`);
    }
    expect((await failoversOn(lab, "pve1")).filter(({ reason }) => !reason)).toEqual([]);
    expect(usualAlarms).toEqual(expect.arrayContaining(await alarms()));
  }

  beforeAll(async () => {
    lab = await twoSites("real-backup-over", "pve9");
    await replicatedVm(lab, 100, `--onboot 0 --scsi1 ${SMALL_DISK},backup=0,replicate=0`);
    await lab.sh(
      "pve1",
      `${containerRoot("/root/template")}; tar -czf /root/template.tar.gz .; cd /
      pct create 120 /root/template.tar.gz --ostype unmanaged --arch amd64 --unprivileged 0 --rootfs local-zfs:0.0625
      mkdir -p /etc/pve/firewall; printf '[OPTIONS]\\nenable: 1\\n' >/etc/pve/firewall/120.fw
      ${newJob("120-0", "pve2")}
      vzdump 100 120 --storage local --mode stop --compress zstd; ${SLOW_ARCHIVES}; touch /run/slow`,
    );
    await untilReleased(lab, ...BOTH);
    usualAlarms = await alarms();
  });
  afterAll(() => lab.close());

  test("twenty restores over a container succeed in a row, and nothing is held on its node", async () => {
    for (let round = 0; round < 20; round++) {
      // Only a volume that has been replicated could get a hold.
      await until(lab, "pve1", "pvesr run --id 120-0");
      await lab.sh("pve1", `${restoreContainer(120)} && test -s /etc/pve/firewall/120.fw`);
      expect((await volumesOn("pve1", 120)).length).toBe(1);
    }
    expect(await givenWay()).not.toMatch(/holding the replicas|zfs release/);
    await expectSettled(120);
    expect(await volumesOn("pve2", 120)).toEqual(await volumesOn("pve1", 120));
  });

  test("a VM keeps the disk that is not in its backup, and its former replica is a saved state", async () => {
    const [latest, only] = [
      await fillVolume(lab, "pve1", "vm-100-disk-0", 1),
      await fillVolume(lab, "pve1", "vm-100-disk-1", 1),
    ];
    await lab.sh("pve1", `pvesr run --id 100-0 && ${RESTORE_VM} --bwlimit 128`);
    await expectSettled(100);
    expect(await checksumOf(lab, "pve1", "vm-100-disk-1")).toBe(only);
    expect(await lab.sh("pve1", "qm config 100")).toContain("unused0: local-zfs:vm-100-disk-1");
    const kept = (await failoversOn(lab, "pve1")).flatMap((one) => (one.guest === "100" ? one.kept : []));
    expect(kept.map(({ node }) => node)).toEqual(["pve2"]);
    expect(await checksumOf(lab, "pve2", kept[0]?.dataset.slice(DATA.length + 1) ?? "")).toBe(latest);
    console.log(await lab.sh("pve1", "tailmox restore 100 --list; tailmox doctor; true"));
  });

  test("a container with a saved state and a mounted point is restored", async () => {
    await lab.sh("pve1", "pct snapshot 120 one && pvesr run --id 120-0");
    await succeeds(lab, "pve1", "restore 120 one");
    await lab.sh("pve1", "pct snapshot 120 two");
    await succeeds(lab, "pve1", "restore 120 two --mount");
    await lab.sh("pve1", restoreContainer(120));
    expect(await givenWay()).toContain("zfs promote");
    await succeeds(lab, "pve1", "restore 120 --unmount");
    expect(await lab.sh("pve1", "zfs list -Ho name,origin")).toMatch(/kept-120-.*\t-\n/);
    await expectSettled(120);
  });

  test("a disk with a saved state is moved, and its job continues once the held replica is set aside", async () => {
    await lab.sh("pve1", `${restoreContainer(122)}; ${newJob("122-0", "pve2")}`);
    await lab.sh("pve1", "pct snapshot 122 one && pvesr run --id 122-0");
    await succeeds(lab, "pve1", "restore 122 one");
    await until(lab, "pve1", "pvesr run --id 122-0");
    await lab.sh("pve1", "pct delsnapshot 122 one && pct move-volume 122 rootfs local-zfs --delete 1");
    expect(await volumesOn("pve1", 122)).toEqual(["subvol-122-disk-1"]);
    expect(await lab.sh("pve1", "zfs list -Ho name,origin")).toMatch(/kept-122-.*\t-\n/);
    expect(await lab.sh("pve1", "pvesr run --id 122-0 --verbose 2>&1; true")).toContain(
      "delete stale volume",
    );
    await lab.sh("pve1", "systemctl start tailmox-config.service");
    await until(lab, "pve2", "zfs list -Ho name | grep 'kept-122-.*disk-0'");
    await expectSettled(122);
    expect(await volumesOn("pve2", 122)).toEqual(["subvol-122-disk-1"]);
  });

  test("a container with a saved state migrates to a node without its replica, and the state stays", async () => {
    await lab.sh("pve1", `${restoreContainer(123)} && pct snapshot 123 one`);
    await succeeds(lab, "pve1", "restore 123 one");
    await lab.sh("pve1", "pct migrate 123 pve2");
    expect(await volumesOn("pve1", 123)).toEqual([]);
    expect(await volumesOn("pve2", 123)).toEqual(["subvol-123-disk-0"]);
    expect(await lab.sh("pve1", "zfs list -Ho name,origin")).toMatch(/kept-123-.*\t-\n/);
    await expectSettled();
  });

  test("a container is restored during its initial sync, and during a replication run", async () => {
    const fill = async () => {
      const [volume] = await volumesOn("pve1", 121);
      await lab.sh(
        "pve1",
        `head -c 48M /dev/urandom | zfs-exec sh -c 'cat >/${DATA}/${volume}/data'; zpool sync`,
      );
    };
    await lab.sh("pve1", `rm /run/slow; ${restoreContainer(121)}`);
    await fill();
    await succeeds(lab, "pve1", "replicate 121 pve2 --rate 4mbit");
    // A resumed stream does not have the volume's name among its arguments.
    await untilSent(lab, 4e6);
    await lab.sh("pve1", "systemctl restart tailmox-copy");
    await until(lab, "pve1", "pgrep -f '^zfs send -t'");
    await lab.sh("pve1", restoreContainer(121));
    expect(await givenWay()).toMatch(/ending the transfer of .*@__replicate_tailmox/);
    await untilQueue(lab, (syncs) => syncs.length === 0);
    expect(await volumesOn("pve2", 121)).toEqual(await volumesOn("pve1", 121));

    await fill();
    await lab.sh("pve1", "pvesr update 121-0 --rate 1; systemd-run --collect pvesr run --id 121-0");
    await until(lab, "pve1", "pgrep -f '^zfs send -R'");
    await lab.sh("pve1", restoreContainer(121));
    expect(await givenWay()).toMatch(/ending the transfer of .*@__replicate_121-0/);
    await expectSettled(121);
  });

  test("the holds of a boot give way while the other node is off, which raises no alarm on its return", async () => {
    for (const host of BOTH) await lab.sh(host, "sync");
    for (const host of BOTH) await crashHost(lab.plan, lab.host(host));
    await bootHost(lab.plan, lab.host("pve1"));
    await recoverAlone(lab, "pve1");
    for (const id of [100, 120, 121]) expect(await lab.sh("pve1", HAS_PIN)).toContain(`-${id}-disk-`);

    await lab.sh("pve1", `${restoreContainer(120)} && pct destroy 121 --purge && ${RESTORE_VM}`);
    expect(await volumesOn("pve1", 121)).toEqual([]);
    expect(await volumesOn("pve1", 100)).toEqual(["vm-100-disk-0", "vm-100-disk-1"]);
    // Proxmox has kept this disk, so it is protected again.
    await until(lab, "pve1", `${HAS_PIN} | grep vm-100-disk-1`);
    console.log(await givenWay());

    await bootHost(lab.plan, lab.host("pve2"));
    await untilQuorate(lab);
    await expectSettled(100, 120);
    expect(await volumesOn("pve2", 121)).toEqual([]);
  });
});
