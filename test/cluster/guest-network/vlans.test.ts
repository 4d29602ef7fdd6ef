import { beforeAll, describe, expect, test } from "bun:test";
import { applyLayout } from "../../../src/guest-network/kernel/apply.ts";
import {
  apply,
  applyAll,
  camera,
  describeKernel,
  expectIsolation,
  get,
  mail,
  PRINTER,
  reached,
  rented,
  startOffsite,
  w,
  web,
} from "./kernel-suite.ts";
import { ANSWERS, DESKTOP, GUESTS, layoutOf, MAIN, PVE2, SERVER, startDns } from "./world.ts";

const RECORDER = "10.20.0.20";

async function withRouterRule(rule: string, work: () => Promise<void>): Promise<void> {
  await w.home.must("iptables-legacy", "-I", ...rule.split(" "));
  await work().finally(() => w.home.must("iptables-legacy", "-D", ...rule.split(" ")));
}

describeKernel("offsite guests and the other VLANs of their home", () => {
  beforeAll(async () => {
    startDns(w.desktop, "1.0.0.30");
    await startOffsite();
  }, 60_000);

  test("a guest reaches the VLAN that its router allows, and not the one that it refuses", async () => {
    expect(await get(w.web, DESKTOP)).toBe(`desktop ${web.address}`);
    expect(await get(w.desktop, web.address)).toBe(`web ${DESKTOP}`);
    expect(await reached(w.web, web.address, RECORDER, camera.address)).toEqual([]);
  });

  test("the router also decides between offsite guests, on one node or on two", () =>
    withRouterRule("FORWARD -i lan -o lan20 -j ACCEPT", async () => {
      expect(await get(w.web, camera.address)).toBe(`camera ${web.address}`);
      expect(await get(w.rented, camera.address)).toBe(`camera ${rented.address}`);
      expect(await reached(w.camera, camera.address, web.address, rented.address)).toEqual([]);
    }));

  test("a subnet that both sites use is the one at home, and nothing while the home is down", () =>
    withRouterRule("FORWARD -i lan20 -o lan -j ACCEPT", async () => {
      const targets = [PRINTER, DESKTOP, web.address, mail.address, "192.168.1.99"];
      const send = () => reached(w.camera, camera.address, ...targets);
      expect(await send()).toEqual(["printer", "desktop", "web", "mail"]);
      await w.tailnet.ip("rule add pref 1 to 100.64.0.1 blackhole");
      expect(await send()).toEqual([]);
      await w.tailnet.ip("rule del pref 1");
      await apply(w.pve2, PVE2, { isHomeUp: false });
      expect(await send()).toEqual([]);
      await apply(w.pve2, PVE2);
    }));

  test("a DNS server in another VLAN answers, and the host's resolver does while the home is down", async () => {
    await apply(w.pve2, PVE2, { isHomeUp: false });
    expect(await w.web.peer("resolve", DESKTOP)).toBe(ANSWERS.other);
    await apply(w.pve2, PVE2);
    expect(await w.web.peer("resolve", DESKTOP)).toBe("1.0.0.30");
  });

  test("a container that has inherited its node's DNS server gets answers from it", async () => {
    expect(await w.camera.peer("resolve", "192.168.1.1")).toBe(ANSWERS.other);
  });

  test("a recorded VLAN need not have private addresses", async () => {
    await w.desktop.ip("address add 198.18.0.20/32 dev eth0");
    await w.home.ip("route add 198.18.0.0/24 dev lan30");
    const layout = layoutOf(PVE2);
    const remote = layout.remote.map((one) => ({ ...one, otherVlans: ["198.18.0.0/24"] }));
    await applyLayout(w.pve2.host, { ...layout, remote });
    expect(await get(w.web, "198.18.0.20")).toBe(`desktop ${web.address}`);
    await apply(w.pve2, PVE2);
    expect(await reached(w.web, web.address, "198.18.0.20")).toEqual([]);
  });

  describe("a guest with several cards, whose default route is on the first", () => {
    const second = {
      ...camera,
      card: { ...web.card, key: "net1" },
      address: "10.20.1.60",
      mac: "bc:24:11:00:20:60",
    };
    const third = {
      ...web,
      card: { ...web.card, key: "net2" },
      address: "192.168.1.60",
      mac: "bc:24:11:00:00:60",
    };
    const guests = [...Object.values(GUESTS), second, third];

    beforeAll(async () => {
      for (const {
        card: { key },
        lan,
        address,
        mac,
      } of [second, third]) {
        await w.pve2.ip(
          `link add tap${key} master tmx${lan.id} up type veth peer name ${key} address ${mac} netns ${w.web.pid}`,
        );
        await w.web.ip(`address add ${address}/${lan.subnet.split("/")[1]} dev ${key}`, `link set ${key} up`);
      }
      await applyAll({ guests });
      // The router accepts an address only from its own VLAN.
      await w.home.sysctl("net.ipv4.conf.all.rp_filter=1");
    }, 60_000);

    test.each([second.address, third.address])(
      "answers a client from another VLAN on %s",
      async (address) => {
        await w.web.ip("neigh flush all");
        expect(await get(w.desktop, address)).toBe(`web ${DESKTOP}`);
      },
    );

    test("answers a client from the first card's LAN on the second, if the router allows it", async () => {
      expect(await get(w.printer, second.address)).toBe("");
      await withRouterRule("FORWARD -i lan -o lan20 -j ACCEPT", async () => {
        expect(await get(w.printer, second.address)).toBe(`web ${PRINTER}`);
      });
    });

    test("answers on a port that the router forwards to the second", () =>
      withRouterRule(`PREROUTING -t nat -i eth0 -p tcp -j DNAT --to ${second.address}`, async () => {
        expect(await get(w.internet, "198.51.100.10")).toBe(`web ${SERVER}`);
      }));

    test("only answers cross from one LAN to the other", async () => {
      expect(await reached(w.web, second.address, RECORDER)).toEqual(["recorder"]);
      await w.web.ip(`route add ${RECORDER} via ${MAIN.gateway} dev eth0`);
      expect(await reached(w.web, second.address, RECORDER, PRINTER, SERVER)).toEqual([]);
    });

    test("keeps its clients after a gateway was rebuilt, and is isolated without the other cards", async () => {
      await w.pve2.ip("link del tmx2g");
      await apply(w.pve2, PVE2, { guests });
      expect(await get(w.desktop, second.address)).toBe(`web ${DESKTOP}`);
      await w.web.ip("link del net1", "link del net2");
      await applyAll();
      await expectIsolation();
    });
  });
});
