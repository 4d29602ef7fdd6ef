import { afterAll, beforeAll, expect, test } from "bun:test";
import { forgetSenders, sendersAt } from "../../lab/lan/start.ts";
import scenario from "../../lab/scenarios/lans.ts";
import { describeLab } from "../lab-only.ts";
import { runningOn } from "../scenarios/failovers.ts";
import type { Fixture } from "../scenarios/fixture.ts";
import {
  answerAt,
  expectInternet,
  guestOn,
  leaseAt,
  macOf,
  openConnection,
  placeOf,
  resolveAt,
  siteOf,
  startGuest,
  startLanCluster,
  untilReaches,
} from "../scenarios/guest-lans.ts";
import { cutPower, switchOn } from "../scenarios/lan-site.ts";

/** Each test continues where the previous one ended. */
describeLab("sites with LANs, without tailmox's guest network", () => {
  let lab: Fixture;

  beforeAll(async () => {
    lab = await startLanCluster("test-lans", scenario);
  });
  afterAll(() => lab.close());

  test("a guest has DHCP, DNS, the internet and a forwarded port from its router", async () => {
    await startGuest(lab, 100, { card: ",firewall=1" });
    const guest = await guestOn(lab, "pve1", 100);

    await untilReaches(placeOf(lab, "printer"), "192.168.1.50", "100@pve1");
    await untilReaches(placeOf(lab, "server"), `${siteOf(lab, "pve1").wan?.address}:8080`, "100@pve1");
    await expectInternet(lab, guest, "192.168.1.1", "pve1");
    expect(await resolveAt(guest, "192.168.1.1", "printer.lan")).toBe("192.168.1.30");
    expect(await leaseAt(guest, "-renew", "192.168.1.50", "-server", "192.168.1.1")).toEqual({
      address: "192.168.1.50",
      bits: 24,
      router: "192.168.1.1",
      dns: "192.168.1.1",
    });
    await untilReaches(placeOf(lab, "nas"), "192.168.1.50", "television");
  });

  test("a tagged guest is on the VLAN, and does not start without its bridge", async () => {
    await startGuest(lab, 101, { card: ",tag=20", address: "192.168.20.51" });
    await untilReaches(placeOf(lab, "camera"), "192.168.20.51", "101@pve1");

    await expect(lab.sh("pve1", "qm migrate 101 pve2 --online")).rejects.toThrow("no physical interface");
    expect(await runningOn(lab, "pve1")).toEqual([100, 101]);

    await lab.sh("pve1", "qm shutdown 101 && qm set 101 --net0 virtio,bridge=vmbr9");
    await expect(lab.sh("pve1", "qm start 101")).rejects.toThrow("bridge 'vmbr9' does not exist");
  });

  test("a live migration keeps connections, and puts the guest's MAC on the other LAN", async () => {
    await startGuest(lab, 102, { address: "192.168.1.52" });
    await untilReaches(placeOf(lab, "printer"), "192.168.1.52", "102@pve1");
    const connection = await openConnection(await guestOn(lab, "pve1", 102), "192.168.1.30");

    expect(await lab.sh("pve1", "qm migrate 102 pve2 --online")).toContain("migration status: completed");
    await untilReaches(placeOf(lab, "nas"), "192.168.1.52", "102@pve2");
    expect(await answerAt(placeOf(lab, "printer"), "192.168.1.52")).toBeUndefined();
    expect(await sendersAt(siteOf(lab, "pve2"))).toContain(macOf(102));

    await lab.sh("pve2", "qm migrate 102 pve1 --online");
    expect(await connection.end()).toBeGreaterThan(6_000);
    await forgetSenders(siteOf(lab, "pve2"));
    expect(await sendersAt(siteOf(lab, "pve2"))).not.toContain(macOf(102));
  });

  test("apt installs dnsmasq", async () => {
    await lab.sh("pve2", "apt-get update && apt-get install -y dnsmasq-base && dnsmasq --version");
  });

  test("a power cut clears bridges, namespaces, sysctls and rules, also those with interval sets", async () => {
    const state = `ip -brief link | cut -d' ' -f1 | sort; ip netns; nft list tables | grep left
      sysctl net.ipv4.ip_forward net.ipv4.conf.all.arp_ignore`;
    const before = await lab.sh("pve2", state);
    await lab.sh(
      "pve2",
      `set -e; ip link add left type bridge; ip netns add left; ip link add left0 type veth peer name out netns left
      sysctl net.ipv4.ip_forward=1 net.ipv4.conf.all.arp_ignore=1
      nft 'add table inet left; add set inet left closed { type ipv4_addr; flags interval; elements = { 10.0.0.0/8 }; }'`,
    );

    await cutPower(lab, ["pve2"]);
    await switchOn(lab, ["pve2"]);

    expect(await lab.sh("pve2", state)).toBe(before);
    await untilReaches(placeOf(lab, "pve2"), "192.168.1.40", "nas");
  });
});
