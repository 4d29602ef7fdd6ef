import { afterAll, beforeAll, expect, test } from "bun:test";
import { describeLab } from "../lab-only.ts";
import { everyFile } from "./every-file.ts";
import { succeeds } from "./failovers.ts";
import { STARTABLE } from "./fixture.ts";
import {
  clusterOnLan,
  cutPower,
  type LanSite,
  startLanSite,
  switchOn,
  until,
  untilWritable,
} from "./lan-site.ts";

const HOME = ["pve1", "pve2", "pve3"];

/** Each test goes on where the one before ended. */
describeLab("a cluster that was made on a LAN", () => {
  let lab: LanSite;
  let before: string[];
  const up = (host: string, ...more: string[]) => lab.tailmox(host, "up", ...lab.flags, ...more);
  const linksAndNames = () =>
    Promise.all(HOME.map((name) => lab.sh(name, "cat /etc/corosync/corosync.conf /etc/hosts")));

  beforeAll(async () => {
    lab = await startLanSite("proof-lan-cluster", HOME);
    await clusterOnLan(lab);
    await lab.sh("pve2", `qm create 100 ${STARTABLE} --onboot 1 && qm start 100 && sync`);
    before = await linksAndNames();
  });
  afterAll(() => lab.close());

  test("is shown the move by a dry run, which changes nothing", async () => {
    const files = () => everyFile(lab, "pve2", { besides: [] });
    const [was, { exitCode, text }] = [await files(), await up("pve1", "--dry-run")];
    expect(text).toMatch(/on a LAN: pve1 \(192.168.1.11\).*move "office" onto the tailnet.*four edits/);
    expect(exitCode).toBe(0);
    expect(await files()).toEqual(was);
  });

  test("stays as it is where the tailnet drops corosync's packets", async () => {
    // Before Tailscale's own rules, and only the port of the third edit: two have to be taken back.
    const rule = "PREROUTING -t raw -i tailscale0 -p udp --dport 5405 -j DROP";
    await lab.sh("pve3", `iptables -I ${rule}; mv /usr/bin/tailmox /root/`);
    const { exitCode, text } = await up("pve1", "--yes");
    await lab.sh("pve3", `iptables -D ${rule}; tailmox --version`);
    expect(text).toMatch(/adding link 0 failed: .*UDP 5405\) is down.*corosync is running as before/);
    expect(exitCode).toBe(5);
    expect(await linksAndNames()).toEqual(before);
    expect((await up("pve2", "--yes", "--staging")).text).toContain('and in the cluster "office"');
  });

  test("comes through a power cut of the whole house at each edit, and among the names", async () => {
    const conf = "/etc/corosync/corosync.conf";
    const moments = [
      `grep -q ring1_addr ${conf}`,
      `! grep -q ring0_addr ${conf}`,
      `grep -q 'ring0_addr: 100' ${conf}`,
      `! grep -q ring1_addr ${conf}`,
      "grep -q 'BEGIN tailmox' /etc/hosts",
    ];
    for (const [index, moment] of moments.entries()) {
      // From one member and then from another; only its own disk is sure to have the edit.
      const mover = HOME[index % 2] ?? "";
      const running = up(mover, "--yes").catch(() => undefined);
      await lab.sh(mover, `until ${moment}; do sleep 0.05; done; sync`);
      await cutPower(lab, HOME);
      await running;
      await switchOn(lab, HOME);
      await untilWritable(lab, HOME);
      await until(lab, mover, `[ "$(grep -c '"ip"' /etc/pve/.members)" = 3 ]`);
      // Proxmox would free its lock after two minutes, which the first cut waits for.
      if (index > 0) await lab.sh(mover, "rmdir /etc/pve/priv/lock/file-corosync_conf || true");
    }
    expect((await up("far", "--yes")).text).toContain(
      '"office" is only partly moved between its LAN and the tailnet',
    );
    const { exitCode, text } = await up("pve3", "--yes");
    expect(text).toMatch(/an earlier move was interrupted.*"office" runs over the tailnet/);
    expect(exitCode).toBe(0);
    expect(await lab.sh("pve1", "cat /etc/pve/.members /etc/pve/corosync.conf")).not.toContain("192.168.");
    expect(await succeeds(lab, "pve2", "up")).toContain("Nothing to do");
  });

  test("takes a host from elsewhere, which has to leave before the way back", async () => {
    expect((await up("far", "--yes")).exitCode).toBe(0);
    expect(await lab.sh("far", "pvesh get /nodes/pve2/qemu --output-format json")).toContain('"running"');
    const { exitCode, text } = await lab.tailmox("pve1", "up", "--to-lan", "--yes");
    expect(text).toContain("far has no known address on the LAN");
    expect(exitCode).toBe(4);
    await succeeds(lab, "far", "leave");
  });

  test("goes back and forth with HA and the firewall on, also from the middle, without a break", async () => {
    const firewall = "[OPTIONS]\\nenable: 1\\n[IPSET management]\\n192.168.1.0/24\\n100.64.0.0/10\\n";
    await lab.sh("pve1", `mkdir -p /etc/pve/firewall; printf '${firewall}' > /etc/pve/firewall/cluster.fw`);
    await lab.sh("pve1", "if [ -e /usr/sbin/pve-ha-crm ]; then ha-manager add vm:100; fi");
    const look =
      "cat /proc/sys/kernel/random/boot_id /run/qemu-server/100.pid; corosync-quorumtool -s | grep 'Ring ID'";
    const was = await lab.sh("pve2", look);
    expect(await succeeds(lab, "pve2", "up --to-lan")).toContain("runs on its LAN again");
    expect(await lab.sh("pve1", "cat /etc/pve/.members /etc/pve/corosync.conf /etc/hosts")).not.toContain(
      "100.64.",
    );
    expect(await succeeds(lab, "pve3", "up --to-lan")).toContain("Nothing to do");
    // Tailscale stays logged in, so only the timer, the protection and the record of that login are left.
    // If the timer has run, there is also a record of the web interface's mode.
    expect(await succeeds(lab, "pve3", "undo")).toMatch(/; [34] changes to revert.*login\.json/);
    expect(await succeeds(lab, "pve3", "undo")).toContain("pve3 has no changes to revert");
    const running = up("pve1", "--yes");
    await lab.sh(
      "pve1",
      "until grep -q ring1_addr /etc/corosync/corosync.conf; do sleep 0.05; done; pkill -KILL -x tailmox",
    );
    await running;
    expect(await succeeds(lab, "pve2", "up --to-lan")).toContain("runs on its LAN again");
    expect(await lab.sh("pve1", "cat /etc/pve/corosync.conf")).not.toContain("100.64.");
    expect((await up("pve1", "--yes")).text).toContain('"office" runs over the tailnet');
    // No reboot, no restart of the guest, and corosync's members have never changed.
    expect(await lab.sh("pve2", look)).toBe(was);
  });
});
