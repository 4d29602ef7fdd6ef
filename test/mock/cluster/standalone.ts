import { expect, test } from "bun:test";
import { eventually } from "../hosts.ts";
import type { ClusterStory } from "./fixture.ts";

/** What a host says before there is a cluster, and what it refuses. */
export function standaloneHosts({ pve1, pve3 }: ClusterStory): void {
  test("pveversion says what the host is, in both releases, and dpkg knows the packages", async () => {
    expect((await pve1.run(["pveversion"])).stdout).toMatch(
      /^pve-manager\/9\.1\.2\/9d436f37a0ac4172 \(running kernel: \S+\)\n$/,
    );
    expect((await pve3.run(["pveversion"])).stdout).toMatch(
      /^pve-manager\/8\.4\.1\/2a5fa54a8503f96d \(running kernel: \S+\)\n$/,
    );
    const verbose = (await pve1.run(["pveversion", "--verbose"])).stdout.split("\n");
    expect(verbose[0]).toMatch(/^proxmox-ve: 9\.1\.0 \(running kernel: /);
    expect(verbose[1]).toBe("pve-manager: 9.1.2 (running version: 9.1.2/9d436f37a0ac4172)");
    expect(await pve1.run(["pveversion", "--colour"])).toMatchObject({ exitCode: 255 });
    const query = ["dpkg-query", "-W", "-f", `\${Version}`, "pve-cluster"] as const;
    expect((await pve1.run(query)).stdout).toBe("9.1.6");
    expect((await pve3.run(query)).stdout).toBe("8.1.0");
  });

  test("a standalone host has /etc/pve, writable, without corosync.conf", async () => {
    expect((await pve1.sh("ls /etc/pve")).stdout).not.toContain("corosync.conf");
    expect((await pve1.sh("stat -c '%A %N' /etc/pve/local")).stdout).toBe(
      "lrwxr-xr-x '/etc/pve/local' -> 'nodes/pve1'\n",
    );
    expect(JSON.parse((await pve1.sh("cat /etc/pve/.members")).stdout)).toMatchObject({ nodename: "pve1" });
    expect((await pve1.sh("readlink /root/.ssh/authorized_keys")).stdout).toBe(
      "/etc/pve/priv/authorized_keys\n",
    );
    expect((await pve1.run(["systemctl", "is-active", "corosync"])).stdout).toBe("inactive\n");
  });

  test("its HA service writes a file of its own into /etc/pve every few seconds", async () => {
    const read = async () => (await pve1.sh("cat /etc/pve/nodes/pve1/lrm_status")).stdout;
    const first = await eventually("it is there", async () => (await read()) || undefined);
    expect(JSON.parse(first)).toMatchObject({ state: "wait_for_agent_lock", timestamp: expect.any(Number) });
    await eventually("it changes", async () => ![first, ""].includes(await read()) || undefined);
  });

  test("a Proxmox VE 8 has the cp of Debian 12, which copies a path with its parents and says that it failed", async () => {
    const copy = (folder: string) =>
      `mkdir -p /root/copy; cd ${folder}; cp -a --parents /etc/hostname /root/copy`;
    expect(await pve3.sh(copy("/root"))).toMatchObject({
      exitCode: 1,
      stderr: expect.stringMatching(/^cp: .etc.: No such file or directory$/m),
    });
    expect(await pve3.sh("cmp /etc/hostname /root/copy/etc/hostname")).toMatchObject({ exitCode: 0 });
    expect(await pve3.sh(copy("/"))).toMatchObject({ exitCode: 0 });
    expect(await pve1.sh(copy("/root"))).toMatchObject({ exitCode: 0 });
  });

  test("pvecm create of Proxmox VE 8 knows no token coefficient", async () => {
    const older = await pve3.run(["pvecm", "create", "c", "--token-coefficient", "125"]);
    expect(older.stderr).toContain("Unknown option: token-coefficient\n400 unable to parse option\n");
  });

  test("what fails inside pvecm create is a line on stderr, exit 0: a lock that is held, a name that is not known", async () => {
    const [held] = await Promise.all([
      pve3.sh("sleep 0.5; pvecm create other"),
      pve3.run(["flock", "/var/lock/pvecm.lock", "sleep", "12"]),
    ]);
    expect(held).toMatchObject({
      exitCode: 0,
      stdout: "",
      stderr: "can't lock file '/var/lock/pvecm.lock' - got timeout\n",
    });
    const nameless = await pve3.sh(
      "cp /etc/hosts /root/hosts; sed -i /pve3/d /etc/hosts; pvecm create other; cp /root/hosts /etc/hosts",
    );
    expect(nameless.stderr).toBe(
      "hostname lookup 'pve3' failed - failed to get address info for: pve3: Name or service not known\n",
    );
    expect((await pve3.sh("ls /etc/pve/corosync.conf /etc/corosync/authkey")).stdout).toBe("");
  });
}
