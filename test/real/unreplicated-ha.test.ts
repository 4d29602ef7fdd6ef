import { afterAll, beforeAll, expect, test } from "bun:test";
import { cutRole, heal } from "../../lab/fabric/relay-control.ts";
import { bootHost } from "../../lab/machines/boot.ts";
import { isRunning } from "../../lab/machines/machine.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { poll } from "../../src/host/run.ts";
import { describeLab } from "../lab-only.ts";
import { deleteKept, failoversOn, replicatedVm, runningOn, succeeds } from "../scenarios/failovers.ts";
import { type Fixture, startFixture } from "../scenarios/fixture.ts";
import { untilKept, untilReleased } from "../scenarios/holds.ts";
import { until, untilWritable } from "../scenarios/lan-site.ts";
import { DATA } from "../scenarios/replicas.ts";
import { checksumOf, fillVolume } from "../scenarios/volumes.ts";

const NODES = ["pve1", "pve2", "pve3"];
const DISK = "vm-100-disk-0";

/** Proxmox's own HA, watchdog and live migration. Each test continues where the previous one ended. */
describeLab("unreplicated data survives HA", () => {
  let lab: Fixture;

  beforeAll(async () => {
    const hosts = NODES.map((name, index) => ({
      name,
      site: "abc"[index] ?? "",
      tailscale: true,
      zfs: true,
    }));
    lab = await startFixture("proof-unreplicated-ha", {
      hosts: hosts.map((one) => ({ ...one, release: "pve9" })),
    });
    for (const name of NODES) expect((await lab.up(name)).exitCode).toBe(0);
    await lab.sh("pve1", `pvesm add zfspool local-zfs --pool ${DATA} --content images --sparse 1`);
    await replicatedVm(lab, 100, "--onboot 0");
    // A boot sector that only halts: a QEMU that looks for one keeps a core busy.
    for (const name of ["pve1", "pve2"]) {
      const halts = String.raw`{ printf '\364\353\375'; head -c 507 /dev/zero; printf '\125\252'; }`;
      await lab.sh(name, `${halts} | dd of=/dev/zvol/${DATA}/${DISK} conv=fsync`);
    }
  });
  afterAll(() => lab.close());

  async function untilRunning(node: string): Promise<void> {
    const isThere = async () => (await runningOn(lab, node)).includes(100) || undefined;
    if (!(await poll(400_000, 2_000, isThere))) throw new Error(await lab.sh("pve3", "ha-manager status"));
  }

  test("what a live migration leaves on the old node is not taken for unreplicated data", async () => {
    await lab.sh("pve1", "qm start 100 && qm migrate 100 pve2 --online --with-local-disks");
    // The lab's QEMU cannot reach the pools, so this plays a write that the migration has mirrored.
    await fillVolume(lab, "pve1", DISK);
    await lab.sh("pve1", "sync");
    await crashHost(lab.plan, lab.host("pve1"));
    await bootHost(lab.plan, lab.host("pve1"));
    await untilWritable(lab, NODES);

    await untilReleased(lab, ...NODES);
    expect(await lab.sh("pve1", "journalctl -b -u tailmox-compare")).toContain("zfs release tailmox");
    expect(await failoversOn(lab, "pve1")).toEqual([]);
    await lab.sh("pve2", "pvesr run --id 100-0");
  });

  test("the watchdog fences a node, HA recovers its guest, and its last writes are saved without any command", async () => {
    await lab.sh("pve2", "ha-manager add vm:100 --state started");
    await lab.sh(
      "pve2",
      "ha-manager rules add node-affinity both --nodes pve1,pve2 --strict 1 --resources vm:100",
    );
    await until(
      lab,
      "pve2",
      "ha-manager status | grep 'vm:100 (pve2, started)' && ha-manager status | grep 'lrm pve2 (active'",
    );
    const lastWrites = await fillVolume(lab, "pve2", DISK);
    const boot = () => lab.sh("pve2", "stat -c %Y /proc/1");
    const firstBoot = await boot();

    await cutRole(lab.plan, "pve2");
    await untilRunning("pve1");
    const live = await fillVolume(lab, "pve1", DISK);
    await heal(lab.plan);
    if (!(await isRunning(lab.plan, lab.host("pve2")))) await bootHost(lab.plan, lab.host("pve2"));
    await untilWritable(lab, NODES);

    expect(await boot()).not.toBe(firstBoot);
    expect(await untilKept(lab, "pve2", 100)).toEqual([lastWrites]);
    await untilReleased(lab, ...NODES);
    await until(lab, "pve1", "pvesr run --id 100-0");
    for (const name of ["pve1", "pve2"]) expect(await checksumOf(lab, name, DISK)).toBe(live);
    await deleteKept(lab);
  });

  test("takeover starts a guest that HA has frozen, and gives it back to HA", async () => {
    // HA freezes a node's guests when its LRM stops for a reboot or a restart.
    await lab.sh("pve1", "systemctl stop pve-ha-lrm");
    await until(lab, "pve3", "ha-manager status | grep 'vm:100 (pve1, freeze)'");
    await lab.sh("pve1", "systemctl stop pve-ha-crm");
    await crashHost(lab.plan, lab.host("pve1"));
    await untilWritable(lab, ["pve2", "pve3"]);

    expect(await succeeds(lab, "pve2", "failover pve1 --accept-risk alive")).toContain(
      "HA has frozen this guest",
    );

    expect(await runningOn(lab, "pve2")).toEqual([100]);
    await until(lab, "pve3", "ha-manager status | grep 'vm:100 (pve2, started)'");
  });
});
