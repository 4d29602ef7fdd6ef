import { afterAll, beforeAll, expect, test } from "bun:test";
import { cutRole, heal } from "../../lab/fabric/relay-control.ts";
import { describeLab } from "../lab-only.ts";
import { succeeds } from "./failovers.ts";
import { STARTABLE } from "./fixture.ts";
import { cutPower, type LanSite, startLanSite, switchOn, until, untilWritable } from "./lan-site.ts";

const HOME = ["pve1", "pve2"];
const ALL = [...HOME, "far"];
const ON_LAN = "corosync-cmapctl nodelist. | grep -q ring1_addr";

/** Two of three members are at home. Each test goes on where the one before ended. */
describeLab("a house that boots without internet", () => {
  let lab: LanSite;
  const dropInternet = () => cutRole(lab.plan, "router-home");

  beforeAll(async () => {
    lab = await startLanSite("proof-no-internet", HOME);
    for (const name of ALL) {
      const create = name === "pve1" ? ["--create"] : [];
      expect((await lab.tailmox(name, "up", "--yes", ...lab.flags, ...create)).exitCode).toBe(0);
    }
    const firewall = "[OPTIONS]\\nenable: 1\\n[IPSET management]\\n192.168.1.0/24\\n100.64.0.0/10\\n";
    await lab.sh("pve1", `mkdir -p /etc/pve/firewall; printf '${firewall}' > /etc/pve/firewall/cluster.fw`);
    await lab.sh("pve2", `qm create 100 ${STARTABLE} --onboot 1`);
    await succeeds(lab, "pve1", "monitor on --after 10s");
    for (const name of ALL) await lab.sh(name, "sync");
  });
  afterAll(() => lab.close());

  test("is one site, which holds most of the votes", async () => {
    const { text } = await lab.tailmox("far", "status");
    expect(text).toMatch(/site1 +pve\d, pve\d +quorum is lost/);
    expect(text).toMatch(/site2 +far +quorum is kept/);
  });

  test("gets its quorum over the LAN, starts its guests, and says so", async () => {
    expect(await lab.holds("far", "test -e /etc/tailmox/house")).toBe(false);
    await cutPower(lab, HOME);
    await dropInternet();
    await switchOn(lab, HOME);
    await untilWritable(lab, HOME);
    await until(lab, "pve2", "qm status 100 | grep -q running");
    expect(await lab.holds("far", "timeout 10 touch /etc/pve/elsewhere")).toBe(false);
    for (const command of ["status", "doctor"]) {
      const { text } = await lab.tailmox("pve1", command);
      expect(text).toContain("so corosync uses the LAN there");
      expect(text).not.toMatch(/differs from that of the other nodes|no quorum|failover/);
      expect(text).toContain("2 of 3 votes");
    }
    await until(lab, "pve1", "grep -rq 'corosync uses the LAN' /var/lib/tailmox-monitor/");
  });

  test("does so again after a power cut meanwhile, with one host that comes later", async () => {
    await cutPower(lab, HOME);
    await switchOn(lab, ["pve1"]);
    await until(lab, "pve1", "systemctl is-active corosync");
    expect(await lab.holds("pve1", "timeout 10 touch /etc/pve/alone")).toBe(false);
    await switchOn(lab, ["pve2"]);
    await untilWritable(lab, HOME);
    await lab.sh("pve1", "echo kept > /etc/pve/written-on-lan");
  });

  test("meets the others when the internet comes, goes, and comes again", async () => {
    await heal(lab.plan);
    await Bun.sleep(15_000);
    await dropInternet();
    await untilWritable(lab, HOME);
    await heal(lab.plan);
    await untilWritable(lab, ALL);
    expect(await lab.sh("far", "cat /etc/pve/written-on-lan")).toBe("kept\n");
    const ring = () => lab.sh("pve1", "corosync-quorumtool -s | grep 'Ring ID'");
    const met = await ring();
    for (const name of HOME) {
      await until(lab, name, `! ${ON_LAN} && cmp /etc/corosync/corosync.conf /etc/pve/corosync.conf`);
    }
    expect(await ring()).toBe(met);
    expect((await lab.tailmox("pve2", "doctor")).text).not.toMatch(/uses the LAN|corosync.conf/);
  });

  test("lets in a host that reboots while the other has kept its tailnet", async () => {
    await dropInternet();
    await cutPower(lab, ["pve2"]);
    await switchOn(lab, ["pve2"]);
    await untilWritable(lab, HOME);
    await heal(lab.plan);
    await untilWritable(lab, ALL);
    for (const name of HOME) await until(lab, name, `! ${ON_LAN}`);
  });

  test("is told when its LAN is another one, which tailmox up then notes", async () => {
    const { address } = lab.host("pve2").lan;
    await lab.sh(
      "pve2",
      `ip address del ${address}/24 dev lan0; ip address add 192.168.1.99/24 dev lan0
       ip route replace default via 192.168.1.1`,
    );
    await untilWritable(lab, ALL);
    await until(
      lab,
      "pve1",
      "tailmox doctor | tr -s ' \\n' ' ' | grep -q 'do not know each other.s LAN addresses'",
    );
    await succeeds(lab, "pve1", "up");
    for (const name of HOME)
      expect(await lab.sh(name, "cat /etc/tailmox/house")).toContain("192.168.1.99 pve2");
  });
});
