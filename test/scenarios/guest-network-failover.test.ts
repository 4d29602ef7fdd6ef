import { afterAll, beforeAll, expect, test } from "bun:test";
import { cutRole, heal } from "../../lab/fabric/relay-control.ts";
import { changeSubnet } from "../../lab/lan/start.ts";
import lans from "../../lab/scenarios/lans.ts";
import { describeLab } from "../lab-only.ts";
import { newJob, runningOn, SMALL_DISK, succeeds, untilSaved } from "./failovers.ts";
import type { Fixture } from "./fixture.ts";
import {
  answerAt,
  applyPolicy,
  configOf,
  eventually,
  expectInternet,
  expectIsolated,
  expectUnseen,
  guestOn,
  laptopRoutes,
  listedOn,
  macOf,
  networkFindings,
  placeOf,
  readdress,
  runAt,
  siteOf,
  startGuest,
  startLanCluster,
  untilReaches,
} from "./guest-lans.ts";
import { cutPower, switchOn, until, untilWritable } from "./lan-site.ts";
import { DATA } from "./replicas.ts";

const NODES = ["pve1", "pve2", "pve3"];
const ADDRESS = "192.168.1.50";
const ROUTER = "192.168.1.1";

/**
 * VM 100 uses DHCP, is at home on pve1, and has a replica on pve2, whose LAN has another subnet. pve3 is a rented server
 * without a bridge. Each test continues where the previous one ended.
 */
describeLab("a guest keeps its address when it fails over", () => {
  let lab: Fixture;
  let config: string;

  beforeAll(async () => {
    const parents = { subnet: "192.168.178.0/24", devices: { nas: "192.168.178.40" } };
    lab = await startLanCluster("guest-network-failover", {
      ...lans,
      sites: [
        ...lans.sites.map((site) => (site.name === "parents" ? { ...site, lan: parents } : site)),
        { name: "rented" },
      ],
      hosts: [
        { name: "pve1", site: "home", release: "pve8", tailscale: true, zfs: true },
        { name: "pve2", site: "parents", release: "pve8", tailscale: true, zfs: true },
        { name: "pve3", site: "rented", release: "pve9", tailscale: true },
        ...lans.hosts.filter(({ name }) => name === "laptop"),
      ],
    });
    await lab.sh("pve1", `pvesm add zfspool local-zfs --pool ${DATA} --content images --nodes pve1,pve2`);
    await startGuest(lab, 100, { options: `--onboot 1 --scsi0 ${SMALL_DISK}` });
    await lab.sh("pve1", newJob("100-0", "pve2"));
    await untilReaches(placeOf(lab, "printer"), ADDRESS, "100@pve1");
    config = await configOf(lab, "pve1", 100);
    await succeeds(lab, "pve1", "network enable");
    await applyPolicy(lab);
    await eventually(() => listedOn(lab, "pve2"), [`100 ${ADDRESS} pve1: home LAN`]);
  });
  afterAll(() => lab.close());

  test("when the home site is cut off, the guest gets its address by DHCP, and the laptop reaches it", async () => {
    await lab.tailmox("pve1", "replicate");
    await cutRole(lab.plan, "pve1");

    await failOver("pve1", "pve2");

    await expectOffsite();
    await eventually(() => listedOn(lab, "pve2"), [`100 ${ADDRESS} pve2: tailnet`]);
    expect(await answerAt(await guestOn(lab, "pve2", 100), "192.168.1.30")).toBeUndefined();
    expect((await answerAt(placeOf(lab, "printer"), ADDRESS))?.name).toBe("100@pve1");
  });

  test("when the home node returns, its old instance stops, and the home LAN reaches the new one", async () => {
    await heal(lab.plan);

    await eventually(() => runningOn(lab, "pve1"), [], 120_000);
    await untilReaches(placeOf(lab, "printer"), ADDRESS, "100@pve2");
    await expectOffsite();
    await untilSaved(lab);
    await eventually(() => networkFindings(lab, "pve1"), []);
  });

  test("the guest stays reachable without Tailscale's SNAT, and with its stateful filtering", async () => {
    // The later tests keep these preferences.
    for (const node of NODES)
      await lab.sh(node, "tailscale set --snat-subnet-routes=false --stateful-filtering");
    const rules = await lab.sh("pve2", "iptables-save");
    expect(rules).toMatch(/ts-forward .*! --ctstate RELATED,ESTABLISHED -j DROP/);
    expect(rules).not.toMatch(/ts-postrouting .*MASQUERADE/);

    await expectOffsite();
    await untilReaches(placeOf(lab, "printer"), ADDRESS, "100@pve2");
  });

  test("after a power cut of the offsite node, the guest starts and is reachable", async () => {
    await lab.sh("pve2", "sync");
    await cutPower(lab, ["pve2"]);

    await switchOn(lab, ["pve2"]);

    await expectOffsite();
    await untilReaches(placeOf(lab, "printer"), ADDRESS, "100@pve2");
  });

  test("failback restores the configuration exactly, and the offsite node may then fail", async () => {
    await untilWritable(lab, NODES);
    await succeeds(lab, "pve1", "migrate 100 pve1 --restart");
    await cutPower(lab, ["pve2"]);

    await expectAtHome();
    await eventually(() => laptopRoutes(lab), []);

    await switchOn(lab, ["pve2"]);
    await untilWritable(lab, NODES);
    await eventually(() => networkFindings(lab, "pve1"), []);
    expect(await laptopRoutes(lab)).toEqual([]);
  });

  test("the route of a node that fails with the guest is taken over at home, until that node boots", async () => {
    await succeeds(lab, "pve1", "migrate 100 pve2 --restart");
    await expectOffsite();
    await lab.sh("pve2", "sync");
    await cutPower(lab, ["pve2"]);

    await failOver("pve2", "pve1");

    await expectAtHome();
    await untilReaches(placeOf(lab, "laptop"), ADDRESS, "100@pve1", 120_000);
    await lab.tailmox("pve1", "doctor");

    await switchOn(lab, ["pve2"]);
    await eventually(() => laptopRoutes(lab), []);
    expect(await runningOn(lab, "pve2")).toEqual([]);
    await expectAtHome();
  });

  test("after home has got a new subnet, a failover confirms the guest's new address", async () => {
    const [prefix, address] = ["192.168.7", "192.168.7.50"];
    await changeSubnet(lab.plan, siteOf(lab, "pve1"), prefix);
    await readdress(lab, "pve1", prefix, 20);
    await lab.sh("pve1", `echo nameserver ${prefix}.1 > /etc/resolv.conf; qm stop 100; qm start 100`);
    // Asking it over the LAN would make it reveal its address.
    const inside = await guestOn(lab, "pve1", 100);
    await eventually(
      async () => (await runAt(inside, ["ip", "-4", "address"])).stdout.includes(address),
      true,
    );
    await untilWritable(lab, NODES);
    const listed = () => lab.sh("pve1", "systemctl start tailmox-config").then(() => listedOn(lab, "pve2"));
    await eventually(listed, [`100 ${address} pve1: home LAN`], 180_000);
    // The policy approves routes only in the old subnet.
    await lab.tailmox("pve1", "doctor");
    expect(await networkFindings(lab, "pve1")).toEqual(["network-new-subnet"]);
    await applyPolicy(lab);
    await succeeds(lab, "pve1", "network enable");
    await eventually(() => networkFindings(lab, "pve1"), []);
    await cutRole(lab.plan, "pve1");

    const text = await failOver("pve1", "pve2");

    expect(text).toContain(address);
    expect(text).not.toContain(ADDRESS);
    await untilReaches(placeOf(lab, "laptop"), address, "100@pve2");
    expect(await laptopRoutes(lab)).toEqual([address]);
    await expectInternet(lab, await guestOn(lab, "pve2", 100), `${prefix}.1`, "pve2");
  });

  async function failOver(failed: string, on: string): Promise<string> {
    await until(lab, on, `grep -q '${failed}.*online.: 0' /etc/pve/.members`);
    await untilWritable(lab, [on], 2);
    // The tailnet reports a node as online for minutes after it has failed.
    return succeeds(lab, on, `failover ${failed} --accept-risk alive`);
  }

  async function expectOffsite(): Promise<void> {
    await untilReaches(placeOf(lab, "laptop"), ADDRESS, "100@pve2");
    const guest = await guestOn(lab, "pve2", 100);
    await expectInternet(lab, guest, ROUTER, "pve2");
    await expectIsolated(lab, guest, { node: "pve2", mac: macOf(100), others: ["pve3"] });
  }

  async function expectAtHome(): Promise<void> {
    // Each failover gives the VM a new generation ID on purpose.
    const withoutId = (text: string) => text.replace(/^vmgenid: .*/m, "vmgenid");
    expect(withoutId(await configOf(lab, "pve1", 100))).toBe(withoutId(config));
    await untilReaches(placeOf(lab, "printer"), ADDRESS, "100@pve1");
    await expectInternet(lab, await guestOn(lab, "pve1", 100), ROUTER, "pve1");
    await expectUnseen(lab, "pve2", macOf(100));
  }
});
