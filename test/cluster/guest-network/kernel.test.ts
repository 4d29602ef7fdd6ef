/** The layouts of the guest network, applied to real kernels and checked with real packets. It needs root, but no lab. */

import { afterAll, beforeAll, expect, test } from "bun:test";
import { applyLayout, isIntact, removeLayout } from "../../../src/guests/network/kernel/apply.ts";
import { forgetConnections } from "../../../src/guests/network/kernel/connections.ts";
import type { Argv } from "../../../src/host/host.ts";
import { waitFor } from "../../../src/host/run.ts";
import { describeLab } from "../../lab-only.ts";
import type { Daemon, Machine, Node } from "./machine.ts";
import {
  ANSWERS,
  buildWorld,
  GUESTS,
  LAPTOP,
  layoutOf,
  MAIN,
  PVE1,
  PVE2,
  PVE3,
  plug,
  SERVER,
  startDns,
  type World,
} from "./world.ts";

const { web, mail, rented, camera } = GUESTS;
const PRINTER = "192.168.1.20";

describeLab("the guest network in the kernel", () => {
  const machines: Machine[] = [];
  let w: World;
  let nodes: (readonly [Node, string])[];
  let original: string[];
  let wires: Daemon[];

  const apply = (node: Node, self: string, options?: Parameters<typeof layoutOf>[1]) =>
    applyLayout(node.host, layoutOf(self, options));
  const applyAll = async (options?: Parameters<typeof layoutOf>[1]) => {
    for (const [node, self] of nodes) expect((await apply(node, self, options)).error).toBeUndefined();
  };
  const get = (from: Machine, address: string) => from.peer("get", address, "20000");
  const forwards = async (node: Node) =>
    (await node.must("sysctl", "-n", "net.ipv4.ip_forward")).trim() === "1";

  /** The machines that a datagram reaches. Unlike a connection, it needs no way back. */
  let sent = 0;
  async function reached(from: Machine, source: string, ...addresses: string[]) {
    const text = `datagram ${++sent}`;
    await from.peer("send", text, source, ...addresses);
    await Bun.sleep(400);
    return w.receivers(text).filter((name) => name !== from.name);
  }

  async function snapshot(node: Node): Promise<string> {
    const links = (await node.must("ip", "-brief", "link")).match(/^[^\s@]+/gm) ?? [];
    const commands = [
      ["ip", "rule"],
      ["ip", "-4", "route", "show", "table", "all"],
      ["ip", "netns"],
      ["nft", "list", "ruleset"],
    ] as const;
    const outputs = await Promise.all(commands.map((argv: Argv) => node.must(...argv)));
    const units = [...node.units].filter(([, unit]) => unit.isRunning()).map(([name]) => name);
    return [
      ...links.filter((name) => !/^(tap|fw)/.test(name)).sort(),
      ...outputs,
      ...units,
      await forwards(node),
    ].join("\n");
  }

  beforeAll(async () => {
    w = await buildWorld(machines);
    nodes = [
      [w.pve1, PVE1],
      [w.pve2, PVE2],
      [w.pve3, PVE3],
    ];
    original = await Promise.all(nodes.map(([node]) => snapshot(node)));
    wires = await Promise.all([w.other.sniff("to-pve2"), w.internet.sniff("to-pve3")]);
  }, 120_000);
  afterAll(() => Promise.all(machines.map((machine) => machine.stop())));

  test("without offsite guests, a node has only empty bridges", async () => {
    expect(await isIntact(w.pve2.host, layoutOf(PVE2, { guests: [] }))).toBe(false);
    await applyAll({ guests: [] });
    expect(await snapshot(w.pve1)).toBe(original[0] ?? "");
    expect((await snapshot(w.pve2)).replace("tmx1\ntmx2\n", "")).toBe(original[1] ?? "");
    expect(await isIntact(w.pve2.host, layoutOf(PVE2, { guests: [] }))).toBe(true);
  });

  test("a guest that is not in the layout reaches nothing", async () => {
    await plug(w.web, web, w.pve2, "tmx1");
    await plug(w.mail, mail, w.pve2, "tmx1", true);
    await plug(w.camera, camera, w.pve2, "tmx2");
    await plug(w.rented, rented, w.pve3, "tmx1");
    expect(await reached(w.camera, camera.address, "255.255.255.255")).toEqual([]);
    expect(await isIntact(w.pve2.host, layoutOf(PVE2, { guests: [] }))).toBe(false);
    await applyAll({ guests: [] });
    expect(await reached(w.mail, mail.address, "255.255.255.255")).toEqual(["web"]);
    await w.web.ip("neigh flush all");
  });

  test("the tailnet, the home LAN and the guests reach each other", async () => {
    await applyAll();
    for (const [node, self] of nodes) expect(await isIntact(node.host, layoutOf(self))).toBe(true);
    for (const [name, { address, lan }] of Object.entries(GUESTS))
      expect(await get(w.laptop, address)).toBe(`${name} ${lan.gateway}`);
    expect(await get(w.printer, web.address)).toBe(`web ${PRINTER}`);
    expect(await get(w.pve1, mail.address)).toBe("mail 192.168.1.10");
    expect(await get(w.mail, PRINTER)).toBe(`printer ${mail.address}`);
    expect(await get(w.recorder, camera.address)).toBe("camera 10.20.0.20");
    expect(await get(w.mail, web.address)).toBe(`web ${mail.address}`);
    expect(await get(w.web, rented.address)).toBe(`rented ${web.address}`);
    expect(await get(w.web, MAIN.gateway)).toBe(`home ${web.address}`);
    expect(await get(w.internet, "198.51.100.10")).toBe(`web ${SERVER}`);
    expect(await w.printer.must("ip", "neigh", "show", web.address)).toContain(web.mac);
  });

  test("guests use the internet connection of their present site, which is undisturbed", async () => {
    for (const guest of [w.web, w.mail, w.camera])
      expect(await get(guest, SERVER)).toBe("internet 198.51.100.20");
    expect(await get(w.rented, SERVER)).toBe("internet 203.0.113.10");
    expect(await get(w.other, web.address)).toStartWith("pve2 ");
    expect(await get(w.pve2, mail.address)).toStartWith("stranger ");
  });

  test("DHCP offers each guest its address, and nobody else any", async () => {
    expect(await w.web.peer("lease", web.mac)).toBe(
      `${web.address} 255.255.255.0 192.168.1.1 192.168.1.1 192.0.2.53`,
    );
    expect(await w.camera.peer("lease", camera.mac)).toStartWith(`${camera.address} 255.255.0.0 10.20.0.1`);
    expect(await w.web.peer("lease", "bc:24:11:99:99:99")).toBe("");
  });

  test("DHCP learns of a guest that arrived while systemd did not answer", async () => {
    await apply(w.pve2, PVE2, { guests: [mail, camera] });
    w.pve2.control.hanging = "systemctl";
    expect((await apply(w.pve2, PVE2)).error).toBeDefined();
    w.pve2.control.hanging = "";
    await apply(w.pve2, PVE2);
    const isOffered = async () => (await w.web.peer("lease", web.mac)).startsWith(web.address);
    expect(await waitFor(5_000, 100, isOffered)).toBe(true);
  });

  async function expectIsolation() {
    const closed = ["192.168.1.99", PVE1, PVE2, PVE3, LAPTOP, "240.0.0.1", "240.2.1.50", "240.1.1.50"];
    expect(await reached(w.web, web.address, ...closed, camera.address, "10.20.0.20")).toEqual([]);
    expect(
      await reached(w.camera, camera.address, ...closed, web.address, mail.address, "192.168.1.1"),
    ).toEqual([]);
    expect(
      await reached(w.rented, rented.address, ...closed, "203.0.113.1", "203.0.113.10", "203.0.113.20"),
    ).toEqual([]);
    expect(await reached(w.web, web.address, "255.255.255.255", "192.168.1.255", "224.0.0.1")).toEqual([
      "mail",
    ]);
  }

  test("a guest reaches neither the site, nor a node, nor the guests of another LAN", async () => {
    await expectIsolation();
    expect(await reached(w.mail, mail.address, "255.255.255.255")).toEqual(["web"]);
    // These are the MAC addresses of the isolated bridge and of the firewall's bridge.
    for (const mac of ["02:74:6d:78:00:01", "02:cc:00:00:00:01"]) {
      await w.mail.ip(
        `neigh replace 192.168.1.200 lladdr ${mac} dev eth0`,
        "route replace 100.64.0.0/10 via 192.168.1.200",
      );
      expect(await reached(w.mail, mail.address, PVE2, LAPTOP)).toEqual([]);
    }
    await w.mail.ip("route del 100.64.0.0/10");
    const { stdout } = await w.rented.run([
      "ping",
      "-6",
      "-L",
      "-c",
      "2",
      "-i",
      "0.2",
      "-W",
      "0.5",
      "ff02::1%eth0",
    ]);
    expect(stdout).toContain("2 packets transmitted, 0 received");
  });

  test("a guest reaches neither another node nor its site's router under a public address", async () => {
    const closed = ["203.0.113.10", "198.51.100.20"];
    expect(await reached(w.web, web.address, ...closed)).toEqual(["other", "pve3"]);
    await applyLayout(w.pve2.host, { ...layoutOf(PVE2), closed });
    expect(await reached(w.web, web.address, ...closed, SERVER)).toEqual(["internet"]);
    expect(await get(w.pve2, "203.0.113.10")).toStartWith("pve3 ");
    await apply(w.pve2, PVE2);
  });

  test("a guest cannot send from another address", async () => {
    expect(await reached(w.web, web.address, SERVER, PRINTER)).toEqual(["internet", "printer"]);
    for (const address of [mail.address, "192.168.1.77", "198.51.100.77"]) {
      await w.web.ip(`address add ${address}/32 dev eth0`);
      expect(await reached(w.web, address, SERVER, PRINTER)).toEqual([]);
      await w.web.ip(`address del ${address}/32 dev eth0`);
    }
  });

  test("the host routes for nobody else", async () => {
    await w.neighbour.ip(
      ...["100.64.0.0/10", "240.0.0.0/8", SERVER].map((to) => `route add ${to} via 203.0.113.10`),
    );
    expect(await reached(w.neighbour, "203.0.113.20", LAPTOP, "240.1.1.52", SERVER)).toEqual([]);
    await w.tailnet.ip(`route add 203.0.113.20 via ${PVE3}`, `route add 240.0.0.0/8 via ${PVE3}`);
    expect(await reached(w.laptop, LAPTOP, "203.0.113.20", "240.1.1.52")).toEqual([]);
    expect(await forwards(w.pve1)).toBe(false);
  });

  test("the host stays reachable if its rule for local addresses comes last, and the user's rules stay", async () => {
    const own = "pref 5187 to 192.0.2.7 iif tailscale0 prohibit";
    await w.pve3.ip("rule add pref 32765 lookup local", "rule del pref 0", `rule add ${own}`);
    await apply(w.pve3, PVE3);
    expect(await get(w.neighbour, "203.0.113.10")).toStartWith("pve3 ");
    expect(await get(w.laptop, PVE3)).toStartWith("pve3 ");
    expect(await get(w.pve3, SERVER)).toStartWith("internet ");
    await w.pve3.ip("rule add pref 0 lookup local protocol kernel", "rule del pref 32765", `rule del ${own}`);
  });

  test.each([1, 2])("hosts and guests are reachable with rp_filter=%d", async (mode) => {
    for (const [node] of nodes) await node.sysctl(`net.ipv4.conf.all.rp_filter=${mode}`);
    expect(await get(w.laptop, PVE2)).toStartWith("pve2 ");
    expect(await get(w.neighbour, "203.0.113.10")).toStartWith("pve3 ");
    expect(await get(w.laptop, mail.address)).toStartWith("mail ");
    expect(await get(w.mail, SERVER)).toStartWith("internet ");
    expect(await get(w.mail, PRINTER)).toStartWith("printer ");
    expect(await w.mail.peer("resolve", "192.0.2.53")).toBe(ANSWERS.other);
    for (const [node] of nodes) await node.sysctl("net.ipv4.conf.all.rp_filter=0");
  });

  test("only nodes may use the tunnel", async () => {
    await w.laptop.ip(
      `link add far type vxlan id 1 remote ${PVE2} dstport 8473`,
      "link set far arp off up",
      `route add ${web.address} dev far`,
      `neigh replace ${web.address} lladdr 02:01:64:40:00:02 dev far`,
    );
    expect(await reached(w.laptop, LAPTOP, web.address)).toEqual([]);
    await applyLayout(w.pve2.host, { ...layoutOf(PVE2), nodes: [PVE1, PVE2, PVE3, LAPTOP] });
    expect(await reached(w.laptop, LAPTOP, web.address)).toEqual(["web"]);
    await w.laptop.ip("link del far");
    await applyAll();
  });

  test("a repeated run loses no packet", async () => {
    const pairs = [
      [w.laptop, web.address],
      [w.printer, mail.address],
      [w.web, SERVER],
    ] as const;
    const pings = pairs.map(([from, to]) => from.must("ping", "-q", "-c", "1500", "-i", "0.002", to));
    let isDone = false;
    const results = Promise.all(pings).finally(() => {
      isDone = true;
    });
    while (!isDone) await applyAll();
    for (const result of await results) expect(result).toContain("1500 received");
  });

  test("the router at home answers DNS, and the host's resolver does while no node is there", async () => {
    expect(await w.web.peer("resolve", MAIN.gateway)).toBe(ANSWERS.home);
    expect(await w.web.peer("resolve", SERVER)).toBe(ANSWERS.internet);
    for (const server of ["192.0.2.53", "10.9.9.9"])
      expect(await w.web.peer("resolve", server)).toBe(ANSWERS.other);
    await apply(w.pve2, PVE2, { isHomeUp: false });
    for (const server of [MAIN.gateway, "192.168.1.2"])
      expect(await w.web.peer("resolve", server)).toBe(ANSWERS.other);
    expect(await get(w.laptop, web.address)).toStartWith("web ");
    expect(await get(w.web, SERVER)).toStartWith("internet ");
    expect(await get(w.web, rented.address)).toStartWith("rented ");
    expect(await reached(w.web, web.address, PRINTER, MAIN.gateway)).toEqual([]);
    await expectIsolation();
  });

  test.each([
    ["100.100.100.100", ANSWERS.tailnet],
    ["127.0.0.1", ANSWERS.pve2],
    [web.address, ANSWERS.pve2],
  ])("the host's resolver may be %s", async (resolver, answer) => {
    const own = startDns(
      w.pve2,
      ANSWERS.pve2,
      "--bind-interfaces",
      `--listen-address=127.0.0.1,${web.address}`,
    );
    await w.pve2.write("/etc/resolv.conf", `nameserver ${resolver}\n`);
    expect(await isIntact(w.pve2.host, layoutOf(PVE2, { isHomeUp: false }))).toBe(false);
    await apply(w.pve2, PVE2, { isHomeUp: false });
    expect(await w.mail.peer("resolve", MAIN.gateway)).toBe(answer);
    expect(await reached(w.mail, mail.address, "240.0.0.53", "100.100.100.100")).toEqual([]);
    await own.stop();
  });

  test("the tunnel passes a firewall that drops all other input", async () => {
    for (const [node] of nodes) await node.must("iptables-legacy", "-P", "INPUT", "DROP");
    await applyAll();
    expect(await get(w.mail, PRINTER)).toStartWith("printer ");
    expect(await get(w.laptop, mail.address)).toStartWith("mail ");
    for (const [node] of nodes) await node.must("iptables-legacy", "-P", "INPUT", "ACCEPT");
  });

  test("a flushed ruleset opens nothing to the guests, and is repaired", async () => {
    for (const node of [w.pve2, w.pve3]) await node.must("nft", "flush", "ruleset");
    await expectIsolation();
    expect(await reached(w.rented, rented.address, SERVER)).toEqual([]);
    expect(await reached(w.laptop, LAPTOP, mail.address)).toEqual([]);
    expect(await reached(w.neighbour, "203.0.113.20", LAPTOP, "240.1.1.52", SERVER)).toEqual([]);
    expect(await reached(w.laptop, LAPTOP, "203.0.113.20")).toEqual([]);
    expect(await isIntact(w.pve2.host, layoutOf(PVE2))).toBe(false);
    await applyAll();
    expect(await get(w.laptop, mail.address)).toStartWith("mail ");
  });

  test.each([
    ["pve1", "link set vethtmx1 nomaster"],
    ["pve1", "netns del tmx1home"],
    ["pve2", "link set tmx1g nomaster"],
    ["pve2", "link set tmx1 down"],
    ["pve2", "link del tmx1u"],
    ["pve2", "route del 240.1.0.0/16"],
  ] as const)("on %s, ip %s is noticed and repaired", async (name, command) => {
    const layout = layoutOf(name === "pve1" ? PVE1 : PVE2);
    await w[name].ip(command);
    expect(await isIntact(w[name].host, layout)).toBe(false);
    await Bun.sleep(200);
    await applyLayout(w[name].host, layout);
    expect(await isIntact(w[name].host, layout)).toBe(true);
    expect(await get(w.printer, web.address)).toStartWith("web ");
    expect(await get(w.laptop, web.address)).toStartWith("web ");
  });

  test("the proxy gives way to a device with a guest's address, and returns when it is gone", async () => {
    await w.printer.ip("link set eth0 address 02:dd:00:00:00:01", `address add ${mail.address}/24 dev eth0`);
    await reached(w.printer, mail.address, "192.168.1.222");
    const conflicts = [{ address: mail.address, lan: 1, mac: "02:dd:00:00:00:01" }];
    for (const _ of ["noticed", "probed again"]) {
      const applied = await apply(w.pve1, PVE1);
      expect(applied.conflicts).toEqual(conflicts);
      expect(applied.proxied.map(({ address }) => address)).toEqual([
        web.address,
        rented.address,
        camera.address,
      ]);
    }
    await w.home.ip("neigh flush all");
    expect(await get(w.home, mail.address)).toStartWith("printer ");
    // A probe must not have told the LAN a wrong MAC address for another guest.
    expect(await w.printer.must("ip", "neigh", "show", "dev", "eth0")).not.toContain("02:01:64:40:00:01");
    await w.printer.ip(`address del ${mail.address}/24 dev eth0`);
    expect((await apply(w.pve1, PVE1)).conflicts).toEqual([]);
    expect(await w.home.must("ip", "neigh", "show", mail.address)).toContain(mail.mac);
    expect(await get(w.home, mail.address)).toStartWith("mail ");
  });

  test("a scan of a large subnet does not fill the neighbour table at home", async () => {
    expect(await get(w.camera, "10.20.0.20")).toStartWith("recorder ");
    await w.camera.ip("route add 10.20.0.0/17 via 10.20.0.1");
    await w.camera.peer("scan", "10.20");
    const entries = (await w.pve1.must("ip", "-netns", "tmx2home", "neigh", "show")).split("\n").length;
    expect(entries).toBeWithin(200, 300);
    expect(await get(w.camera, "10.20.0.20")).toStartWith("recorder ");
  });

  test("a connection with the home LAN survives a migration home and back", async () => {
    const connection = w.printer.startPeer("get", rented.address, "3000", "/run/done");
    await waitFor(5_000, 20, async () => connection.lines().includes("open"));
    const move = async (from: Node, to: Node, bridge: string) => {
      await from.ip(`link set tap152i0 netns ${to.pid}`);
      await to.sysctl("net.ipv6.conf.tap152i0.disable_ipv6=1");
      await to.ip(`link set tap152i0 master ${bridge} up`);
    };
    await move(w.pve3, w.pve1, "vmbr0");
    await applyAll({ guests: [web, mail, camera] });
    await forgetConnections(w.pve3.host, [rented.address]);
    expect(await get(w.printer, rented.address)).toStartWith("rented ");
    expect(await get(w.web, rented.address)).toBe(`rented ${web.address}`);
    expect(await forwards(w.pve3)).toBe(false);

    // A dead node may still hold the guest's route, which its home node then takes over.
    await w.tailnet.ip(`route replace ${rented.address} via ${PVE1}`, `route add ${PRINTER} via ${PVE1}`);
    const forwarded = [{ address: rented.address, bridge: "vmbr0" }];
    await applyLayout(w.pve1.host, { ...layoutOf(PVE1, { guests: [web, mail, camera] }), forwarded });
    expect(await get(w.laptop, rented.address)).toBe("rented 192.168.1.10");
    expect(await reached(w.laptop, LAPTOP, PRINTER)).toEqual([]);
    expect(await get(w.printer, web.address)).toStartWith("web ");
    await w.tailnet.ip(`route replace ${rented.address} via ${PVE3}`);

    await move(w.pve1, w.pve3, "tmx1");
    await applyAll();
    expect(connection.isRunning()).toBe(true);
    await w.printer.must("touch", "/run/done");
    await connection.ended;
    expect(connection.lines()).toEqual(["open", `rented ${PRINTER}`]);
  });

  test("a node keeps tracking its own connections when a guest with its address leaves", async () => {
    await get(w.pve2, "203.0.113.20");
    await forgetConnections(w.pve2.host, [web.address]);
    expect(await w.pve2.must("conntrack", "--dump", "--orig-src", web.address)).toContain("203.0.113.20");
  });

  test("a router with a multicast MAC address can be imitated", async () => {
    const layout = layoutOf(PVE3);
    const remote = layout.remote.map((one) => ({
      ...one,
      lan: { ...one.lan, gatewayMac: "03:bf:c0:a8:01:01" },
    }));
    await applyLayout(w.pve3.host, { ...layout, remote });
    expect(await get(w.rented, SERVER)).toStartWith("internet ");
    await apply(w.pve3, PVE3);
  });

  test("Proxmox is asked for the bridge of a VLAN, and a missing bridge does not affect other LANs", async () => {
    await w.pve1.ip("link del vmbr0v20");
    const failed = await apply(w.pve1, PVE1);
    expect(failed.error).toContain("PVE/Network.pm");
    expect(failed.proxied).toHaveLength(3);
    expect(await isIntact(w.pve1.host, layoutOf(PVE1))).toBe(false);
    const commands =
      'system "ip link add $_[0]v$_[1] up type bridge; ip link set eno1.$_[1] master $_[0]v$_[1]"';
    await w.pve1.write("/PVE/Network.pm", `sub PVE::Network::activate_bridge_vlan { ${commands} } 1;`);
    expect((await apply(w.pve1, PVE1)).proxied).toHaveLength(4);
    expect(await get(w.recorder, camera.address)).toStartWith("camera ");
  });

  test("the user's refusal of ICMP redirects outlasts forwarding", async () => {
    const key = "net.ipv4.conf.all.accept_redirects";
    await apply(w.pve3, PVE3, { guests: [] });
    for (const value of ["0", "1"]) {
      await w.pve3.sysctl(`${key}=${value}`);
      for (const guests of [[rented], [rented], []]) await apply(w.pve3, PVE3, { guests });
      expect((await w.pve3.must("sysctl", "-n", key)).trim()).toBe(value);
    }
  });

  test("forwarding stays on for a user whose configuration cannot be read at the moment", async () => {
    await w.pve3.write("/etc/sysctl.d/own.conf", "net.ipv4.ip_forward=1\n");
    await apply(w.pve3, PVE3);
    w.pve3.control.hanging = "grep";
    await apply(w.pve3, PVE3, { guests: [] });
    w.pve3.control.hanging = "";
    await w.pve3.write("/etc/sysctl.d/own.conf", "");
    expect(await forwards(w.pve3)).toBe(true);
  });

  test("forwarding is left to a user who has come to need it", async () => {
    const idle = { guests: [] };
    const isLeftOn = async (need: () => unknown) => {
      await apply(w.pve3, PVE3, idle);
      await w.pve3.sysctl("net.ipv4.ip_forward=0");
      await apply(w.pve3, PVE3);
      await need();
      await apply(w.pve3, PVE3);
      const isRouter = (await reached(w.laptop, LAPTOP, "203.0.113.20")).length > 0;
      w.pve3.control.advertised = undefined;
      await apply(w.pve3, PVE3, idle);
      w.pve3.control.advertised = [];
      expect(await forwards(w.pve3)).toBe(isRouter);
      return isRouter;
    };
    const advertise = (route: string) => () => Object.assign(w.pve3.control, { advertised: [route] });
    const configure = (line: string) => () => w.pve3.write("/etc/sysctl.d/own.conf", `${line}\n`);
    expect(await isLeftOn(advertise(`${rented.address}/32`))).toBe(false);
    expect(await isLeftOn(advertise("0.0.0.0/0"))).toBe(true);
    expect(await isLeftOn(configure("net.ipv4.ip_forward = 1"))).toBe(true);
    expect(await isLeftOn(configure("#net.ipv4.ip_forward=1"))).toBe(false);

    for (const key of ["net.ipv4.conf.tailscale0.forwarding", "net.ipv4.ip_forward"]) {
      await w.pve3.sysctl(`${key}=1`);
      await apply(w.pve3, PVE3);
      expect(await reached(w.laptop, LAPTOP, "203.0.113.20")).toEqual(["neighbour"]);
      await apply(w.pve3, PVE3, idle);
      expect((await w.pve3.must("sysctl", "-n", key)).trim()).toBe("1");
    }
    await w.pve3.sysctl("net.ipv4.ip_forward=0");
  });

  test.each([
    ["pve1", PVE1],
    ["pve3", PVE3],
  ] as const)(
    "%s converges after a kill at any step of building or removing",
    async (name, self) => {
      const node = w[name];
      const [busy, idle] = [{ guests: [rented] }, { guests: [] }];
      const isKilled = async (steps: number, options: typeof busy) => {
        node.control.stepsLeft = steps;
        await apply(node, self, options).catch(() => undefined);
        const wasKilled = node.control.stepsLeft < 0;
        node.control.stepsLeft = Number.POSITIVE_INFINITY;
        if (await forwards(node))
          expect(await node.must("nft", "list", "tables")).toContain("inet tailmox_guests");
        return wasKilled;
      };
      await applyAll();
      await apply(node, self, idle);
      const clean = await snapshot(node);
      let steps = 0;
      for (; await isKilled(steps, busy); steps++) {
        expect((await apply(node, self, busy)).error).toBeUndefined();
        expect([steps, await get(w.printer, rented.address)]).toEqual([steps, `rented ${PRINTER}`]);
        if (name === "pve3") expect(await get(w.laptop, rented.address)).toStartWith("rented ");
        await isKilled(steps, idle);
        await apply(node, self, idle);
        expect(await snapshot(node)).toBe(clean);
      }
      expect(steps).toBeGreaterThan(15);
    },
    300_000,
  );

  test("no frame on the other sites' LANs had a guest's MAC address or an inner address", () => {
    for (const wire of wires) {
      expect(wire.lines().join("\n")).toContain("02:bb:00:00:00:0");
      expect(wire.lines().filter((line) => /^bc:24:11| (240|10)\./.test(line))).toEqual([]);
    }
  });

  test("removing leaves each node as it was", async () => {
    await applyAll();
    for (const [node] of [...nodes, ...nodes]) await removeLayout(node.host);
    expect(await Promise.all(nodes.map(([node]) => snapshot(node)))).toEqual(original);
    expect(await w.pve2.host.list("/run/tailmox-network")).toEqual([]);
  });
});
