import { afterAll, beforeAll, expect, test } from "bun:test";
import { describeLab } from "../lab-only.ts";
import { containerRoot, newJob, obeyShutdown, runningOn, succeeds } from "./failovers.ts";
import { type Fixture, STARTABLE, startFixture } from "./fixture.ts";
import { cutPower, switchOn, until, untilWritable } from "./lan-site.ts";
import { INDEX, offerPackage, useOwnRepository } from "./packages.ts";
import { DATA } from "./replicas.ts";

const ALL = ["pve1", "pve2", "pve3"];

/**
 * apt and dpkg are real, and the repository is a folder on each host. Its packages do what the real ones do to a
 * cluster: restart its daemons, or bring a kernel. Each test goes on where the one before ended.
 */
describeLab("tailmox upgrade", () => {
  let lab: Fixture;
  /** On pve2. Only the real programs start any. */
  let containers: string[];
  const copyOf102 = () => lab.sh("pve2", `zfs list -H -o name -t snapshot ${DATA}/vm-102-disk-0`);
  const boots = () => Promise.all(ALL.map((name) => lab.sh(name, "cat /proc/sys/kernel/random/boot_id")));
  /** Longer than the fixture waits for a command. */
  const upgrade = async (host: string, words = "") => {
    const text = await lab.sh(host, `tailmox upgrade --yes ${words} 2>&1; echo "exit $?"`, 1_200_000);
    console.log(text);
    return text.replace(/\s+/g, " ");
  };

  beforeAll(async () => {
    lab = await startFixture("proof-upgrade", {
      hosts: [
        { name: "pve1", site: "a", release: "pve9", tailscale: true, zfs: true },
        { name: "pve2", site: "b", release: "pve9", tailscale: true, zfs: true },
        { name: "pve3", site: "c", release: "pve8", tailscale: true },
      ],
    });
    for (const name of ALL) {
      expect((await lab.up(name)).exitCode).toBe(0);
      await useOwnRepository(lab, name);
      await offerPackage(lab, name, "daemons", "1");
      await lab.sh(name, "apt-get -qq update && apt-get -qq install daemons");
    }
    await lab.sh("pve1", `pvesm add zfspool local-zfs --pool ${DATA} --content images --nodes pve1,pve2`);
    const vm = `${STARTABLE} --startup down=2`;
    await lab.sh("pve1", `qm create 101 ${vm} && qm start 101`);
    await lab.sh("pve1", `qm create 102 ${vm} --scsi0 local-zfs:0.015625 && ${newJob("102-0", "pve2")}`);
    await lab.sh(
      "pve2",
      `set -e; qm create 200 ${vm} --onboot 1; qm create 201 ${vm}; qm create 202 ${vm}; qm create 204 ${vm}
       qm create 203 ${vm} --scsi0 local-zfs:0.015625
       for id in 200 201 203 204; do qm start $id; done
       ${newJob("203-0", "pve1")}`,
    );
    containers = (await lab.holds("pve2", "command -v lxc-start")) ? ["205", "206"] : [];
    for (const id of containers) {
      await lab.sh(
        "pve2",
        `${containerRoot(`/srv/${id}`)}
         printf '%s\\n' 'arch: amd64' 'memory: 32' 'ostype: unmanaged' 'rootfs: /srv/${id}' >/etc/pve/lxc/${id}.conf
         sleep 2; pct start ${id}`,
      );
    }
  });
  afterAll(() => lab.close());

  test("has nothing to do without updates, and refuses another major version", async () => {
    expect(await upgrade("pve1")).toMatch(/Nothing to do.* exit 0/);
    await offerPackage(lab, "pve3", "base-files", "13.8");
    expect(await upgrade("pve1")).toMatch(/pve3 point to a new major version.*Nothing was changed.* exit 4/);
    await lab.sh("pve3", `rm /srv/apt/base-files_*; ${INDEX}`);
  });

  test("refuses while a member is missing", async () => {
    await lab.sh("pve3", "systemctl stop corosync");
    expect(await upgrade("pve1")).toMatch(/not healthy enough to upgrade: .*pve3.* exit 4/);
    await lab.sh("pve3", "systemctl start corosync");
    await untilWritable(lab, ALL);
  });

  test("stops at a package that fails, goes on there, and reboots nobody for daemons", async () => {
    const restart = "systemctl restart tailscaled corosync pve-cluster";
    for (const name of ALL)
      await offerPackage(lab, name, "daemons", "2", `test ! -e /root/broken && ${restart}`);
    await lab.sh("pve2", "touch /root/broken; echo mine > /etc/daemons.conf");
    await lab.sh(
      "pve3",
      "rm /usr/bin/tailmox; printf '#!/bin/sh\\necho tailmox 0.0.1\\n' > /usr/bin/tailmox; chmod +x /usr/bin/tailmox",
    );
    const was = await boots();
    const planned = await lab.tailmox("pve1", "upgrade", "--dry-run");
    expect(planned.text).toMatch(/pve2: 1 package.*pve3: 1 package; tailmox 0.0.1 to .*pve1: 1 package/);
    expect(await upgrade("pve1")).toMatch(/apt failed on pve2.*daemons.* exit 5/);
    expect(await lab.sh("pve3", "dpkg-query -W daemons")).toBe("daemons\t1\n");
    await lab.sh("pve2", "rm /root/broken");
    expect(await upgrade("pve1")).toMatch(/resume the unfinished upgrade.*All nodes are up to date.* exit 0/);
    for (const name of ALL) expect(await lab.sh(name, "dpkg-query -W daemons")).toBe("daemons\t2\n");
    expect(await lab.sh("pve3", "tailmox --version")).toBe(await lab.sh("pve1", "tailmox --version"));
    expect(await boots()).toEqual(was);
    const settings = await Promise.all(ALL.map((name) => lab.sh(name, "cat /etc/daemons.conf")));
    expect(settings).toEqual(["2\n", "mine\n", "2\n"]);
  });

  test("does not reboot a host while a task is at work on one of its guests", async () => {
    for (const name of ALL) {
      await offerPackage(lab, name, "proxmox-kernel-9.9", "1", "mkdir -p /boot; touch /boot/vmlinuz-9.9");
      await offerPackage(lab, name, "daemons", "3", "", "proxmox-kernel-9.9");
    }
    await obeyShutdown(lab, "pve2", 203);
    await lab.sh("pve2", "qm set 201 --lock backup");
    const was = await boots();
    expect(await upgrade("pve1", "--move 203")).toMatch(/pve2 was updated but not rebooted.*201.* exit 5/);
    expect(await boots()).toEqual(was);
    await lab.sh("pve2", "qm unlock 201");
  });

  test("ends where a host does not come back, and touches no other", async () => {
    const running = upgrade("pve1", "--wait 60s");
    await lab.sh("pve1", "until grep -qs bootId /etc/pve/tailmox-upgrade.json; do sleep 0.2; done", 240_000);
    await lab.sh("pve2", "until systemctl is-system-running | grep -q stopping; do sleep 0.1; done");
    await cutPower(lab, ["pve2"]);
    expect(await running).toMatch(/pve2 is not back after 60 s.*tailmox failover pve2.* exit 5/);
    expect(await runningOn(lab, "pve1")).toEqual([101, 203]);
    expect(await lab.sh("pve3", "dpkg-query -W daemons")).toBe("daemons\t2\n");
    expect((await lab.tailmox("pve3", "status")).text).toContain("the upgrade of pve2 is not finished");
  });

  test("goes on when it is back, reboots its own node last, and has all guests as they were", async () => {
    await switchOn(lab, ["pve2"]);
    await untilWritable(lab, ALL);
    // It ran before the reboot, and its owner has ended it since.
    await lab.sh("pve2", "qm start 204 && qm stop 204");
    for (const id of containers.slice(1)) await lab.sh("pve2", `pct start ${id} && pct stop ${id}`);
    const [was, copied] = await Promise.all([boots(), copyOf102()]);
    await obeyShutdown(lab, "pve1", 203);
    expect(await upgrade("pve1")).toMatch(
      /pve2: updated, rebooted.*pve3: updated, rebooted.*pve1 is rebooting now.* exit 0/,
    );
    await until(lab, "pve2", "corosync-quorumtool -s | grep -q '^Total votes: *2$'");
    expect(await upgrade("pve3")).toMatch(/pve1: updated, rebooted.*All nodes are up to date.* exit 0/);
    expect((await boots()).map((id, index) => id !== was[index])).toEqual([true, false, true]);
    expect([await runningOn(lab, "pve1"), await runningOn(lab, "pve2")]).toEqual([[101], [200, 201, 203]]);
    const states = await Promise.all(containers.map((id) => lab.sh("pve2", `pct status ${id}`)));
    expect(states).toEqual(["status: running\n", "status: stopped\n"].slice(0, containers.length));
    expect(await copyOf102()).not.toBe(copied);
    expect(await succeeds(lab, "pve2", "upgrade")).toContain("Nothing to do");
  });

  test("leaves out a member that is off on purpose, and names what that does to the quorum", async () => {
    for (const name of ALL) await offerPackage(lab, name, "daemons", "4");
    await cutPower(lab, ["pve3"]);
    await untilWritable(lab, ["pve1", "pve2"]);
    await succeeds(lab, "pve1", "away pve3");
    expect(await upgrade("pve1")).toMatch(/the other nodes lose quorum while pve2 restarts.* exit 3/);
    expect(await upgrade("pve1", "--accept-risk no-quorum")).toMatch(/up to date, except for pve3.* exit 0/);
    for (const name of ["pve1", "pve2"])
      expect(await lab.sh(name, "dpkg-query -W daemons")).toBe("daemons\t4\n");
  });
});
