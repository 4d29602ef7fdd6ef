import { afterAll, beforeAll, expect, test } from "bun:test";
import { bootHost } from "../../lab/machines/boot.ts";
import { crashHost, shutdownHost } from "../../lab/machines/power.ts";
import { describeLab } from "../lab-only.ts";
import { type DefaultHosts, prepareDefaultHosts } from "./default-hosts.ts";
import { setUpWithEnter } from "./setup-with-enter.ts";

/** Each test continues where the one before ended. */
describeLab("two hosts named pve, each with a guest 100 and a user's Tailscale login", () => {
  let hosts: DefaultHosts;

  const until = (host: string, condition: string) =>
    hosts.lab.sh(host, `until ${condition}; do sleep 5; done`, 900_000);

  beforeAll(async () => {
    hosts = await prepareDefaultHosts("default-hosts");
  });
  afterAll(() => hosts?.lab.close());

  test("install.sh and setup alone reach a passed test failover and a delivered message", async () => {
    const { lab } = hosts;

    const { second, asked } = await setUpWithEnter(hosts);

    expect(second).toContain("Can be protected by a replica");
    expect(second).toContain('The setup of "tailmox" (pve, pve2) is complete');
    expect(second).toMatch(/test-failover +done +2 guests started/);
    expect(await lab.sh("hooks", "cat /root/told")).toContain("Test of the tailmox monitor on pve2");
    expect(await lab.sh("first", "pct status 100")).toContain("running");
    expect(await lab.sh("second", "qm status 101")).toContain("running");
    expect(asked.length).toBeLessThanOrEqual(12);
  });

  test("the owner hears that the second host is off", async () => {
    const { lab } = hosts;
    await lab.sh("hooks", ": >/root/told");
    await crashHost(lab.plan, lab.host("second"));
    await until("hooks", "grep pve2 /root/told | grep -qE 'offline|unreachable'");
  });

  test("the first host reboots alone, starts its guest, changes it and runs a scheduled backup", async () => {
    const { lab } = hosts;
    await shutdownHost(lab.plan, lab.host("first"), 600_000);
    await bootHost(lab.plan, lab.host("first"));
    await until("first", "pct status 100 | grep -q running");

    // A restore point may hold the guest's lock for a moment.
    await until("first", "pct set 100 --description changed");
    await lab.sh("first", "pvesh create /cluster/backup --vmid 100 --storage local --schedule '*:*'");

    await until("first", "grep -qs 'Finished Backup of VM 100' /var/lib/vz/dump/vzdump-lxc-100-*.log");
    expect(await lab.sh("first", "cat /etc/pve/nodes/pve/lxc/100.conf")).toContain("#changed");
  });
});
