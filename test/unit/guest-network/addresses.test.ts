import { expect, test } from "bun:test";
import {
  learnCards,
  withLearned,
  withNewHome,
  withUserAddress,
} from "../../../src/guest-network/addresses.ts";
import { closedGate } from "../../../src/host/gate.ts";
import { openHost } from "../../../src/host/host.ts";
import { noJournal } from "../../../src/host/log.ts";
import { parseGuestConfig } from "../../../src/pve/guests/config.ts";
import type { Card, NetworkTable } from "../../../src/state/records/network.ts";
import { fakeHost } from "../fake-host.ts";

const MAC = "bc:24:11:00:01:00";
const LAN = { subnet: "192.168.1.0/24", gateway: "192.168.1.1", gatewayMac: "02:00:00:00:00:01" };
const CARD: Card = {
  guest: "100",
  key: "net0",
  mac: MAC,
  lan: 1,
  address: "192.168.1.50",
  addressFrom: "traffic",
};
const OFFSITE: Card = { ...CARD, lan: 2, offsite: { original: "bridge=vmbr0" } };

const tableOf = (...cards: Card[]): NetworkTable => ({
  schemaVersion: 1,
  nodes: {},
  lans: [
    { id: 1, ...LAN, bridges: { pve1: "vmbr0" }, nodeAddresses: { pve1: ["192.168.1.11"] } },
    { id: 2, ...LAN, bridges: { pve2: "vmbr0" } },
  ],
  cards,
});
const net = (options = "", mac = MAC, bridge = "vmbr0") =>
  `net0: name=eth0,bridge=${bridge},hwaddr=${mac}${options}\n`;

/** Observes pve1 with the stopped container 100. Undefined stands for a configuration that is missing. */
function observe(
  table: NetworkTable,
  config: string | undefined,
  list = '{"version":1,"ids":{"100":{"node":"pve1"}}}',
) {
  const files = {
    "/etc/pve/.vmlist": list,
    ...(config !== undefined && { "/etc/pve/nodes/pve1/lxc/100.conf": config }),
  };
  const { transport } = fakeHost(files, {
    "ip -json -details": "[]",
    nft: { exitCode: 1, stderr: "Error: No such file or directory" },
  });
  return learnCards(openHost(transport, closedGate, noJournal), table, { probe: true, listen: false });
}
const learn = async (table: NetworkTable, config: string | undefined, list?: string) =>
  withLearned(table, await observe(table, config, list)).cards;

test.each<[string, Card, string | undefined]>([
  ["a missing configuration", CARD, undefined],
  ["an empty configuration", CARD, ""],
  ["a restore in progress", CARD, "lock: create\n"],
  ["a stopped guest", CARD, net(",ip=dhcp")],
  [
    "the configuration, if the user has named the address",
    { ...CARD, addressFrom: "user" },
    net(",ip=192.168.1.60/24"),
  ],
  ["an offsite card", OFFSITE, net(",ip=192.168.1.60/24", MAC, "tmx2")],
  ["a move to another site's LAN by hand", { ...CARD, lan: 2 }, net(",ip=192.168.1.60/24")],
])("%s changes no record", async (_, card, config) => {
  expect(await learn(tableOf(card), config)).toEqual([card]);
});

test("a deleted guest or card is dropped, but not because the list of guests is unreadable", async () => {
  expect(await learn(tableOf(OFFSITE), undefined, '{"version":1}')).toEqual([]);
  expect(await learn(tableOf(CARD), "hostname: web\n")).toEqual([]);
  await expect(learn(tableOf(CARD), net(), "")).rejects.toMatchObject({ code: "E_COMMAND_FAILED" });
});

test("a guest that another node has recorded since the observation stays", async () => {
  const learned = await observe(tableOf(), undefined, '{"version":1}');
  expect(withLearned(tableOf(CARD), learned).cards).toEqual([CARD]);
});

test("a reused VMID inherits nothing", async () => {
  const mac = "bc:24:11:00:09:09";
  expect(await learn(tableOf(OFFSITE), net("", mac))).toEqual([{ guest: "100", key: "net0", mac, lan: 1 }]);
});

test("a configured address is followed, and forgotten when the guest changes to DHCP", async () => {
  const cards = await learn(tableOf(CARD), net(",ip=192.168.1.60/24"));
  expect(cards).toEqual([{ ...CARD, address: "192.168.1.60", addressFrom: "configuration" }]);
  expect((await learn(tableOf(...cards), net(",ip=dhcp")))[0]?.address).toBeUndefined();
});

test.each([
  [net(",ip=192.168.1.1/24"), "it is the router of 192.168.1.0/24"],
  [net("", LAN.gatewayMac), "it is the router of 192.168.1.0/24"],
  [`${net()}hostname: opnsense\nusb0: host=1-1\n`, "it looks like a router with its own network card"],
  [net(",trunks=10;20"), "net0 carries several VLANs (trunks)"],
  [net(",ip=192.168.1.11/24"), "its address 192.168.1.11 belongs to pve1"],
  [net(",ip=10.0.0.5/24"), "its address 10.0.0.5 is not an address of its LAN 192.168.1.0/24"],
])("%j is refused", async (config, refusal) => {
  const [card] = await learn(tableOf(), config);
  expect([card?.address, card?.refusal]).toEqual([undefined, refusal]);
});

test("the user's address replaces an overheard one, but not that of a node or a configured guest", () => {
  const other: Card = { ...CARD, guest: "101", address: "192.168.1.51" };
  const set = (table: NetworkTable, address: string) =>
    withUserAddress(table, "100", undefined, address).cards;
  expect(set(tableOf(CARD, other), "192.168.1.51").map(({ address }) => address)).toEqual([
    "192.168.1.51",
    undefined,
  ]);
  expect(() => set(tableOf(CARD, { ...other, addressFrom: "configuration" }), "192.168.1.51")).toThrow(
    "cannot have",
  );
  expect(() => set(tableOf(CARD), "192.168.1.11")).toThrow("cannot have");
});

test("a guest on another site's LAN can make that site its home", async () => {
  const config = net(",ip=192.168.1.50/24");
  const guest = { id: "100", tool: "pct", home: "pve1", ...parseGuestConfig(config) } as const;
  const table = withNewHome(tableOf({ ...CARD, lan: 2, mappedOn: ["pve1"] }), guest);
  expect(await learn(table, config)).toEqual([{ ...CARD, addressFrom: "configuration" }]);
});
