import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { bootHost } from "../../lab/machines/boot.ts";
import { putFile } from "../../lab/machines/exec.ts";
import { crashHost } from "../../lab/machines/power.ts";
import { projectDir } from "../../lab/paths.ts";
import { FAILOVERS_FILE } from "../../src/state/records/failover-format.ts";
import { describeLab } from "../lab-only.ts";
import { failoversOn, newJob, replicatedVm, runningOn, SMALL_DISK, succeeds } from "./failovers.ts";
import { expectRepaired, findingsOn } from "./findings.ts";
import type { Fixture } from "./fixture.ts";
import { HAS_PIN, makePveWin, recoverAlone, untilKept, untilReleased } from "./holds.ts";
import { until } from "./lan-site.ts";
import { BOTH, DATA, twoSites, untilQuorate } from "./replicas.ts";
import { checksumOf, fillVolume } from "./volumes.ts";

const DISK = "vm-100-disk-0";
const SUBVOL = `${DATA}/subvol-120-disk-0`;

/** The jobs are made with Proxmox's own tools. Each test continues where the previous one ended. */
describeLab("two nodes keep unreplicated data, whoever moves the guest", () => {
  let lab: Fixture;

  beforeAll(async () => {
    lab = await twoSites("proof-unreplicated");
    await replicatedVm(lab, 100);
    await replicatedVm(lab, 101, `--onboot 0 --scsi1 ${SMALL_DISK},replicate=0`);
    await lab.sh(
      "pve1",
      `set -e; zfs create -o refquota=16M ${SUBVOL}; echo old | zfs-exec tee /${SUBVOL}/old
      echo 'rootfs: local-zfs:subvol-120-disk-0,size=16M' >/etc/pve/lxc/120.conf; ${newJob("120-0", "pve2")}`,
    );
    await untilReleased(lab, ...BOTH);
    for (const node of BOTH) await lab.sh(node, "zpool sync; sync");
  });
  afterAll(() => lab.close());

  const crash = (node: string) => crashHost(lab.plan, lab.host(node));
  const boot = (node: string) => bootHost(lab.plan, lab.host(node));

  /** Runs what dpkg runs before it removes the package. */
  async function removePackage(node: string): Promise<string> {
    await putFile(lab.plan, lab.host(node), join(projectDir, "packaging/prerm"), "/root/prerm");
    return lab.sh(node, "sh /root/prerm remove");
  }

  test("after an ordinary reboot the holds are released, and a failed job resumes within two minutes", async () => {
    // Reading a replica changes access times, and must not count as unreplicated data.
    await lab.sh(
      "pve2",
      `zfs mount -a; zfs set relatime=off ${SUBVOL}; zfs-exec cat /${SUBVOL}/old; zpool sync; sync`,
    );
    expect(Number(await lab.sh("pve2", `zfs get -Hpo value written ${SUBVOL}`))).toBeGreaterThan(0);
    const written = await fillVolume(lab, "pve1", DISK);
    // Proxmox would retry this job after five minutes.
    await lab.sh("pve2", "systemctl stop ssh");
    await lab.sh("pve1", "! pvesr run --id 100-0");
    await crash("pve2");

    await boot("pve2");
    const bootedMs = performance.now();
    await until(lab, "pve1", "pvesr status | grep '^100-0 .* 0 *OK'");

    console.log(
      `== replication resumed ${Math.round((performance.now() - bootedMs) / 1000)} s after the boot`,
    );
    expect(performance.now() - bootedMs).toBeLessThan(150_000);
    expect(await checksumOf(lab, "pve2", DISK)).toBe(written);
    await untilReleased(lab, ...BOTH);
    expect(await failoversOn(lab, "pve1")).toEqual([]);
    const started = (unit: string, property: string) =>
      lab.sh("pve2", `systemctl show --value -p ${property} ${unit}`).then(Number);
    expect(await started("ssh", "ExecMainStartTimestampMonotonic")).toBeGreaterThan(
      await started("tailmox-protect", "ExecMainStartTimestampMonotonic"),
    );
    expect(await lab.sh("pve2", "zpool history | tail -n 40")).toContain("zfs hold tailmox");
  });

  let wholeDisk: string;

  test("a guest whose configuration was moved by hand keeps its last writes, also against a replication run", async () => {
    const lastWrites = await fillVolume(lab, "pve1", DISK);
    wholeDisk = await fillVolume(lab, "pve1", "vm-101-disk-1");
    await lab.sh("pve1", `sync; echo new | zfs-exec dd of=/${SUBVOL}/new conv=fsync`);
    // The comparison is held back, so that the run meets nothing but the hold that was taken at boot.
    await lab.sh("pve1", "mv /etc/systemd/system/tailmox-compare.service /root/; sync");
    await crash("pve1");
    await recoverAlone(lab, "pve2");
    await lab.sh(
      "pve2",
      `set -e; cd /etc/pve/nodes; mv pve1/qemu-server/*.conf pve2/qemu-server/; mv pve1/lxc/120.conf pve2/lxc/
      # The owner replaces the disk that was not replicated by an empty one, which gets the same name.
      zfs create -s -V 16M ${DATA}/vm-101-disk-1; sed -i s/,replicate=0// pve2/qemu-server/101.conf`,
    );
    await until(lab, "pve2", "grep -A3 '^local: 100-0' /etc/pve/replication.cfg | grep 'target pve1'");
    await boot("pve1");
    await untilQuorate(lab);

    expect(await lab.sh("pve2", "! pvesr run --id 100-0 2>&1")).toMatch(/busy|failed/);
    expect(await checksumOf(lab, "pve1", DISK)).toBe(lastWrites);

    await lab.sh(
      "pve1",
      "mv /root/tailmox-compare.service /etc/systemd/system/; systemctl daemon-reload; systemctl restart tailmox-protect",
    );
    expect(await untilKept(lab, "pve1", 100)).toEqual([lastWrites]);
    await until(lab, "pve1", "tailmox failover | grep 'saved: .* from guest 120'");
    expect(await lab.sh("pve2", `zfs mount -a; zfs-exec sh -c 'cat /${DATA}/kept-120-*/new'`)).toBe("new\n");
    await untilReleased(lab, ...BOTH);
    expect(await findingsOn(lab, "pve2")).toContain("kept");
    await lab.sh("pve2", "pvesr run --id 100-0");
    expect(await checksumOf(lab, "pve1", DISK)).toBe(await checksumOf(lab, "pve2", DISK));
  });

  test("a whole disk is called one, and --delete alone does not destroy it", async () => {
    expect(await untilKept(lab, "pve1", 101)).toEqual([wholeDisk]);
    expect(await succeeds(lab, "pve2", "failover")).toContain("saved: 1 whole disk from guest 101");

    const refused = await lab.tailmox("pve2", "failover", "--unreplicated", "101", "--delete", "--yes");

    expect(refused).toMatchObject({
      exitCode: 3,
      text: expect.stringContaining("would destroy a whole disk"),
    });
    expect(await untilKept(lab, "pve1", 101)).toEqual([wholeDisk]);
    expect(await succeeds(lab, "pve2", "failover --unreplicated 101")).toContain("zfs rename");
  });

  test("a damaged record stops leave, and its fix lists the saved data again", async () => {
    await lab.sh("pve2", `echo '{"takeo' >${FAILOVERS_FILE}`);
    expect((await lab.tailmox("pve1", "leave", "--yes")).text).toContain("is damaged");
    expect(await findingsOn(lab, "pve2")).toContain("state-file");

    await lab.sh("pve2", `mv ${FAILOVERS_FILE} /root/`);
    for (const node of BOTH) await lab.sh(node, "systemctl restart tailmox-protect");

    await until(lab, "pve2", "[ $(tailmox failover | grep -c ' saved: ') = 3 ]");
    for (const guest of [100, 120]) await succeeds(lab, "pve2", `failover --unreplicated ${guest} --delete`);
    expect(
      await succeeds(lab, "pve2", "failover --unreplicated 101 --delete --accept-risk whole-disk"),
    ).toContain("WHOLE DISK");
    for (const node of BOTH)
      expect(await lab.sh(node, "zfs list -Ho name,userrefs -t all")).not.toMatch(/kept-|\t[1-9]/);
  });

  test("a failover stands when the other node's /etc/pve replaces the record", async () => {
    await lab.sh("pve2", "pvesr run --id 100-0; zpool sync; sync");
    await lab.sh("pve1", "zpool sync; sync");
    await crash("pve2");
    await recoverAlone(lab, "pve1");
    await succeeds(lab, "pve1", "failover pve2 100 --accept-risk node-is-off alive");
    const afterFailover = await fillVolume(lab, "pve1", DISK);
    await crash("pve1");
    await boot("pve2");
    await recoverAlone(lab, "pve2");
    await makePveWin(lab, "pve2");
    const afterRecovery = await fillVolume(lab, "pve2", DISK);
    // Its own quorum does not prove to pve2 that the guest was not failed over.
    await until(lab, "pve2", "tailmox failover | grep 'pve1 is offline'");
    expect(await lab.holds("pve2", HAS_PIN)).toBe(true);
    await expect(removePackage("pve2")).rejects.toThrow("nothing else would release those holds");

    await boot("pve1");

    expect(await untilKept(lab, "pve2", 100)).toEqual([afterRecovery]);
    await untilReleased(lab, ...BOTH);
    expect(await Promise.all(BOTH.map((node) => runningOn(lab, node)))).toEqual([[100], []]);
    await lab.sh("pve1", "pvesr run --id 100-0");
    for (const node of BOTH) expect(await checksumOf(lab, node, DISK)).toBe(afterFailover);
    await succeeds(lab, "pve2", "failover --unreplicated 100 --delete");
  });

  test("removing the package removes the protection, and doctor --fix installs it again", async () => {
    expect(await removePackage("pve1")).toContain("no longer protected");
    expect(await findingsOn(lab, "pve2")).toContain("unprotected pve1");

    await expectRepaired(lab, "pve2");

    await untilReleased(lab, "pve1");
    expect(await findingsOn(lab, "pve2")).not.toContain("unprotected pve1");
  });

  test("undo leaves no hold and no unit behind", async () => {
    await crash("pve1");
    await until(lab, "pve2", HAS_PIN);

    await succeeds(lab, "pve2", "leave --accept-risk no-contact");
    await succeeds(lab, "pve2", "undo");

    expect(await lab.sh("pve2", "zfs list -Ho name,userrefs -t all")).not.toMatch(/tailmox|\t[1-9]/);
    expect(await lab.sh("pve2", "ls -R /etc/systemd/system /var/lib/tailmox")).not.toMatch(/protect|compare/);
  });
});
