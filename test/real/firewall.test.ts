import { afterAll, beforeAll, expect, test } from "bun:test";
import { describeLab } from "../lab-only.ts";
import { type Fixture, startFixture } from "../scenarios/fixture.ts";

const HOSTS = ["pve1", "pve2"];
const HOST_FW = "/etc/pve/local/host.fw";

/**
 * The lab has no proxmox-firewall. Without Tailscale's own rules, the real pve-firewall filters the tailnet as well. Each
 * test continues where the previous one ended.
 */
describeLab("a Proxmox firewall that filters the tailnet", () => {
  let lab: Fixture;
  let ping: string;
  const untilPings = () => lab.sh("pve1", `until ${ping}; do sleep 1; done`, 60_000);
  const untilSilent = () => lab.sh("pve1", `while ${ping}; do sleep 1; done`, 60_000);

  beforeAll(async () => {
    lab = await startFixture("real-firewall", {
      sites: HOSTS.map((name) => ({ name: `at-${name}` })),
      hosts: HOSTS.map((name) => ({ name, site: `at-${name}`, release: "pve9", tailscale: true })),
    });
    ping = `ping -c 1 -W 2 ${(await lab.sh("pve2", "tailscale ip -4")).trim()}`;
    await untilPings();
    const enable = `set -e; tailscale set --netfilter-mode=off; mkdir -p /etc/pve/firewall
      printf '[OPTIONS]\\nenable: 1\\n[RULES]\\nIN ACCEPT -p tcp -dport 22,8006 -source ${lab.host("pve1").wan?.address}\\n' >/etc/pve/firewall/cluster.fw`;
    for (const host of HOSTS) await lab.sh(host, enable);
    await untilSilent();
  });
  afterAll(() => lab.close());

  test("up opens it, and undo closes it again", async () => {
    expect((await lab.up("pve2", "--staging")).exitCode).toBe(0);
    await lab.sh("pve1", ping);
    expect((await lab.tailmox("pve2", "undo", "--yes")).exitCode).toBe(0);
    await lab.sh("pve2", `test ! -e ${HOST_FW}`);
    await untilSilent();
  });

  test("up for several hosts shows the rules, and then the plan of the join", async () => {
    const key = (await lab.sh("pve1", "cat /root/.ssh/id_rsa.pub")).trim();
    await lab.sh("pve2", `echo '${key}' >>/root/.ssh/authorized_keys`);
    await lab.sh("pve1", "echo 'StrictHostKeyChecking accept-new' >>/root/.ssh/config");
    const targets = HOSTS.map((name) => `root@${lab.host(name).wan?.address}`);
    const { exitCode, text } = await lab.tailmox("pve1", "up", "--yes", ...targets);
    expect(text).toMatch(/open the Proxmox firewall of pve2 to the tailnet.*join "tailmox" through/);
    expect(exitCode).toBe(0);
    expect((await lab.tailmox("pve2", "check")).exitCode).toBe(0);
  });

  test("Proxmox writes the rules back unchanged", async () => {
    const rules = () => lab.sh("pve2", `grep 'from the tailnet' ${HOST_FW}`);
    const before = await rules();
    expect(before.trim().split("\n")).toHaveLength(5);
    await lab.sh("pve2", "pvesh set /nodes/pve2/firewall/options --log_level_in nolog");
    expect(await rules()).toBe(before);
  });

  test("up on one node opens another that has shut it out", async () => {
    await lab.sh("pve2", `rm ${HOST_FW}`);
    await untilSilent();
    expect((await lab.up("pve1")).exitCode).toBe(0);
    await lab.sh("pve1", ping);
  });

  test("the commands that doctor shows get past the owner's DROP rule", async () => {
    await lab.sh(
      "pve2",
      `printf '[RULES]\\nIN DROP -p icmp\\nIN DROP -p tcp\\nIN ACCEPT -p udp\\n' >${HOST_FW}`,
    );
    await untilSilent();
    const doctor = () => lab.sh("pve2", "tailmox doctor --json --wait 30s || true");
    const [commands = "false"] = /pvesh create [^"]*--iface[^"]*/.exec(await doctor()) ?? [];
    await lab.sh("pve2", `set -e; ${commands}`);
    await untilPings();
    expect(await doctor()).not.toContain("tailnet-filtered");
  });
});
