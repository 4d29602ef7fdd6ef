import { expect, test } from "bun:test";
import { applyLayout, isIntact } from "../../../src/guest-network/kernel/apply.ts";
import { forgetConnections } from "../../../src/guest-network/kernel/connections.ts";
import { waitFor } from "../../../src/host/run.ts";
import {
  apply,
  applyAll,
  camera,
  describeKernel,
  expectIsolation,
  forwards,
  get,
  mail,
  nodes,
  original,
  PRINTER,
  plugGuests,
  reached,
  rented,
  snapshot,
  w,
  web,
} from "./kernel-suite.ts";
import type { Node } from "./machine.ts";
import { ANSWERS, GUESTS, LAPTOP, layoutOf, MAIN, PVE1, PVE2, PVE3, SERVER, startDns } from "./world.ts";

describeKernel("the guest network in the kernel", () => {
  test("without offsite guests, a node has only empty bridges", async () => {
    expect(await isIntact(w.pve2.host, layoutOf(PVE2, { guests: [] }))).toBe(false);
    await applyAll({ guests: [] });
    expect(await snapshot(w.pve1)).toBe(original[0] ?? "");
    expect((await snapshot(w.pve2)).replace("tmx1\ntmx2\n", "")).toBe(original[1] ?? "");
    expect(await isIntact(w.pve2.host, layoutOf(PVE2, { guests: [] }))).toBe(true);
  });

  test("a guest that is not in the layout reaches nothing", async () => {
    await plugGuests();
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

  test("the router at home answers DNS, and the host's resolver does while no node is there", async () => {
    expect(await w.web.peer("resolve", MAIN.gateway)).toBe(ANSWERS.home);
    expect(await w.web.peer("resolve", SERVER)).toBe(ANSWERS.internet);
    expect(await w.web.peer("resolve", "192.0.2.53")).toBe(ANSWERS.other);
    await apply(w.pve2, PVE2, { isHomeUp: false });
    for (const server of [MAIN.gateway, "192.168.1.2", "10.9.9.9"])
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

  test("the proxy gives way to a device with a guest's address, and returns when it is gone", async () => {
    await applyAll();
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
});
