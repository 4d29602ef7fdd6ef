import { afterAll, beforeAll, expect, test } from "bun:test";
import { setLink } from "../../lab/fabric/relay-control.ts";
import { PUBLIC_SERVER } from "../../lab/lan/plan.ts";
import scenario from "../../lab/scenarios/lans.ts";
import { poll } from "../../src/host/run.ts";
import { describeLab } from "../lab-only.ts";
import { succeeds } from "./failovers.ts";
import { type Fixture, startFixture } from "./fixture.ts";
import {
  answerAt,
  applyPolicy,
  canConnect,
  configOf,
  eventually,
  expectInternet,
  expectIsolated,
  expectUnseen,
  guestOn,
  laptopRoutes,
  leaseAt,
  listedOn,
  macOf,
  networkFindings,
  openConnection,
  placeOf,
  resolveAt,
  siteOf,
  startGuest,
  startLanCluster,
  untilReaches,
} from "./guest-lans.ts";
import { untilWritable } from "./lan-site.ts";

const NODES = ["pve1", "pve2"];
const ROUTER = "192.168.1.1";
const PRINTER = "192.168.1.30";
const OWNERS_ROUTE = "172.30.0.0/24";

/** It has a firewall and uses DHCP. The television at the other site has the same address. */
const WEB = { id: 100, address: "192.168.1.50", neighbour: "printer" };
/** Its static address is the one that pve2 has on its own LAN. */
const TWIN = { id: 101, address: "192.168.1.12", neighbour: "printer" };
const TAGGED = { id: 102, address: "192.168.20.51", neighbour: "camera" };
const GUESTS = [WEB, TWIN, TAGGED];
type Guest = typeof WEB;

/**
 * The chains that pve-firewall builds for a node with default options, and for VM 100 if it admits only HTTP. The mock's
 * firewall filters nothing by itself.
 */
const PROXMOX_FIREWALL = `*filter
:PVEFW-INPUT -
:PVEFW-FORWARD -
:PVEFW-FWBR-IN -
:PVEFW-FWBR-OUT -
:tap100i0-IN -
-A INPUT -j PVEFW-INPUT
-A FORWARD -j PVEFW-FORWARD
-A PVEFW-INPUT -i lo -j ACCEPT
-A PVEFW-INPUT -m conntrack --ctstate INVALID -j DROP
-A PVEFW-INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A PVEFW-INPUT -s 192.168.1.0/24 -p tcp -m multiport --dports 22,8006 -j RETURN
-A PVEFW-INPUT -j DROP
-A PVEFW-FORWARD -m conntrack --ctstate INVALID -j DROP
-A PVEFW-FORWARD -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A PVEFW-FORWARD -m physdev --physdev-in fwln+ --physdev-is-bridged -j PVEFW-FWBR-IN
-A PVEFW-FORWARD -m physdev --physdev-out fwln+ --physdev-is-bridged -j PVEFW-FWBR-OUT
-A PVEFW-FWBR-IN -m physdev --physdev-out tap100i0 --physdev-is-bridged -j tap100i0-IN
-A tap100i0-IN -p udp --sport 67 --dport 68 -j ACCEPT
-A tap100i0-IN -p tcp --dport 80 -j ACCEPT
-A tap100i0-IN -j DROP
COMMIT`;

/** The parts of a node that the guest network changes, or must leave alone. */
const FOOTPRINT = `ls /sys/class/net; ip netns list; ip -4 rule; ip -4 route | cut -d' ' -f1-3
cat /etc/network/interfaces
nft list tables 2>/dev/null | grep tailmox
iptables-save | grep tailmox
find /run /etc /var/lib/tailmox -name 'tailmox-network*' -o -name 'tailmox-dhcp*' -o -path '*/tailmox/network*'
systemctl list-units --all --plain --no-legend 'tailmox-network*' 'tailmox-dhcp*'
pgrep -a dnsmasq
tailscale debug prefs | grep -Eo '[0-9.]+/[0-9]+' || true`;

/** Both sites use 192.168.1.0/24. Each test continues where the previous one ended. */
describeLab("guests keep their addresses when they migrate", () => {
  let lab: Fixture;
  let configs: string[];
  let footprints: string[];

  beforeAll(async () => {
    lab = await startLanCluster("guest-network", scenario);
    await startGuest(lab, WEB.id, { card: ",firewall=1" });
    await startGuest(lab, TWIN.id, { address: TWIN.address });
    await startGuest(lab, TAGGED.id, { address: TAGGED.address, card: ",tag=20,queues=2" });
    for (const { id, address, neighbour } of GUESTS)
      await untilReaches(placeOf(lab, neighbour), address, `${id}@pve1`);
    await lab.sh("pve2", `tailscale set --advertise-routes ${OWNERS_ROUTE}`);
    configs = await Promise.all(GUESTS.map(({ id }) => configOf(lab, "pve1", id)));
    footprints = await onBoth(FOOTPRINT);
  });
  afterAll(() => lab.close());

  test("enable finds the LANs, and learns the addresses without an agent", async () => {
    await succeeds(lab, "pve1", "network enable --lan pve1:vmbr0.20=192.168.20.1/24");

    await untilListed(GUESTS, "pve1: home LAN");
    expect((await lab.tailmox("pve2", "network")).exitCode).toBe(0);
  });

  test("doctor finds an unapproved route, and its fix makes the guest reachable", async () => {
    await succeeds(lab, "pve1", `migrate ${TWIN.id} pve2 --rate 100mbit`);

    await expectInternetAndIsolation(TWIN, false);
    expect(await answerAt(placeOf(lab, "laptop"), TWIN.address)).toBeUndefined();
    await eventually(async () => (await networkFindings(lab, "pve1")).includes("route-unapproved"), true);
    expect((await lab.tailmox("pve1", "doctor")).text).toContain("tailmox tailnet policy apply");

    await applyPolicy(lab);

    await expectOffsite(TWIN);
    await untilReaches(placeOf(lab, "pve2"), "192.168.1.40", "nas");
  });

  test("a live migration keeps a connection to the home LAN, and the router's services", async () => {
    const ring = await ringIds();
    const connection = await openConnection(await guestOn(lab, "pve1", WEB.id), PRINTER);

    await succeeds(lab, "pve1", `migrate ${WEB.id} pve2 --rate 100mbit`);

    console.log(`The connection paused for ${await connection.end()} ms.`);
    await expectOffsite(WEB);
    const guest = await guestOn(lab, "pve2", WEB.id);
    const lease = { address: WEB.address, bits: 24, router: ROUTER, dns: ROUTER };
    expect(await leaseAt(guest)).toEqual(lease);
    expect(await leaseAt(guest, "-renew", WEB.address, "-server", ROUTER)).toEqual(lease);
    expect(await resolveAt(guest, ROUTER, "printer.lan")).toBe(PRINTER);
    expect(await answerAt(guest, PRINTER)).toEqual({ name: "printer", client: WEB.address });
    await untilReaches(placeOf(lab, "server"), `${siteOf(lab, "pve1").wan?.address}:8080`, "100@pve2");
    await untilReaches(guest, TWIN.address, "101@pve2");
    await untilReaches(placeOf(lab, "nas"), WEB.address, "television");
    await untilReaches(placeOf(lab, "pve2"), WEB.address, "television");
    expect(await ringIds()).toEqual(ring);
  });

  test("a guest on a VLAN keeps its address, and reaches the other VLAN of its home", async () => {
    await succeeds(lab, "pve1", `migrate ${TAGGED.id} pve2 --rate 100mbit`);

    expect(await configOf(lab, "pve2", TAGGED.id)).not.toContain("tag=");
    await expectOffsite(TAGGED);
    const guest = await guestOn(lab, "pve2", TAGGED.id);
    expect(await answerAt(guest, PRINTER)).toEqual({ name: "printer", client: TAGGED.address });
    await untilReaches(guest, WEB.address, "100@pve2");
    await untilListed(GUESTS, "pve2: home LAN, tailnet");
    await lab.tailmox("pve1", "network");
    await eventually(() => networkFindings(lab, "pve1"), []);
  });

  test("they are reachable again after tailscaled has restarted", async () => {
    await onBoth("systemctl restart tailscaled");

    await untilWritable(lab, NODES);
    await Promise.all(GUESTS.map(expectOffsite));
  });

  test("the nodes can download packages, and the guests are reachable again after ifreload", async () => {
    await onBoth("DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends ifupdown2");

    // ifreload needs these directories, which the package does not create.
    await onBoth("mkdir -p /run/network /etc/iproute2/rt_tables.d && ifreload -a");

    await untilWritable(lab, NODES);
    await Promise.all(GUESTS.map(expectOffsite));
  });

  test("with Proxmox's firewall and Docker's policy they stay reachable, and a guest's own rules hold", async () => {
    const laptop = placeOf(lab, "laptop");
    expect(await canConnect(laptop, WEB.address, 7)).toBe(true);

    await lab.sh(
      "pve1",
      "mkdir -p /etc/pve/firewall; printf '[OPTIONS]\\nenable: 1\\n' >/etc/pve/firewall/cluster.fw",
    );
    await onBoth(
      `sysctl net.bridge.bridge-nf-call-iptables=1; iptables-restore --noflush <<< '${PROXMOX_FIREWALL}'`,
    );
    await lab.sh("pve2", "iptables -P FORWARD DROP");
    await eventually(async () => (await lab.sh("pve2", "iptables -S FORWARD")).includes("tailmox"), true);

    await Promise.all(GUESTS.map(expectOffsite));
    expect(await leaseAt(await guestOn(lab, "pve2", WEB.id))).toMatchObject({ address: WEB.address });
    expect(await canConnect(laptop, WEB.address, 7)).toBe(false);
    expect(await canConnect(placeOf(lab, "printer"), WEB.address, 7)).toBe(false);
    expect(await canConnect(laptop, TWIN.address, 7)).toBe(true);
  });

  test("disable refuses while guests are offsite", async () => {
    expect((await lab.tailmox("pve1", "network", "disable", "--yes")).exitCode).toBe(4);
  });

  test("the way home restores each configuration exactly, and withdraws the routes", async () => {
    const connection = await openConnection(await guestOn(lab, "pve2", WEB.id), PRINTER);

    await succeeds(lab, "pve2", "migrate --all pve1 --rate 100mbit");

    console.log(`The connection paused for ${await connection.end()} ms.`);
    expect(await Promise.all(GUESTS.map(({ id }) => configOf(lab, "pve1", id)))).toEqual(configs);
    await eventually(() => laptopRoutes(lab), []);
    for (const { id, address, neighbour } of GUESTS) {
      await untilReaches(placeOf(lab, neighbour), address, `${id}@pve1`);
      await expectUnseen(lab, "pve2", macOf(id));
    }
    await expectInternet(lab, await guestOn(lab, "pve1", WEB.id), ROUTER, "pve1");
    await eventually(() => networkFindings(lab, "pve1"), []);
  });

  test("disable leaves nothing behind, and keeps the owner's route", async () => {
    await succeeds(lab, "pve1", "network disable");

    expect(await onBoth(FOOTPRINT)).toEqual(footprints);
    expect(footprints[1]).toContain(OWNERS_ROUTE);
    // The owner's route on pve2 needs forwarding.
    expect(await onBoth("sysctl -n net.ipv4.ip_forward")).toEqual(["0\n", "1\n"]);
    for (const { id, address, neighbour } of GUESTS)
      await untilReaches(placeOf(lab, neighbour), address, `${id}@pve1`);
  });

  function onBoth(script: string): Promise<string[]> {
    return Promise.all(NODES.map((node) => lab.sh(node, script)));
  }

  function ringIds(): Promise<string[]> {
    return onBoth("corosync-quorumtool -s | grep '^Ring ID'");
  }

  function untilListed(guests: readonly Guest[], where: string): Promise<void> {
    const lines = guests.map(({ id, address }) => `${id} ${address} ${where}`);
    return eventually(() => listedOn(lab, "pve1"), lines);
  }

  async function expectOffsite(guest: Guest): Promise<void> {
    for (const from of ["laptop", guest.neighbour])
      await untilReaches(placeOf(lab, from), guest.address, `${guest.id}@pve2`);
    await expectInternetAndIsolation(guest);
  }

  /** DNS goes to the home router, which the policy has to allow. */
  async function expectInternetAndIsolation({ id, address }: Guest, hasDns = true): Promise<void> {
    const guest = await guestOn(lab, "pve2", id);
    if (hasDns) await expectInternet(lab, guest, address.replace(/\d+$/, "1"), "pve2");
    else await untilReaches(guest, PUBLIC_SERVER.address, "server");
    await expectIsolated(lab, guest, { node: "pve2", mac: macOf(id), others: ["pve1"] });
  }
});

describeLab("a node that joins later", () => {
  let lab: Fixture;

  beforeAll(async () => {
    const third = { name: "pve3", site: "parents", release: "pve9", tailscale: true } as const;
    lab = await startFixture("late-node", {
      sites: scenario.sites,
      hosts: [...scenario.hosts.slice(0, 2), third],
    });
  });
  afterAll(() => lab.close());

  test("it gets traffic shaping and the guest network by itself", async () => {
    expect((await lab.up("pve1", "--create")).exitCode).toBe(0);
    expect((await lab.up("pve2")).exitCode).toBe(0);
    for (const command of [
      "bandwidth measure pve1 --up 8mbit --down 100mbit",
      "bandwidth measure pve2 --up 1gbit --down 1gbit",
      "config set traffic-shaping on",
      "config set guest-network on",
    ])
      await succeeds(lab, "pve1", command);
    await setLink(lab.plan, "pve1", "pve3", { rateMbit: 8, queueBytes: 200_000 }, { oneWay: true });
    const joined = await lab.up("pve3");
    expect(joined.exitCode).toBe(0);
    const hasBoth = "systemctl is-active tailmox-bandwidth.path && ip link show tmx1";
    const isDone = await poll(90_000, 1_000, async () => (await lab.holds("pve3", hasBoth)) || undefined);
    expect(isDone).toBe(true);
    expect(await lab.sh("pve3", "tc class show dev tailscale0")).toContain("7a11:1 root rate 92Gbit");
    await succeeds(lab, "pve1", "config apply");
    expect(await lab.sh("pve1", "cat /var/lib/tailmox/bandwidth.sh")).toMatch(/^pve3 \d{4}'$/m);
  });
});
