import { expect, test } from "bun:test";
import { isReachable, reachOf } from "../../../../src/cluster/guests/reach.ts";
import { misplacedCards, wiringOn } from "../../../../src/cluster/guests/wiring.ts";
import { assessOnNodes } from "../../../../src/placement/assess.ts";
import { parseGuestConfig } from "../../../../src/pve/guests/config.ts";
import { withChanges } from "../../../../src/state/records/adjustments.ts";
import type { Card, NetworkTable } from "../../../../src/state/records/network.ts";
import { assess, type Case, clusterOf, guestOf, nodeOf, outcome } from "../../placement/assessed.ts";

/* Nodes a and c share LAN 1 and its VLAN 20, under different bridge names. Node b is at another site. */

const MAC = "bc:24:11:00:00:01";
const NET0 = `net0: virtio=${MAC.toUpperCase()},bridge=vmbr0`;
const lan = (id: number, bridges: Record<string, string>, vlan?: number) => ({
  ...{ id, subnet: `192.168.${id}.0/24`, gateway: `192.168.${id}.1`, gatewayMac: `02:00:00:00:00:0${id}` },
  ...{ bridges, vlan },
});

function tableWith(card: Partial<Card> = {}, more: Partial<NetworkTable> = {}): NetworkTable {
  return {
    schemaVersion: 1,
    nodes: { a: "100.64.0.1", b: "100.64.0.2", c: "100.64.0.3" },
    lans: [
      lan(1, { a: "vmbr0", c: "vmbr5" }),
      lan(2, { b: "vmbr0" }),
      lan(3, { a: "vmbr0", c: "vmbr5" }, 20),
    ],
    cards: [{ guest: "1", key: "net0", mac: MAC, lan: 1, address: "192.168.1.50", ...card }],
    ...more,
  };
}

const SERVED = { hardware: "bridge tmx1 1500 none\nbridge tmx3 1500 none", unit: "active" };
const enabled = (table = tableWith()): Case => ({
  ...SERVED,
  cluster: { networkTable: JSON.stringify(table) },
});

test("a card keeps its address on the isolated bridge, which is no adjustment", () => {
  const assessment = assess(NET0, enabled());
  expect(outcome(assessment)).toBe("starts");
  expect(assessment.cards).toEqual([
    { key: "net0", kind: "offsite", bridge: "tmx1", isRewired: true, address: "192.168.1.50" },
  ]);
  expect(isReachable(assessment.cards)).toBe(true);
});

test.each([
  ["no table", {}],
  ["a disabled table", enabled(tableWith({}, { disabled: true }))],
])("with %s a card keeps its bridge, and nobody knows whether it is reachable", (_, given) => {
  const { cards } = assess(NET0, given);
  expect([reachOf(cards), cards[0]?.bridge, isReachable(cards)]).toEqual(["disabled", "vmbr0", undefined]);
});

test.each([
  [{ address: undefined }, "the address of net0 is not known"],
  [{ mac: "bc:24:11:00:00:99" }, "the address of net0 is not known"],
  [{ lan: 3 }, "the address of net0 is not known"],
  [{ refusal: "its address is taken" }, "net0 cannot keep its address: its address is taken"],
])("a card with the record %j starts isolated and unreachable", (card, why) => {
  const assessment = assess(NET0, enabled(tableWith(card)));
  expect(outcome(assessment)).toBe("starts");
  expect(assessment.cards).toMatchObject([{ kind: "unreachable", bridge: "tmx1", why }]);
  expect(isReachable(assessment.cards)).toBe(false);
});

const OBSTACLES: readonly (readonly [string, string, Case])[] = [
  ["it is the router of 192.168.1.0/24", "net0: virtio=02:00:00:00:00:01,bridge=vmbr0", enabled()],
  [
    "it is the router of 10.0.0.0/24",
    NET0,
    enabled(tableWith({ refusal: "it is the router of 10.0.0.0/24" })),
  ],
  ["is not enabled on b", NET0, enabled(tableWith({}, { nodes: { a: "100.64.0.1" } }))],
  ["service is not running on b", NET0, { ...enabled(), unit: "failed" }],
  ["has not created the bridge tmx1", NET0, { ...enabled(), hardware: "" }],
  ["the LAN of net0 is not known", `${NET0},tag=77`, enabled()],
  ["tailmox-network.json is damaged", NET0, { cluster: { networkTable: "{" } }],
  ["written by a newer tailmox", NET0, { cluster: { networkTable: '{"schemaVersion":2}' } }],
];

test.each(OBSTACLES)("%s is an obstacle, even for a guest that stays off", (why, config, given) => {
  const expected = [{ key: "net0", why: expect.stringContaining(why), mapping: "vmbr0=vmbr0" }];
  expect(assess(config, given).obstacles).toMatchObject(expected);
  expect(assess(config, { ...given, purpose: "migration", staysOff: true }).obstacles).toMatchObject(
    expected,
  );
  expect(outcome(assess(config, { ...given, changeHardware: true }))).toBe("starts without net0");
});

test.each(OBSTACLES)("--map-bridge lifts: %s", (_, config, given) => {
  const assessment = assess(config, { ...given, bridgeMap: new Map([["vmbr0", "vmbr0"]]) });
  expect([outcome(assessment), reachOf(assessment.cards)]).toEqual(["starts", "mapped"]);
});

test("VLAN trunks are an obstacle, for which --map-bridge is offered only where it works", () => {
  const config = `${NET0},trunks=2;3`;
  const expected = {
    key: "net0",
    why: expect.stringContaining("net0 has VLAN trunks"),
    fix: expect.any(String),
  };
  expect(assess(config, enabled()).obstacles).toEqual([{ ...expected, override: "changeHardware" }]);
  expect(assess(config, { ...enabled(), purpose: "migration", staysOff: true }).obstacles).toEqual([
    { ...expected, needsHome: true },
  ]);
  expect(outcome(assess(config, { ...enabled(), changeHardware: true }))).toBe("starts without net0");
  const lans = [lan(1, { a: "vmbr0" }), lan(2, { b: "vmbr7" })];
  const aware = { ...enabled(tableWith({}, { lans })), hardware: "bridge vmbr7 1500 trunks" };
  expect(assess(config, aware).obstacles).toMatchObject([{ mapping: "vmbr0=vmbr7" }]);
  expect(assess(config, { ...aware, bridgeMap: new Map([["vmbr0", "vmbr7"]]) }).obstacles).toEqual([]);
});

test.each([
  ...["vlan: z", "qinq: z", "faucet: z", "future: z", ""].map((zone) => [zone, "blocked: the LAN of net1"]),
  ["simple: z", "starts !! net1 stays on the VNet sdn, which on b is a separate network"],
  ["vxlan: z\n\tpeers 192.168.1.2,192.168.1.3", "starts !! net1 stays on the VNet sdn and may be cut off"],
  ["vxlan: z\n\tpeers 100.64.0.1,100.64.0.2", "starts net1 stays on the VNet sdn, and depends on"],
  ["evpn: z", "starts net1 stays on the VNet sdn, and depends on"],
])("an unrecorded VNet of the zone %j does not change sites silently", (zones = "", expected = "?") => {
  const cluster = { ...enabled().cluster, vnets: "vnet: sdn\n\tzone z\n", zones };
  const one = assess("net1: virtio=02:00:00:00:09:09,bridge=sdn", {
    cluster,
    hardware: "bridge sdn 1500 tags",
  });
  const said = [outcome(one), ...one.remarks.map((remark) => `!! ${remark}`), one.cards[0]?.note];
  expect(said.join(" ")).toStartWith(expected);
});

test("a damaged table is no obstacle to a restart, or to a guest without a card", () => {
  const cluster = { networkTable: "" };
  expect(assess(NET0, { cluster, purpose: "restart" }).obstacles).toEqual([]);
  expect(outcome(assess("", { cluster }))).toBe("starts");
});

test("a card keeps a bridge that leads to no site's LAN", () => {
  const given = enabled();
  const cluster = { ...given.cluster, vnets: "vnet: sdn\n\tzone z\n", zones: "vxlan: z\n" };
  const hardware = "bridge sdn 1500 tags\nbridge vmbr8 1500 none\nbridge vmbr9 1500 tags";
  const on = (bridge: string) =>
    assess(`net1: virtio=02:00:00:00:09:09,bridge=${bridge}`, { ...given, cluster, hardware });
  expect([reachOf(on("sdn").cards), reachOf(on("vmbr8").cards)]).toEqual(["unmanaged", "unmanaged"]);
  expect(outcome(on("vmbr9"))).toContain("vmbr9 on b may lead to another one");
});

test("a DHCP server, and a service that could not be asked, are mentioned", () => {
  const { remarks, unknowns } = assess(NET0, { ...enabled(tableWith({ isDhcpServer: true })), unit: "" });
  expect(remarks.join()).toContain("it is a DHCP server");
  expect(unknowns.join()).toContain("whether tailmox-network.service is running on b");
});

test("HA alone would not isolate a card, which is mentioned", () => {
  const given = enabled();
  const { remarks } = assess(NET0, { ...given, cluster: { ...given.cluster, haResources: "vm: 1\n" } });
  expect(remarks.join()).toContain("HA alone would plug net0 into the LAN of another site");
});

test("of two equal replicas the one on the guest's own LAN is chosen, under its bridge's name there", () => {
  const nodes = [nodeOf("b", SERVED), nodeOf("c", { hardware: "bridge vmbr5 1500 tags" })];
  const [best] = assessOnNodes(clusterOf(enabled().cluster), guestOf(NET0), nodes);
  expect(best).toMatchObject({ node: "c", obstacles: [], cards: [{ kind: "home", bridge: "vmbr5" }] });
});

function moved(table: NetworkTable, text: string, home: string, node: string): string {
  return withChanges(text, wiringOn(table, { id: "1", home, ...parseGuestConfig(text) }, node));
}

test.each([
  `virtio=${MAC},bridge=vmbr0,firewall=1,tag=20`,
  `virtio=${MAC},tag=20,rate=5,bridge=vmbr0`,
  `name=eth0,bridge=vmbr0,hwaddr=${MAC},ip=dhcp,tag=20,type=veth`,
])("%s loses its tag offsite, and gets every byte back", (original) => {
  const text = `#notes\nnet0: ${original}\n`;
  const table = tableWith({ lan: 3, offsite: { original } });
  const offsite = moved(table, text, "a", "b");
  expect(offsite).toBe(text.replace("vmbr0", "tmx3").replace(",tag=20", ""));
  expect(moved(table, offsite, "b", "a")).toBe(text);
  expect(moved(table, offsite, "b", "c")).toBe(text.replace("vmbr0", "vmbr5"));
});

test("the owner's edits stay, and snapshots and pending changes follow the card", () => {
  const original = `name=eth0,bridge=vmbr0,hwaddr=${MAC},tag=20,type=veth`;
  const edited = `name=eth0,bridge=tmx3,hwaddr=${MAC},rate=5,type=veth`;
  const text = `net0: ${edited}\n\n[pve:pending]\nnet0: ${edited}\n\n[offsite]\nnet0: ${edited}\n`;
  expect(moved(tableWith({ lan: 3, offsite: { original } }), text, "b", "a")).toBe(
    text.replaceAll("tmx3", "vmbr0").replaceAll("rate=5", "rate=5,tag=20"),
  );
});

test.each([
  ["b", "vmbr0", {}, ["foreign LAN"]],
  ["a", "tmx1", {}, ["wrong bridge"]],
  ["c", "vmbr0", {}, ["wrong bridge"]],
  ["a", "vmbr0", {}, []],
  ["b", "tmx1", {}, []],
  ["b", "vmbr0", { mappedOn: ["b"] }, []],
  ["b", "vmbr0", { offsite: { original: "x", movingMs: 1 } }, []],
] as [string, string, Partial<Card>, string[]][])(
  "on %s, a card on %s with %j is misplaced: %j",
  (home, bridge, card, problems) => {
    const guest = { id: "1", home, ...parseGuestConfig(NET0.replace("vmbr0", bridge)) };
    expect(misplacedCards(tableWith(card), guest).map(({ problem }): string => problem)).toEqual(problems);
  },
);

test("a snapshot in another VLAN returns to that VLAN when the guest has arrived at home", () => {
  const original = `${NET0}\n\n[old]\n${NET0},tag=20\n`;
  const table = tableWith({ offsite: { original: NET0.slice("net0: ".length), movingMs: 1 } });
  const wire = (text: string, node: string) =>
    withChanges(text, wiringOn(table, { id: "1", home: "a", ...parseGuestConfig(text) }, node));
  expect(wire(wire(original, "b"), "a")).toBe(original);
});
