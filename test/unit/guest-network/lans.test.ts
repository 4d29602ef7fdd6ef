import { expect, test } from "bun:test";
import { parseGivenLan, withLans } from "../../../src/guest-network/lans.ts";
import type { Device } from "../../../src/guest-network/learn/devices.ts";
import { plugsOf } from "../../../src/guest-network/learn/plugs.ts";
import { recordLans } from "../../../src/guest-network/learn/record.ts";
import { candidatesOf } from "../../../src/guest-network/learn/segments.ts";
import { parseSections } from "../../../src/pve/files/section-file.ts";
import { parseGuestConfig } from "../../../src/pve/guests/config.ts";
import { type Vnet, vnetsOf } from "../../../src/pve/vnets.ts";
import type { Card, Lan } from "../../../src/state/records/network.ts";

function candidate(
  name: string,
  bridge: Partial<Device> = {},
  gateway?: string,
  card = "",
  vnets: Vnet[] = [],
) {
  const device: Device = {
    ...{ name: "vmbr0", kind: "bridge", mac: "", master: undefined, parent: undefined, vlan: undefined },
    ...{ isBlocked: false, addresses: [], hasIpv6: false, ...bridge },
  };
  const plugs = plugsOf({
    id: "100",
    tool: "pct",
    ...parseGuestConfig(`net0: bridge=vmbr0,hwaddr=bc:24:11:00:01:00${card}`),
  });
  const node = { name, devices: [device], routes: [{ dev: "vmbr0", gateway }], plugs, natRules: [] };
  const [first] = candidatesOf(node, { known: [], given: [], vnets, vlans: [] });
  if (!first) throw new Error("no candidate");
  return first;
}
const VXLAN = vnetsOf(parseSections("vnet: vmbr0\n\tzone z\n"), parseSections("vxlan: z\n"), []);
const at = (address: string, bits = 24) => ({ addresses: [{ address, bits }] });

test.each([
  ["Open vSwitch", candidate("pve1", { kind: "openvswitch", ...at("10.0.0.2") }, "10.0.0.1")],
  ["SDN VNet", candidate("pve1", {}, undefined, ",ip=10.0.0.5/24,gw=10.0.0.1", VXLAN)],
  ["provider's network", candidate("pve1", at("203.0.113.5"), "203.0.113.1")],
  ["provider's network", candidate("pve1", at("10.0.0.5", 32), "10.0.0.1")],
  ["larger than /16", candidate("pve1", at("10.0.0.2", 8), "10.0.0.1")],
  [
    "provider's network",
    candidate(
      "pve1",
      {
        addresses: [
          { address: "203.0.113.5", bits: 24 },
          { address: "10.0.0.1", bits: 24 },
        ],
      },
      "203.0.113.1",
      ",ip=10.0.0.5/24,gw=10.0.0.1",
    ),
  ],
  ["only IPv6", candidate("pve1", { hasIpv6: true })],
  ["names its subnet and gateway", candidate("pve1")],
])("a bridge is left out with the reason: %s", (why, { guesses, obstacle }) => {
  expect(guesses).toEqual([]);
  expect(obstacle?.why).toContain(why);
});

test.each(["pve1:vmbr0", "pve1:vmbr0.0=10.0.0.1/24", "pve1:vmbr0=10.0.0.0/24", "pve1:vmbr0=10.0.0.1/8"])(
  "--lan %s is rejected",
  (text) => expect(() => parseGivenLan(text)).toThrow("does not describe a LAN"),
);

test("--lan says that a /8 is too large", () => {
  expect(() => parseGivenLan("pve1:vmbr0=10.0.0.1/8")).toThrow(
    expect.objectContaining({ likely: "the prefix length must be between 16 and 30" }),
  );
});

const SITE = { subnet: "192.168.1.0/24", gateway: "192.168.1.1", gatewayMac: "02:00:00:00:00:01" };
const lan = (id: number, ...nodes: string[]): Lan => ({
  id,
  ...SITE,
  bridges: Object.fromEntries(nodes.map((node) => [node, "vmbr0"])),
});
const member = (node: string, changed = {}) => ({
  ...SITE,
  gatewayMacs: [SITE.gatewayMac],
  candidate: candidate(node),
  ...changed,
});
const nodesOf = (lans: Lan[]) => lans.map(({ id, bridges }) => `${id}: ${Object.keys(bridges)}`);
const CARD: Card = { guest: "100", key: "net0", mac: "bc:24:11:00:01:00", lan: 2 };

test("an offline node keeps its entry, and a new node is not assumed to share its LAN", () => {
  const known = { lans: [lan(3, "pve1", "pve2"), lan(1, "pve4")], cards: [] };
  const { lans } = recordLans([[member("pve3")], [member("pve1")]], known, (node) =>
    ["pve2", "pve4"].includes(node),
  );
  expect(nodesOf(lans)).toEqual(["1: pve4", "2: pve3", "3: pve1,pve2"]);
});

test("when a LAN splits, its ID stays with its router", () => {
  const groups = [[member("pve1", { gatewayMacs: ["02:00:00:00:00:02"] })], [member("pve2")]];
  const { lans } = recordLans(groups, { lans: [lan(1, "pve1", "pve2")], cards: [] }, () => false);
  expect(nodesOf(lans)).toEqual(["1: pve2", "2: pve1"]);
});

test("when two LANs turn out to be one, their cards follow", () => {
  const table = {
    schemaVersion: 1 as const,
    nodes: {},
    lans: [lan(1, "pve1"), lan(2, "pve2")],
    cards: [CARD],
  };
  const { lans } = recordLans([[member("pve1"), member("pve2")]], table, () => false);
  expect(nodesOf(lans)).toEqual(["1: pve1,pve2"]);
  expect(withLans(table, lans).cards).toEqual([{ ...CARD, lan: 1 }]);
});

test("a node does not replace a recorded router as the gateway", () => {
  const { node, guesses } = candidate(
    "pve1",
    at("192.168.1.2"),
    undefined,
    ",ip=192.168.1.5/24,gw=192.168.1.2",
  );
  expect(guesses).toMatchObject([{ gateway: "192.168.1.2" }]);
  const [again] = candidatesOf(node, { known: [lan(1, "pve1")], given: [], vnets: [], vlans: [] });
  expect(again?.guesses).toMatchObject([{ gateway: "192.168.1.1" }]);
});

test("a renumbered LAN keeps its old entry while one of its guests is offsite", () => {
  const known = { lans: [lan(2, "pve1")], cards: [{ ...CARD, offsite: { original: "bridge=vmbr0" } }] };
  const { lans, leftOut } = recordLans(
    [[member("pve1", { subnet: "10.0.0.0/24", gateway: "10.0.0.1" })]],
    known,
    () => false,
  );
  expect(lans).toEqual(known.lans);
  expect([...leftOut.values()]).toMatchObject([{ fix: expect.stringContaining("bring these guests home") }]);
});
