import { afterAll, beforeAll, expect, test } from "bun:test";
import { changeSubnet } from "../../lab/lan/start.ts";
import { setHostedSettings } from "../../lab/tailnet/hosted.ts";
import { runOk } from "../../scripts/run-ok.ts";
import { NETWORK_FILE } from "../../src/state/records/network.ts";
import { describeLab } from "../lab-only.ts";
import { expectRepaired, findingsOn, untilFindings } from "./findings.ts";
import { type Fixture, startFixture } from "./fixture.ts";
import { eventually, readdress, siteOf, startGuest } from "./guest-lans.ts";

/** The timer's run, without waiting for it. */
const APPLY = "systemctl start tailmox-config.service";

/** Each test changes a host's network as an owner would, and continues where the previous one ended. */
describeLab("the networks change after the setup", () => {
  let lab: Fixture;

  const untilFound = async (host: string, finding: string) =>
    expect(await untilFindings(lab, host, (all) => all.includes(finding), 90_000)).toContain(finding);
  const lans = async () => {
    const text = await lab.sh("pve1", `cat ${NETWORK_FILE}`);
    return [...text.matchAll(/"subnet": ?"([^"]+)"/g)].map(([, subnet]) => subnet).sort();
  };
  /** Whether HTTPS works for a device's present name, as the other node knows it. */
  const opens = (from: string, device: string, port: number, domain: string) =>
    lab.holds(
      from,
      `name=${device}.${domain}; tailscale status --json | grep -qF "$name." &&
       curl --silent --fail --output /dev/null --resolve $name:${port}:$(tailscale ip -4 ${device}) https://$name:${port}/`,
    );
  const expectPagesRepaired = async (domain: string) => {
    for (const host of ["pve1", "pve2"]) await untilFound("pve1", `tailnet-name-changed ${host}`);
    await expectRepaired(lab, "pve1");
    await eventually(() => opens("pve2", "alpha", 443, domain), true);
    // The monitor accepts the new name once its reader has seen it.
    await eventually(() => opens("pve2", "alpha", 8017, domain), true, 180_000);
    await eventually(() => opens("pve1", "beta", 8006, domain), true);
  };

  beforeAll(async () => {
    lab = await startFixture("changed-networks", {
      tailnet: "hosted",
      sites: [
        { name: "home", nat: true, lan: { subnet: "192.168.1.0/24" } },
        { name: "parents", nat: true, lan: { subnet: "192.168.2.0/24" } },
      ],
      hosts: [
        { name: "pve1", site: "home", release: "pve9", tailscale: true },
        { name: "pve2", site: "parents", release: "pve9", tailscale: true },
      ],
      defaultLink: { rttMs: 20 },
    });
    expect((await lab.up("pve1", "--web", "serve")).exitCode).toBe(0);
    expect((await lab.up("pve2", "--web", "cert")).exitCode).toBe(0);
    await startGuest(lab, 100, { address: "192.168.1.60" });
    expect((await lab.tailmox("pve1", "network", "enable", "--yes")).exitCode).toBe(0);
    expect((await lab.tailmox("pve1", "monitor", "on", "--yes")).exitCode).toBe(0);
    for (const host of ["pve1", "pve2"]) await lab.sh(host, APPLY);
  }, 900_000);
  afterAll(() => lab?.close(), 120_000);

  test("an exit node is reported and turned off", async () => {
    await lab.sh("pve2", "tailscale set --exit-node=auto:any");
    await untilFound("pve1", "tailscale-exit-node pve2");
    await expectRepaired(lab, "pve1");
  }, 300_000);

  test("the pages follow a new name in the tailnet", async () => {
    await lab.sh("pve1", "tailscale set --hostname=alpha");
    await lab.sh("pve2", "tailscale set --hostname=beta");
    await expectPagesRepaired("lab.ts.net");
  }, 400_000);

  test("the pages and the certificate's renewal follow a new name of the tailnet", async () => {
    await setHostedSettings(lab.plan, { domain: "renamed.ts.net" });
    await expectPagesRepaired("renamed.ts.net");
    await lab.sh("pve2", "systemctl start tailmox-certificate.service");
    await eventually(() => opens("pve1", "beta", 8006, "renamed.ts.net"), true);
    for (const host of ["pve1", "pve2"])
      expect(await lab.sh(host, "tailmox status || true")).not.toContain("lab.ts.net");
  }, 400_000);

  test("a new subnet is recorded by the timer", async () => {
    await changeSubnet(lab.plan, siteOf(lab, "pve1"), "192.168.178");
    await readdress(lab, "pve1", "192.168.178", 20);
    await untilFound("pve1", "former-lan-name pve1");
    await eventually(() => lab.sh("pve1", APPLY).then(lans), ["192.168.178.0/24", "192.168.2.0/24"]);
    await expectRepaired(lab, "pve1");
  }, 400_000);

  test("a bridge gets its renamed card back", async () => {
    await lab.sh("pve2", "apt-get install -y ifupdown2 && mkdir -p /run/network");
    await lab.sh("pve2", "ip link set eno1 nomaster down; ip link set eno1 name enp3s0");
    await untilFound("pve2", "no-internet pve2");
    expect((await lab.tailmox("pve2", "doctor", "--fix", "--yes")).text).toContain("probably called enp3s0");
    await untilFindings(lab, "pve2", (all) => !all.some((one) => /^(?:no-|member-away)/.test(one)), 120_000);
    expect(await lab.holds("pve2", "test -e /sys/class/net/vmbr0/brif/enp3s0 && pvecm status")).toBe(true);
  }, 400_000);

  test("a host that is carried to the other house needs one command", async () => {
    const [from, to] = [siteOf(lab, "pve2").namespace, siteOf(lab, "pve1").namespace];
    await runOk(["ip", "-n", from, "link", "set", "port0", "down", "name", "port9"]);
    await runOk(["ip", "-n", from, "link", "set", "port9", "netns", to]);
    await runOk(["ip", "-n", to, "link", "set", "port9", "master", "lan0", "up"]);
    await readdress(lab, "pve2", "192.168.178", 21);
    await untilFound("pve2", "dns-unreachable pve2");
    await lab.sh("pve2", "echo nameserver 192.168.178.1 > /etc/resolv.conf");
    await untilFound("pve2", "site-changed pve2");
    await eventually(() => lab.sh("pve2", APPLY).then(lans), ["192.168.178.0/24"]);
    await lab.tailmox("pve1", "doctor", "--fix", "--yes");
    expect((await findingsOn(lab, "pve1")).filter((one) => /site-changed|lan-name/.test(one))).toEqual([]);
  }, 400_000);
});
