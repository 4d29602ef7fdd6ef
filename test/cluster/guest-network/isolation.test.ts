import { beforeAll, expect, test } from "bun:test";
import { applyLayout, isIntact } from "../../../src/guest-network/kernel/apply.ts";
import {
  apply,
  applyAll,
  describeKernel,
  expectIsolation,
  forwards,
  get,
  mail,
  PRINTER,
  reached,
  rented,
  startOffsite,
  w,
  web,
} from "./kernel-suite.ts";
import { LAPTOP, layoutOf, PVE1, PVE2, PVE3, SERVER } from "./world.ts";

describeKernel("the isolation of offsite guests", () => {
  beforeAll(startOffsite, 60_000);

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
    expect(await reached(w.neighbour, "203.0.113.20", LAPTOP, "240.1.1.52", SERVER)).toEqual([]);
    expect(await reached(w.laptop, LAPTOP, "203.0.113.20", "240.1.1.52")).toEqual([]);
    expect(await forwards(w.pve1)).toBe(false);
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
});
