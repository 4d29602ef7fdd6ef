/**
 * The rented server pve3 has its guests on a bridge without a port, behind its own NAT, and forwards TCP 80 of its public
 * address to the guest "web". The table comes from a real discovery, and the layouts are derived from it.
 */

import { afterAll, beforeAll, expect, test } from "bun:test";
import { announceGateway } from "../../../src/guest-network/announce.ts";
import { deriveLayout } from "../../../src/guest-network/derive-layout.ts";
import { applyLayout } from "../../../src/guest-network/kernel/apply.ts";
import { discoverOn, parseGivenLan } from "../../../src/guest-network/lans.ts";
import { parseGuestConfig } from "../../../src/pve/guests/config.ts";
import { isolatedBridge, type Lan, type NetworkTable } from "../../../src/state/records/network.ts";
import { describeLab } from "../../lab-only.ts";
import { get } from "./kernel-suite.ts";
import type { Machine, Node } from "./machine.ts";
import { ANSWERS, buildWorld, PVE2, PVE3, SERVER, startDns, type World } from "./world.ts";

const [PUBLIC, GATEWAY, WEB, MAIL] = ["203.0.113.10", "10.30.0.1", "10.30.0.41", "10.30.0.42"];
const CLIENT = "198.51.100.10";
const MAC = "bc:24:11:00:01:01";
const CARD = `virtio=${MAC},bridge=vmbr1`;
const RULES = [
  "-t nat -A POSTROUTING -s 10.30.0.0/24 -o vmbr0 -j MASQUERADE",
  `-t nat -A PREROUTING -i vmbr0 -p tcp --dport 80 -j DNAT --to ${WEB}`,
  "-t raw -I PREROUTING -i fwbr+ -j CT --zone 1",
];

describeLab("a guest behind the NAT of a rented server", () => {
  const machines: Machine[] = [];
  let w: World;
  let lan: Lan;
  let table: NetworkTable = { schemaVersion: 1, nodes: { pve2: PVE2, pve3: PVE3 }, lans: [], cards: [] };

  async function addNatBridge(node: Node): Promise<void> {
    await node.ip("link add vmbr1 up type bridge", `address add ${GATEWAY}/24 dev vmbr1`);
    await node.sysctl("net.ipv4.ip_forward=1");
    for (const rule of RULES) await node.must("iptables-legacy", ...rule.split(" "));
    await node.write("/etc/network/interfaces", RULES.map((rule) => `\tpost-up iptables ${rule}\n`).join(""));
  }

  beforeAll(async () => {
    w = await buildWorld(machines);
    await addNatBridge(w.pve3);
    startDns(w.pve3, "1.0.0.9");
    for (const [id, guest, address] of [
      [1, w.web, WEB],
      [2, w.mail, MAIL],
    ] as const) {
      const card = `peer name eth0 address bc:24:11:00:01:0${id} netns ${guest.pid}`;
      await w.pve3.ip(
        `link add tap10${id}i0 address fe:00:00:00:00:0${3 - id} master vmbr1 up type veth ${card}`,
      );
      await guest.sysctl("net.ipv4.conf.eth0.arp_evict_nocarrier=0");
      await guest.ip(
        `address add ${address}/24 dev eth0`,
        "link set eth0 up",
        `route add default via ${GATEWAY}`,
      );
    }
    await w.tailnet.ip(`route add ${WEB} via ${PVE2}`);
  }, 120_000);
  afterAll(() => Promise.all(machines.map((machine) => machine.stop())));

  function discover(nodes: readonly Node[], owner: Node | undefined, ...given: string[]) {
    const guest = { id: "101", tool: "qm", ...parseGuestConfig(`net0: ${CARD}\n`) } as const;
    const members = nodes.map((node) => ({ ...node, guests: node === owner ? [guest] : [] }));
    return discoverOn(members, table, given.map(parseGivenLan), []);
  }

  async function apply(owner: Node, online = [w.pve2, w.pve3]): Promise<void> {
    const names = new Set(online.map(({ name }) => name));
    const view = { table, owners: new Map([["101", owner.name]]), online: names, isQuorate: true };
    for (const { name, host } of online) {
      const layout = deriveLayout(view, name);
      const applied = layout && (await applyLayout(host, layout));
      expect([applied?.error, applied?.conflicts]).toEqual([undefined, []]);
    }
  }

  /** As in a live migration, the guest keeps its ARP cache, and its port gets another MAC address. */
  async function move(from: Node, to: Node, bridge: string): Promise<void> {
    await from.ip(`link set tap101i0 netns ${to.pid}`);
    await to.ip(`link set tap101i0 address fe:00:00:00:01:0${to.name.at(-1)} master ${bridge} up`);
  }

  test("the NAT bridge is recorded as a LAN, and the provider's network is not", async () => {
    const { lans } = await discover([w.pve2, w.pve3], w.pve3);
    const own = lans.filter(({ bridges }) => "pve3" in bridges);
    expect(own).toMatchObject([{ subnet: "10.30.0.0/24", gateway: GATEWAY, bridges: { pve3: "vmbr1" } }]);
    [lan] = own as [Lan];
    const card = { guest: "101", key: "net0", mac: MAC, lan: lan.id, address: WEB };
    table = {
      ...table,
      lans,
      cards: [{ ...card, offsite: { original: CARD } }],
      publicAddresses: { pve3: [PUBLIC] },
    };
    await apply(w.pve3);
    expect(await get(w.home, PUBLIC)).toBe(`web ${CLIENT}`);
    expect(await get(w.web, SERVER)).toBe(`internet ${PUBLIC}`);
  });

  test("while it is offsite, the forwarded port, the server and the neighbours reach it", async () => {
    const provider = await w.internet.sniff("to-pve3");
    await move(w.pve3, w.pve2, isolatedBridge(lan));
    await apply(w.pve2);
    expect(await get(w.home, PUBLIC)).toBe(`web ${CLIENT}`);
    expect(await get(w.pve3, WEB)).toBe(`web ${GATEWAY}`);
    expect(await get(w.mail, WEB)).toBe(`web ${MAIL}`);
    expect(await get(w.web, MAIL)).toBe(`mail ${WEB}`);
    expect(await get(w.web, GATEWAY)).toBe(`pve3 ${WEB}`);
    expect(await w.web.peer("resolve", GATEWAY)).toBe("1.0.0.9");
    expect(await get(w.web, SERVER)).toBe("internet 198.51.100.20");
    expect(await get(w.mail, SERVER)).toBe(`internet ${PUBLIC}`);
    expect(await get(w.web, "192.168.1.99")).toBe("");
    expect(await get(w.web, PUBLIC)).toBe("");
    expect(provider.lines()).toContain(`02:bb:00:00:00:03 ${PUBLIC}`);
    expect(provider.lines().filter((line) => /^(?:bc:24:11|02:..:64:40)| 10\./.test(line))).toEqual([]);
  });

  test("the server's last guest can stop, which changes the bridge's MAC address but not the table", async () => {
    await w.pve3.ip("link del tap102i0");
    expect(await get(w.home, PUBLIC)).toBe(`web ${CLIENT}`);
    expect((await discover([w.pve2, w.pve3], undefined)).lans).toEqual(table.lans);
  });

  test("while the server is down, it has the internet, DNS, DHCP and the tailnet", async () => {
    await w.tailnet.ip("link set pve3 down");
    await w.internet.ip("link set to-pve3 down");
    await apply(w.pve2, [w.pve2]);
    await w.web.ip("neigh flush all");
    expect(await get(w.web, SERVER)).toBe("internet 198.51.100.20");
    expect(await w.web.peer("resolve", GATEWAY)).toBe(ANSWERS.other);
    expect(await w.web.peer("lease", MAC)).toStartWith(`${WEB} 255.255.255.0 ${GATEWAY}`);
    expect(await get(w.laptop, WEB)).toBe(`web ${GATEWAY}`);
    expect(await get(w.web, "192.168.1.99")).toBe("");
    await w.tailnet.ip("link set pve3 up", `route replace ${PVE3} dev pve3`);
    await w.internet.ip("link set to-pve3 up");
  });

  test("back at home, it reaches its gateway once the server has announced itself", async () => {
    await move(w.pve2, w.pve3, "vmbr1");
    await apply(w.pve3);
    expect(await get(w.web, SERVER)).toBe("");
    await announceGateway(w.pve3.host, lan);
    expect(await get(w.web, SERVER)).toBe(`internet ${PUBLIC}`);
    expect(await get(w.home, PUBLIC)).toBe(`web ${CLIENT}`);
  });

  test("the forwarded port also follows the only guest of the bridge", async () => {
    await move(w.pve3, w.pve2, isolatedBridge(lan));
    expect(await w.pve3.ip("link show vmbr1")).toContain("ether 00:00:00:00:00:00");
    expect((await discover([w.pve2, w.pve3], undefined)).lans).toEqual(table.lans);
    await apply(w.pve2);
    expect(await get(w.home, PUBLIC)).toBe(`web ${CLIENT}`);
  });

  test("a NAT bridge that two nodes of one site have is recorded only on request", async () => {
    await w.other.ip(`link set to-pve2 netns ${w.home.pid}`);
    await w.home.ip("link set to-pve2 master lan up");
    for (const node of [w.pve1, w.pve2]) await addNatBridge(node);
    const { skipped } = await discover([w.pve1, w.pve2], w.pve1);
    expect(skipped).toMatchObject([{ guests: ["101"], why: expect.stringContaining("the same NAT bridge") }]);
    const { lans } = await discover([w.pve1, w.pve2], w.pve1, skipped[0]?.fix.split(" ").at(-1) ?? "");
    expect(lans.map(({ bridges }) => bridges)).toContainEqual({ pve1: "vmbr1" });
  });
});
