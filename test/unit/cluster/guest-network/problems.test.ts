import { describe, expect, test } from "bun:test";
import type { NetworkFacts, NetworkNode } from "../../../../src/cluster/guest-network/facts.ts";
import { findNetworkProblems } from "../../../../src/cluster/guest-network/problems.ts";
import { parseClusterFacts } from "../../../../src/cluster/guests/cluster-facts.ts";
import { wrap } from "../../../../src/format.ts";
import { setupOf } from "../../../../src/pve/guests/guest.ts";
import { requestedState } from "../../../../src/pve/ha/resources.ts";
import type { Card, NetworkTable } from "../../../../src/state/records/network.ts";
import type { NetworkStatus } from "../../../../src/state/records/network-status.ts";

const NOW = 1_800_000_000_000;
const ADDRESS = "192.168.1.50";
const NODES = { pve1: "100.64.0.1", pve2: "100.64.0.2", pve3: "100.64.0.3", pve4: "100.64.0.4" };
type Name = keyof typeof NODES;

/** pve1 and pve4 share a site. All sites use the same subnet. */
const LANS = [["pve1", "pve4"], ["pve2"], ["pve3"]].map((nodes, index) => ({
  id: index + 1,
  subnet: "192.168.1.0/24",
  gateway: "192.168.1.1",
  gatewayMac: `02:00:00:00:00:0${index + 1}`,
  bridges: Object.fromEntries(nodes.map((node) => [node, "vmbr0"])),
}));

interface Guest {
  readonly on: Name;
  readonly bridge?: string;
  readonly card?: Partial<Card>;
  readonly more?: string;
}

interface Situation {
  /** Their VMIDs count from 100. */
  readonly guests?: readonly Guest[];
  readonly statuses?: Partial<Record<Name, Partial<NetworkStatus>>>;
  readonly nodes?: Partial<Record<Name, Partial<NetworkNode>>>;
  /** By their path below /etc/pve. */
  readonly files?: Readonly<Record<string, string>>;
  readonly table?: Partial<NetworkTable>;
  readonly facts?: Partial<NetworkFacts>;
}

const macOf = (index: number) => `bc:24:11:00:01:0${index}`;
const offsite = (on: Name, card: Partial<Card> = {}): Guest => ({
  on,
  bridge: `tmx${card.lan ?? 1}`,
  card: { offsite: { original: "virtio,bridge=vmbr0" }, ...card },
});
const OFFLINE = { isOnline: false, service: undefined };
const IDLE = {
  schemaVersion: 1 as const,
  atMs: NOW,
  bridges: [],
  routes: [],
  seenRoutes: [],
  proxied: [],
  conflicts: [],
};
const advertising = (ageS: number, state: "active" | "unconfirmed" = "unconfirmed") => ({
  routes: [{ address: ADDRESS, lan: 1, state, sinceMs: NOW - ageS * 1000 }],
});
const seeing = (via: string) => ({ seenRoutes: [{ address: ADDRESS, via }] });
const device = (id: number, routes: string[] = [], online = true) => ({
  ...{ id: String(id), name: `pve${id}`, dnsName: "", address: `100.64.0.${id}`, tags: [] },
  ...{ routes, online, path: { kind: "unknown" } as const, keyExpiry: undefined },
});

function problems({ guests = [{ on: "pve1" }], statuses, nodes, files = {}, table, facts }: Situation) {
  const cards = guests.map(({ card }, index) => {
    return { guest: String(100 + index), key: "net0", mac: macOf(index), lan: 1, address: ADDRESS, ...card };
  });
  const setups = guests.map(({ on, bridge = "vmbr0", more = "" }, index) => {
    const id = String(100 + index);
    const known = {
      id,
      home: on,
      tool: "qm" as const,
      ha: requestedState(files["ha/resources.cfg"] ?? "", id),
    };
    return setupOf(known, `net0: virtio=${macOf(index)},bridge=${bridge}\n${more}`, []);
  });
  return findNetworkProblems({
    table: { schemaVersion: 1, nodes: NODES, lans: LANS, cards, ...table },
    nodes: (["pve1", "pve2", "pve3", "pve4"] as const).map((name) => ({
      name,
      isOnline: true,
      upMs: 3_600_000,
      dropsTunnel: false,
      service: { state: "active", nowMs: NOW, status: { ...IDLE, ...statuses?.[name] } },
      ...nodes?.[name],
    })),
    configs: { cluster: parseClusterFacts((path) => files[path.replace("/etc/pve/", "")]), guests: setups },
    devices: [1, 2, 3, 4].map((id) => device(id)),
    loginServer: "https://headscale.example.org",
    release: 9,
    ...facts,
  });
}

const found = (situation: Situation) => problems(situation).map(({ id, level }) => `${id} ${level}`);

describe("the route of an offsite guest", () => {
  const guests = [offsite("pve2")];
  const alone = { pve1: OFFLINE, pve3: OFFLINE, pve4: OFFLINE };
  const failing = { error: "tailscaled does not answer" };

  test.each<[string, Situation, string[]]>([
    ["that its node sees", { statuses: { pve2: advertising(600, "active") } }, []],
    ["that only another node sees", { statuses: { pve2: advertising(600), pve3: seeing(NODES.pve2) } }, []],
    ["that nobody sees", { statuses: { pve2: advertising(600) } }, ["route-unapproved broken"]],
    ["that is new", { statuses: { pve2: advertising(20) } }, []],
    [
      "without a witness",
      { statuses: { pve2: advertising(600) }, nodes: alone },
      ["route-unconfirmed advice"],
    ],
    ["that is new and has no witness", { statuses: { pve2: advertising(20) }, nodes: alone }, []],
    [
      "whose witness last looked too early",
      {
        statuses: { pve2: advertising(40), pve3: { atMs: NOW - 25_000 } },
        nodes: { pve1: OFFLINE, pve4: OFFLINE },
      },
      [],
    ],
    [
      "whose only witness has an error",
      { statuses: { pve2: advertising(600), pve3: failing }, nodes: { pve1: OFFLINE, pve4: OFFLINE } },
      ["network-service-error danger", "route-unconfirmed advice"],
    ],
    [
      "that a failed node holds",
      { statuses: { pve2: advertising(600), pve1: seeing(NODES.pve3) }, nodes: { pve3: OFFLINE } },
      ["route-stale broken"],
    ],
    [
      "that another device holds",
      { statuses: { pve2: advertising(600), pve1: seeing("100.64.0.9") } },
      ["route-stale broken"],
    ],
  ])("%s", (_, situation, expected) => expect(found({ guests, ...situation })).toEqual(expected));

  test("the steps that approve it fit the control server, and keep the node's other routes", () => {
    const fix = (facts: Partial<NetworkFacts>) =>
      problems({ guests, statuses: { pve2: advertising(600) }, facts })[0]?.fix;
    expect(fix({ devices: [device(2, ["10.1.0.0/24", '"; reboot'])] })).toContain(
      `Add ${ADDRESS}/32, keep all others, and run: headscale nodes approve-routes --routes "ROUTE,..." --identifier 2`,
    );
    const hosted = fix({ loginServer: "https://controlplane.tailscale.com" });
    expect(hosted).toContain(`"Edit route settings" for pve2, and switch on ${ADDRESS}/32`);
    expect(hosted).not.toContain("headscale");
  });
});

describe("a route that is left over", () => {
  const nodes = { pve2: OFFLINE };
  const seen = seeing(NODES.pve2);

  test.each<[string, Situation, string[]]>([
    ["on a failed node", { nodes, statuses: { pve3: seen } }, ["route-stale broken"]],
    [
      "that the home node is taking over",
      { nodes, statuses: { pve1: { ...advertising(10), ...seen }, pve3: seen } },
      [],
    ],
    [
      "that the home node could not take over",
      { nodes, statuses: { pve1: advertising(90), pve3: seen } },
      ["route-stale broken"],
    ],
    [
      "that the home node has taken over",
      { nodes, statuses: { pve1: advertising(90), pve3: seeing(NODES.pve1) } },
      [],
    ],
    ["on a node that is about to withdraw it", { statuses: { pve3: seen } }, []],
    [
      "on a failed node that still has the guest",
      { nodes, guests: [offsite("pve2")], statuses: { pve3: seen } },
      [],
    ],
    [
      "on the user's own router",
      { statuses: { pve3: seeing("100.64.0.9") }, facts: { devices: [device(9)] } },
      [],
    ],
    [
      "on a node that was removed",
      { statuses: { pve3: seeing("100.64.0.9") }, facts: { devices: [device(9, [], false)] } },
      ["route-stale broken"],
    ],
  ])("%s", (_, situation, expected) => expect(found(situation)).toEqual(expected));

  test("the steps withdraw only that route", () => {
    const facts = { devices: [device(2, [`${ADDRESS}/32`, "10.1.0.0/24"], false)] };
    expect(problems({ nodes, statuses: { pve3: seen }, facts })[0]?.fix).toContain(
      `Leave out ${ADDRESS}/32, keep all others, and run: headscale nodes approve-routes --routes "ROUTE,..." --identifier 2`,
    );
  });
});

describe("an address that is used twice", () => {
  const atHome2: Guest = { on: "pve2", card: { lan: 2 } };
  const conflict = (mac: string) => ({ pve1: { conflicts: [{ address: ADDRESS, lan: 1, mac }] } });

  test.each<[string, Guest[], string[]]>([
    ["at two sites, both at home", [{ on: "pve1" }, atHome2], []],
    ["at two sites, one offsite", [atHome2, offsite("pve3")], ["address-twice advice"]],
    ["at two sites, both offsite", [offsite("pve3"), offsite("pve1", { lan: 2 })], ["address-twice broken"]],
    ["in one LAN", [atHome2, { on: "pve1" }, { on: "pve4" }], ["address-twice advice"]],
    ["in one LAN, one offsite", [{ on: "pve1" }, offsite("pve2")], ["address-twice broken"]],
    ["by a template", [{ on: "pve1" }, { on: "pve1", more: "template: 1\n" }], []],
  ])("%s", (_, guests, expected) => expect(found({ guests })).toEqual(expected));

  test("by a device at home, or by the guest's old instance", () => {
    const guests = [offsite("pve2")];
    expect(problems({ guests, statuses: conflict("02:00:00:00:00:99") })).toMatchObject([
      { id: "address-conflict", what: expect.stringContaining("the device 02:00:00:00:00:99") },
    ]);
    expect(problems({ guests, statuses: conflict(macOf(0)) })[0]?.fix).toStartWith("stop the instance");
    expect(found({ guests: [...guests, { on: "pve1" }], statuses: conflict(macOf(1)) })).toEqual([
      "address-twice broken",
    ]);
  });
});

describe("a guest's bridge", () => {
  const unknown = { address: undefined };
  const replicated = (node: Name) => ({ "replication.cfg": `local: 100-0\n\ttarget ${node}\n` });

  test.each<[string, Guest, string[]]>([
    ["on another node of its site", { on: "pve4" }, []],
    ["on another site's LAN", { on: "pve2" }, ["guest-wrong-lan broken"]],
    ["after a rollback offsite", { ...offsite("pve2"), bridge: "vmbr0" }, ["guest-wrong-lan broken"]],
    ["where the user has mapped it", { on: "pve2", card: { mappedOn: ["pve2"] } }, []],
    ["isolated at home", offsite("pve1"), ["guest-wrong-bridge broken"]],
    ["isolated without a record", { on: "pve2", bridge: "tmx1" }, ["guest-wrong-bridge broken"]],
    ["while it moves", offsite("pve1", { offsite: { original: "", movingMs: NOW } }), []],
    ["offsite without an address", offsite("pve2", unknown), ["guest-address-unknown broken"]],
  ])("%s", (_, guest, expected) => expect(found({ guests: [guest] })).toEqual(expected));

  test("is repaired only if the guest then has a network", () => {
    expect(problems({ guests: [{ on: "pve2" }] })[0]?.canRewire).toBe(true);
    const [lacking] = problems({ guests: [{ on: "pve2", card: unknown }], nodes: { pve1: OFFLINE } });
    expect(lacking?.canRewire).toBeUndefined();
    expect(lacking?.fix).toContain("tailmox migrate 100 pve4");
    expect(problems({ guests: [{ on: "pve2" }], nodes: { pve2: OFFLINE } })[0]?.canRewire).toBeUndefined();
  });

  test("an unknown address matters only if the guest is protected at another site", () => {
    const guests: Guest[] = [{ on: "pve1", card: unknown }];
    expect(found({ guests })).toEqual([]);
    expect(found({ guests, files: replicated("pve4") })).toEqual([]);
    expect(found({ guests, files: replicated("pve2") })).toEqual(["guest-address-unknown advice"]);
  });

  test("HA is reported until a strict rule or group keeps the guest at its site", () => {
    const ha = { "ha/resources.cfg": "vm: 100\n\tstate started\n" };
    const rule = (more: string) => ({
      ...ha,
      "ha/rules.cfg": `node-affinity: web\n\tresources vm:100\n${more}`,
    });
    expect(found({ files: ha })).toEqual(["ha-other-site advice"]);
    expect(found({ files: { ...ha, ...replicated("pve2") } })).toEqual(["ha-other-site danger"]);
    expect(problems({ files: ha })[0]?.fix).toContain(
      "rules add node-affinity site-100 --resources vm:100 \\\n--nodes pve1,pve4 --strict 1",
    );
    expect(problems({ files: ha, facts: { release: 8 } })[0]?.fix).toContain(
      "groupadd site-100 --nodes pve1,pve4 --restricted 1",
    );
    expect(problems({ files: rule("\tnodes pve1:2,pve2\n") })[0]?.fix).toContain(
      "rules set node-affinity web --nodes pve1:2,pve4 --strict 1",
    );
    expect(found({ files: rule("\tnodes pve1:2,pve4\n") })).toEqual(["ha-other-site advice"]);
    expect(found({ files: rule("\tnodes pve1:2,pve4\n\tstrict 1\n") })).toEqual([]);
    const avoiding = (nodes: string) => rule(`\taffinity negative\n\tnodes ${nodes}\n\tstrict 1\n`);
    expect(problems({ files: avoiding("pve2") })[0]?.fix).toContain("web --nodes pve2,pve3 --strict 1");
    expect(found({ files: avoiding("pve2,pve3") })).toEqual([]);
    expect(found({ files: { "ha/resources.cfg": "vm: 100\n\tstate ignored\n" } })).toEqual([]);
  });

  test("an offsite guest is reported while HA may bring it home", () => {
    const guests = [offsite("pve2")];
    const ha = { "ha/resources.cfg": "vm: 100\n\tstate started\n" };
    const rule = "node-affinity: web\n\tresources vm:100\n\tnodes pve2,pve3\n\tstrict 1\n";
    expect(found({ guests, files: ha })).toEqual(["ha-home-site danger"]);
    expect(found({ guests, files: { ...ha, "ha/rules.cfg": rule } })).toEqual([]);
  });
});

test.each<[string, Situation]>([
  ["the firewall", { nodes: { pve2: { dropsTunnel: true } } }],
  ["an HA rule", { files: { "ha/resources.cfg": "vm: 100\n" } }],
  ["an HA group", { files: { "ha/resources.cfg": "vm: 100\n" }, facts: { release: 8 } }],
  ["a guest on the wrong LAN", { guests: [{ on: "pve2" }] }],
])("wrapping does not break the commands for %s", (_, situation) => {
  const lines = problems(situation).flatMap(({ fix }) => fix.split("\n"));
  expect(lines.length).toBeGreaterThan(1);
  for (const line of lines) expect(wrap(line, "   Fix: ", "")).toHaveLength(1);
});

describe("a node's service", () => {
  const service = (state: string, status?: Partial<NetworkStatus>) => ({
    service: { state, nowMs: NOW, status: status && { ...IDLE, ...status } },
  });

  test.each<[string, Partial<NetworkNode>, string[]]>([
    ["that has stopped", service("inactive", {}), ["network-service-down danger"]],
    [
      "that has failed while it has routes",
      service("failed", advertising(600)),
      ["network-service-down broken"],
    ],
    ["that is silent", service("active", { atMs: NOW - 180_000 }), ["network-service-down danger"]],
    ["that is starting at boot", { ...service("activating"), upMs: 20_000 }, []],
    ["that has failed at boot", { ...service("failed"), upMs: 20_000 }, ["network-service-down danger"]],
    ["that reports an error", service("active", { error: "nft failed" }), ["network-service-error danger"]],
    ["on a node that did not answer", { service: undefined }, []],
    ["behind a firewall that drops the tunnel", { dropsTunnel: true }, ["tunnel-blocked danger"]],
  ])("%s", (_, pve2, expected) => expect(found({ nodes: { pve2 } })).toEqual(expected));

  test("that enable has not installed", () => {
    const table = { nodes: { pve1: NODES.pve1, pve2: NODES.pve2 } };
    expect(found({ table, nodes: { pve3: OFFLINE } })).toEqual([
      "network-node-missing danger",
      "network-node-missing advice",
    ]);
    expect(problems({ nodes: { pve2: service("not-found") } })[0]?.fix).toBe("tailmox network enable");
  });
});
