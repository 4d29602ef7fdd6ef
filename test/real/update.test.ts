import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtemp, rm } from "node:fs/promises";
import { basename } from "node:path";
import { bootHost } from "../../lab/machines/boot.ts";
import { putFile } from "../../lab/machines/exec.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { waitFor } from "../../src/host/run.ts";
import SCRIPT from "../../src/model/protection/protect.sh" with { type: "text" };
import { describeLab } from "../lab-only.ts";
import { newJob, runningOn, SMALL_DISK, succeeds, untilSaved } from "../scenarios/failovers.ts";
import { type Fixture, STARTABLE, startFixture } from "../scenarios/fixture.ts";
import { until, untilWritable } from "../scenarios/lan-site.ts";
import { DATA } from "../scenarios/replicas.ts";
import { checksumOf, fillVolume } from "../scenarios/volumes.ts";
import { WEBHOOK_SERVER } from "../scenarios/webhook-server.ts";
import { buildCurrentPackage, buildEarlierPackage } from "./earlier-release.ts";

const EARLIER = "4a6c74f8";
const NODES = ["pve1", "pve2", "pve3"];
const DISK = "vm-100-disk-0";
const UNITS = "/etc/systemd/system";
const IS_SETTLED = `systemctl is-active tailmox-config.timer && test -e /run/tailmox/guest-view &&
  [ "$(systemctl show -P ActiveState tailmox-config)" = inactive ] &&
  ! ls -l /proc/[0-9]*/exe /proc/[0-9]*/fd/10 2>/dev/null | grep -E '/(bin|lib)/tailmox.* .deleted'`;
const ZFS_WRAPPER = "/usr/local/sbin/zfs";
/** It ends a restore of guest 101 when the first disk has been exchanged, and the second has not. */
const KILL_BETWEEN_DISKS = `#!/bin/sh
case "$*" in promote*vm-101-disk-1) pkill -KILL -f '^[^ ]*tailmox restore 101'; exit 1 ;; esac
exec /usr/sbin/zfs "$@"`;

/** pve2 has the replica and the monitor, and shares its site with pve3, which has no ZFS. Each test continues the last. */
describeLab("an earlier release is updated one node at a time, during a failover and a restore", () => {
  let lab: Fixture;
  let into: string;
  let unreplicated: string;
  /** The checksums of the two disks of guest 101, which is on pve2. */
  let atSnapshot: string[];
  let beforeRestore: string[];

  beforeAll(async () => {
    into = await mkdtemp("/tmp/tailmox-update-");
    const starting = startFixture("real-update", {
      sites: [{ name: "a" }, { name: "b", nat: true }],
      hosts: [
        { name: "pve1", site: "a", release: "pve9", tailscale: true, zfs: true },
        { name: "pve2", site: "b", release: "pve9", tailscale: true, zfs: true },
        { name: "pve3", site: "b", release: "pve9", tailscale: true },
      ],
    });
    const building = buildPackages();
    await Promise.allSettled([starting, building]);
    lab = await starting;
    for (const [name, path] of Object.entries(await building))
      for (const node of NODES) await putFile(lab.plan, lab.host(node), path, `/root/${name}.deb`);
  });
  afterAll(async () => {
    await lab?.close();
    await rm(into, { recursive: true });
  });

  test("the package installs no unit on a standalone host", async () => {
    await install("pve3", "new");
    expect(await lab.sh("pve3", `find ${UNITS} -name 'tailmox*'`)).toBe("");
  });

  test("the earlier release makes the cluster, begins a restore, alerts and fails a guest over", async () => {
    await Promise.all(NODES.map((node) => install(node, "old")));
    for (const node of NODES) expect((await lab.up(node)).exitCode).toBe(0);
    await lab.sh("pve2", `${WEBHOOK_SERVER}; echo http://127.0.0.1:9000/topic >/root/webhook`);
    await succeeds(lab, "pve2", "monitor on --after 20s --webhook-file /root/webhook");
    await lab.sh(
      "pve1",
      `pvesm add zfspool local-zfs --pool ${DATA} --content images --sparse 1 --nodes pve1,pve2 &&
       qm create 100 ${STARTABLE} --onboot 1 --scsi0 ${SMALL_DISK} && ${newJob("100-0", "pve2")} && qm start 100`,
    );
    // The VM has no system that would obey a shutdown.
    await lab.sh(
      "pve2",
      `qm create 101 ${STARTABLE} --startup down=2 --scsi0 ${SMALL_DISK} --scsi1 ${SMALL_DISK}`,
    );
    atSnapshot = await onBothDisks(fillVolume, "pve2");
    await lab.sh("pve2", `qm snapshot 101 one && ${newJob("101-0", "pve1")} && qm start 101`);
    beforeRestore = await onBothDisks(fillVolume, "pve2");
    await interruptRestore("one");
    expect(await onBothDisks(checksumOf, "pve2")).toEqual([
      ...atSnapshot.slice(0, 1),
      ...beforeRestore.slice(1),
    ]);
    unreplicated = await fillVolume(lab, "pve1", DISK);
    await lab.sh("pve1", "sync --file-system /usr/bin");
    await crashHost(lab.plan, lab.host("pve1"));
    await untilWritable(lab, ["pve2", "pve3"], 2);
    await succeeds(lab, "pve2", "takeover pve1 --accept-risk alive");
    await until(lab, "pve2", "grep -q pve1 /root/told");
  });

  test("the node that waits for the failed one gets the new release", async () => {
    await update("pve2");
    await lab.sh("pve2", "systemctl is-active tailmox-takeover && systemctl is-active tailmox-monitor");
    expect(await lab.sh("pve2", "systemctl show -P Nice tailmox-takeover")).toBe("0\n");
    expect(await runningOn(lab, "pve2")).toEqual([100]);
    for (const node of ["pve2", "pve3"]) {
      const { text } = await lab.tailmox(node, "doctor");
      expect(text).not.toMatch(/\bE_[A-Z]|damaged/);
    }
  });

  test("it reports the restore without advising an unlock, and finishes it", async () => {
    const { text } = await lab.tailmox("pve2", "doctor");
    console.log(text);
    expect(text).toContain("tailmox restore 101 one");
    expect(text).not.toMatch(/qm (unlock|start) 101|--unreplicated 101/);
    await succeeds(lab, "pve2", "restore 101 one");
    expect(await onBothDisks(checksumOf, "pve2")).toEqual(atSnapshot);
    expect(await runningOn(lab, "pve2")).toEqual([100, 101]);
  });

  test("the node without ZFS is updated, and its LAN fallback is refreshed", async () => {
    await lab.sh("pve3", `echo '# outdated' >>${UNITS}/tailmox-house.service`);
    await update("pve3");
    await lab.sh(
      "pve3",
      `systemctl is-active tailmox-house && ! grep outdated ${UNITS}/tailmox-house.service`,
    );
  });

  test("the failed node returns with the earlier release, and its data is saved", async () => {
    await bootHost(lab.plan, lab.host("pve1"));
    await untilWritable(lab, NODES, 3);
    const kept = (await untilSaved(lab))
      .filter(({ guest }) => guest === "100")
      .flatMap((record) => record.kept);
    const sums = kept.map(({ node, dataset }) => checksumOf(lab, node, basename(dataset)));
    expect(await Promise.all(sums)).toEqual([unreplicated]);
    expect(await runningOn(lab, "pve1")).toEqual([]);
    expect((await lab.tailmox("pve1", "takeover")).exitCode).toBe(0);
  });

  test("it finishes a restore that the new release has begun, and gives back the job and HA", async () => {
    await lab.sh("pve2", "pvesr run --id 101-0 && ha-manager add vm:101 --state started");
    await until(lab, "pve2", "ha-manager status | grep -q 'vm:101 (pve2, started)'");
    const { result } = JSON.parse(await lab.sh("pve1", "tailmox restore 101 --list --json"));
    const saved = result.points.find(({ kind }: { kind: string }) => kind === "saved").name;
    await interruptRestore(saved);
    expect(await lab.sh("pve1", "ha-manager config")).toContain("state ignored");
    const refused = await lab.tailmox("pve2", "replicate", "101", "pve1", "--yes");
    expect([refused.exitCode === 0, refused.text]).toEqual([false, expect.stringContaining(saved)]);

    await succeeds(lab, "pve1", `restore 101 ${saved}`);
    for (const node of ["pve1", "pve2"]) expect(await onBothDisks(checksumOf, node)).toEqual(beforeRestore);
    expect(await runningOn(lab, "pve2")).toEqual([100, 101]);
    expect(await lab.sh("pve1", "ha-manager config; cat /etc/pve/replication.cfg")).not.toMatch(
      /ignored|disable/,
    );
    await lab.sh("pve2", "ha-manager remove vm:101");
  });

  test("after its update nothing is left to do, and replication and alerts work", async () => {
    await update("pve1");
    await lab.sh("pve2", "pvesr run --id 100-0");
    await lab.tailmox("pve1", "doctor");
    await until(lab, "pve2", "grep -qi 'resolved: pve1' /root/told");
    const told = await lab.sh("pve2", "cat /root/told");
    console.log(told);
    expect(
      told
        .split("\n")
        .filter((message) => /pve1 (is offline|is unreachable|has been unreachable)/.test(message)),
    ).toHaveLength(2);
    // The next run of each timer is brought forward.
    for (const node of NODES) await lab.sh(node, "systemctl start tailmox-config");
    expect(await succeeds(lab, "pve1", "config apply --dry-run")).toContain("All nodes match the settings");
  });

  test("a restart that an interrupted update has left out is made up for", async () => {
    await lab.sh("pve3", "sed -i '' /var/lib/tailmox/protect.sh");
    expect(await lab.holds("pve3", IS_SETTLED)).toBe(false);
    await update("pve3");
  });

  test("going back keeps the protection and the monitor running", async () => {
    await install("pve2", "old");
    await until(lab, "pve2", IS_SETTLED);
    await lab.tailmox("pve2", "doctor");
    await lab.sh("pve2", "systemctl is-active tailmox-protect && systemctl is-active tailmox-monitor");
    await update("pve2");
  });

  test("a refused removal keeps the timer, and a removal takes it away", async () => {
    await lab.sh("pve3", "systemctl stop tailmox-protect; touch /run/tailmox/lost-period; ! dpkg -r tailmox");
    await until(lab, "pve3", `test ! -e /run/tailmox/lost-period && ${IS_SETTLED}`);
    await lab.sh("pve3", "dpkg -r tailmox");
    expect(await lab.sh("pve3", `ls ${UNITS} | grep tailmox`)).toBe("tailmox-house.service\n");
  });

  function onBothDisks(action: typeof checksumOf, node: string): Promise<string[]> {
    return Promise.all([0, 1].map((disk) => action(lab, node, `vm-101-disk-${disk}`)));
  }

  async function interruptRestore(point: string): Promise<void> {
    await lab.sh("pve2", `install /dev/stdin ${ZFS_WRAPPER} <<'END'\n${KILL_BETWEEN_DISKS}\nEND`);
    console.log(await lab.sh("pve2", `! tailmox restore 101 ${point} --yes 2>&1`));
    await lab.sh("pve2", `rm ${ZFS_WRAPPER}; grep 'lock: rollback' /etc/pve/qemu-server/101.conf`);
  }

  async function buildPackages() {
    const old = await buildEarlierPackage(EARLIER, into);
    return { old, new: await buildCurrentPackage(into) };
  }

  async function install(node: string, release: "old" | "new"): Promise<void> {
    expect(await lab.sh(node, `dpkg -i /root/${release}.deb 2>&1`)).not.toContain("run: tailmox");
  }

  /** Installs the package, and nothing else. */
  async function update(node: string): Promise<void> {
    const processes = () =>
      lab.sh(
        node,
        "systemctl show -P MainPID corosync pve-cluster tailscaled; pgrep -f ^/usr/bin/kvm || true",
      );
    const before = await processes();
    await install(node, "new");
    const hasSettled = await waitFor(120_000, 2_000, () => lab.holds(node, IS_SETTLED));
    console.log(await lab.sh(node, "journalctl --no-pager -u tailmox-config -n 40"));
    expect(hasSettled).toBe(true);
    expect(await lab.sh(node, "cat /var/lib/tailmox/protect.sh")).toBe(SCRIPT);
    expect(await processes()).toBe(before);
  }
});
