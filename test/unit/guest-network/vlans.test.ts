import { expect, test } from "bun:test";
import { deriveLayout, deriveRouting } from "../../../src/guest-network/derive-layout.ts";
import { markingChains } from "../../../src/guest-network/kernel/forward-policy.ts";
import { gatewayRoutes } from "../../../src/guest-network/kernel/gateway-rules.ts";
import { crossingsOf } from "../../../src/guest-network/kernel/other-cards.ts";
import type { Card, Lan } from "../../../src/state/records/network.ts";

function lanOf(id: number, prefix: string, bridges: Lan["bridges"], vlan?: number): Lan {
  return {
    id,
    subnet: `${prefix}.0/24`,
    gateway: `${prefix}.1`,
    gatewayMac: "02:aa:00:00:00:01",
    bridges,
    vlan,
  };
}

const lans = [
  lanOf(1, "192.168.1", { pve1: "vmbr0" }),
  lanOf(2, "198.18.0", { pve1: "vmbr0" }, 20),
  lanOf(3, "100.64.0", { pve1: "vmbr0" }, 30),
  lanOf(4, "198.51.100", { pve1: "vmbr1" }, 40),
  lanOf(5, "203.0.113", { pve2: "vmbr0" }, 50),
];

const offsite = { original: "bridge=vmbr0" };
const first = {
  guest: "100",
  key: "net0",
  mac: "bc:24:11:00:00:01",
  lan: 1,
  address: "192.168.1.5",
  offsite,
};
const second = { ...first, key: "net1", mac: "bc:24:11:00:00:02", lan: 2, address: "198.18.0.5" };

function viewWith(...cards: Card[]) {
  const table = { schemaVersion: 1 as const, nodes: { pve1: "100.64.0.1", pve2: "100.64.0.2" }, lans, cards };
  const owners = new Map(cards.map(({ guest }) => [guest, "pve2"]));
  return { table, owners, online: new Set(["pve1", "pve2"]), isQuorate: true };
}

function layoutWith(...cards: Card[]) {
  const layout = deriveLayout(viewWith(...cards), "pve2");
  if (!layout) throw new Error("pve2 has no layout");
  return layout;
}

test("the private ranges and the home's VLANs lead home, but not the tailnet or other public subnets", () => {
  const { remote, self } = layoutWith(first);
  const routes = remote.slice(0, 1).flatMap((one) => gatewayRoutes(one, self, []));
  expect(routes.flatMap((route) => /(\S+\/\d+) via 100\.64\.0\.1 /.exec(route)?.[1] ?? [])).toEqual([
    "192.168.1.0/24",
    "10.0.0.0/8",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "198.18.0.0/24",
  ]);
});

test("a card may answer only for another card of its own guest that can be told from it", () => {
  expect(crossingsOf(layoutWith(first, second))).toHaveLength(2);
  expect(crossingsOf(layoutWith(first, { ...second, guest: "101" }))).toEqual([]);
  expect(crossingsOf(layoutWith(first, { ...second, mac: first.mac }))).toEqual([]);
});

test("the rules name no firewall bridge that is too long for a device", () => {
  const rules = markingChains(layoutWith(first, { ...second, guest: "999999999", key: "net10" })).join("\n");
  expect(new Set(rules.match(/fwbr\w+/g))).toEqual(new Set(["fwbr100i0"]));
});

test("a node takes over no route to a bridge on which it has no address", () => {
  const view = viewWith(first);
  const atHome = (nodeAddresses: Lan["nodeAddresses"]) => {
    const lan = { ...lanOf(1, "192.168.1", { pve2: "vnet1" }), nodeAddresses };
    return deriveRouting({ ...view, table: { ...view.table, lans: [lan] } }, "pve2").atHome.length;
  };
  expect([{ pve2: [] }, { pve2: ["192.168.1.2"] }, undefined].map(atHome)).toEqual([0, 1, 1]);
});
