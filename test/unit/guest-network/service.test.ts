import { expect, test } from "bun:test";
import { uninstallNetwork } from "../../../src/guest-network/unit.ts";
import { untilPrepared, untilRouted } from "../../../src/guest-network/wait.ts";
import { afterServiceStop } from "../../../src/services/network.ts";
import { NETWORK_COPY, NETWORK_FILE, type NetworkTable } from "../../../src/state/records/network.ts";
import { NETWORK_UNIT } from "../../../src/state/records/network-status.ts";
import { macOf } from "../../sim/cards.ts";
import { advertisersOf, plugsOf, proxiesOf, statusOf } from "../../sim/guest-network.ts";
import { addBackupStorage, backUp, backupsOf } from "../../sim/programs/backups.ts";
import { migrateGuest, moveConfig, startGuest } from "../../sim/programs/guests.ts";
import { stackOn } from "../../sim/programs/kernel.ts";
import { routesOf } from "../../sim/programs/routes.ts";
import { isActive, startUnit, stopUnit } from "../../sim/programs/systemd.ts";
import { type Layout, type Simulator, simulate } from "../../sim/simulator.ts";

const ADDRESS = "192.168.1.50";
const ROUTE = `${ADDRESS}/32`;

function editTable(sim: Simulator, edit: (table: NetworkTable) => void, on = "pve3"): void {
  const table = JSON.parse(sim.node(on).read(NETWORK_FILE) ?? "");
  edit(table);
  sim.node(on).write(NETWORK_FILE, JSON.stringify(table));
}

/** Prepares a move as the commands do. */
async function markOffsite(sim: Simulator, id: string, target: string): Promise<void> {
  const node = sim.node(target);
  let lan = 0;
  editTable(sim, ({ cards }) => {
    for (const card of cards.filter(({ guest }) => guest === id)) {
      card.offsite = {
        original: `virtio=${macOf(id).toUpperCase()},bridge=vmbr0`,
        movingMs: sim.clock.now(),
      };
      lan = card.lan;
    }
  });
  await sim.run(target, ({ here }) => untilPrepared(here, [{ mac: macOf(id) }]));
  const { path = "" } = node.db.guests.get(id) ?? {};
  node.write(path, node.read(path)?.replace("vmbr0", `tmx${lan}`));
}

async function moveOffsite(sim: Simulator, id = "100", from = "pve1", to = "pve2"): Promise<void> {
  await markOffsite(sim, id, to);
  await migrateGuest(sim.node(from), id, sim.node(to), true);
  await sim.wait(1_000);
  editTable(sim, ({ cards }) => {
    for (const { offsite } of cards) delete offsite?.movingMs;
  });
  for (const node of sim.nodes) node.sync();
}

function enabled(body: (sim: Simulator) => Promise<void>, layout: Layout = {}) {
  return simulate({ sites: [["pve1"], ["pve2"], ["pve3"]], ...layout }, async (sim) => {
    await sim.addGuest("100", { address: ADDRESS, disks: ["shared"] });
    await sim.enableNetwork();
    await body(sim);
  });
}

const offsite = (body: (sim: Simulator) => Promise<void>) =>
  enabled(async (sim) => {
    await moveOffsite(sim);
    await body(sim);
  });
const served = (sim: Simulator) => [advertisersOf(sim, ADDRESS), proxiesOf(sim, ADDRESS)];
const confirm = (sim: Simulator) =>
  sim.run("pve1", (cluster) => untilRouted(cluster, "pve2", [{ address: ADDRESS }]));

test("route and proxy follow within a second of the configuration's move, and not before it", () =>
  enabled(async (sim) => {
    await markOffsite(sim, "100", "pve2");
    await sim.wait(5_000);
    expect(served(sim)).toEqual([[], []]);
    await migrateGuest(sim.node("pve1"), "100", sim.node("pve2"), true);
    await sim.wait(1_000);
    expect(advertisersOf(sim, ADDRESS)).toEqual(["pve2"]);
    await sim.wait(500);
    expect(served(sim)).toEqual([["pve2"], ["pve1"]]);
    expect(plugsOf(sim, "100")).toEqual(["pve2:tmx1"]);
    expect(await confirm(sim)).toEqual([]);
  }));

const idle = (body: (sim: Simulator) => Promise<void>) =>
  enabled(async (sim) => {
    await sim.wait(21 * 60_000);
    await body(sim);
  });

test("an idle service starts few programs, and keeps reporting", () =>
  idle(async (sim) => {
    const started: string[] = [];
    sim.interceptors.push((line) => void started.push(line));
    for (let step = 0; step < 60; step++) {
      await sim.wait(10_000);
      expect(sim.clock.now() - (statusOf(sim.node("pve1"))?.atMs ?? 0)).toBeLessThan(32_000);
    }
    expect(started.filter((line) => /^pve1: (?:ip|nft|tailscale|sysctl)/.test(line)).length).toBeLessThan(40);
  }));

test("a service is not idle before tailscaled has heard of the routes", () =>
  enabled(async (sim) => {
    const stdout = JSON.stringify({ Version: "1.102.3", BackendState: "Starting", Self: {} });
    let askedMs = 0;
    sim.interceptors.push((line) => {
      if (line !== "pve1: tailscale status --json") return undefined;
      askedMs = sim.clock.now();
      return { stdout };
    });
    await sim.wait(7 * 60_000);
    expect(sim.clock.now() - askedMs).toBeLessThan(30_000);
  }));

test("an idle service prepares a move within a second", () =>
  idle(async (sim) => {
    const startedMs = sim.clock.now();
    await markOffsite(sim, "100", "pve2");
    expect(sim.clock.now() - startedMs).toBeLessThan(1_100);
  }));

test("an idle service restores a deleted bridge, and closes the host to a guest that is plugged into one", () =>
  idle(async (sim) => {
    const node = sim.node("pve1");
    stackOn(node).links.delete("tmx2");
    node.write("/sys/class/net/tmx2/mtu", undefined);
    await sim.wait(5_000);
    expect(stackOn(node).links.has("tmx2")).toBe(true);
    await sim.wait(60_000);
    await sim.exec(node, node.system, ["ip", "link", "set", "dev", "tap100i0", "master", "tmx2"]);
    await sim.wait(5_000);
    expect(stackOn(node).rules).toContain('iifname "tmx2" drop');
  }));

test("an idle service learns a new address, and forgets a card that was removed", () =>
  idle(async (sim) => {
    const [node, path] = [sim.node("pve1"), "/etc/pve/nodes/pve1/qemu-server/100.conf"];
    sim.addresses.set(macOf("100"), "192.168.1.77");
    await sim.wait(35_000);
    expect(node.read(NETWORK_FILE)).toContain("192.168.1.77");
    await sim.wait(4 * 60_000);
    node.write(path, node.read(path)?.replace(/^net0.*\n/m, ""));
    await sim.wait(35_000);
    expect(node.read(NETWORK_FILE)).not.toContain(macOf("100"));
  }));

test("only a node that no longer carries a guest's packets forgets its connections", () =>
  offsite(async (sim) => {
    expect(sim.logged(/conntrack/)).toEqual([]);
    await migrateGuest(sim.node("pve2"), "100", sim.node("pve3"), true);
    await sim.wait(60_000);
    expect(sim.logged(/conntrack/)).toEqual(
      ["src", "dst"].map((side) => `pve2: conntrack --delete --proto tcp --orig-${side} ${ADDRESS}`),
    );
  }));

test("a route that is not approved stays unconfirmed", () =>
  enabled(async (sim) => {
    routesOf(sim).isApproved = () => false;
    await moveOffsite(sim);
    expect(await confirm(sim)).toEqual([{ address: ADDRESS }]);
    expect(statusOf(sim.node("pve2"))?.routes).toMatchObject([{ state: "unconfirmed" }]);
  }));

test("neither idling nor a restart of the service, tailscaled or pve-cluster changes routes or lasting files", () =>
  offsite(async (sim) => {
    await sim.wait(60_000);
    sim.log.length = 0;
    const node = sim.node("pve2");
    for (const service of ["tailscaled", "pve-cluster"]) {
      node.stopService(service);
      stopUnit(node, NETWORK_UNIT);
      startUnit(node, NETWORK_UNIT);
      await sim.wait(10_000);
      node.startService(service);
      await sim.wait(60_000);
    }
    expect(sim.logged(/tailscale set|write \/(?:etc|var)|systemctl stop/)).toEqual([]);
    expect(served(sim)).toEqual([["pve2"], ["pve1"]]);
    expect(statusOf(node)?.error).toBeUndefined();
  }));

test.each([[["10.1.0.0/16", "0.0.0.0/0", "::/0"]], [[ROUTE]]])("the owner's routes %p stay", (routes) =>
  enabled(async (sim) => {
    const [node, { advertised }] = [sim.node("pve2"), routesOf(sim)];
    advertised.set(node, routes);
    await moveOffsite(sim);
    expect(new Set(advertised.get(node))).toEqual(new Set([...routes, ROUTE]));
    await sim.run("pve2", ({ here }) => uninstallNetwork(here));
    expect(advertised.get(node)).toEqual(routes);
    expect([...node.files.keys()].filter((path) => /tailmox.network|tmx/.test(path))).toEqual([]);
  }),
);

test("a node withdraws without quorum, and has its bridges after a boot without quorum", () =>
  offsite(async (sim) => {
    await sim.partition("pve2");
    expect(advertisersOf(sim, ADDRESS)).toEqual([]);
    await sim.partition();
    expect(advertisersOf(sim, ADDRESS)).toEqual(["pve2"]);
    await sim.crash("pve2");
    await sim.partition("pve2");
    sim.node("pve2").boot();
    await sim.wait(1_000);
    expect(advertisersOf(sim, ADDRESS)).toEqual([]);
    expect(statusOf(sim.node("pve2"))?.bridges).toEqual([1, 3]);
  }));

test.each([60_000, 70_000, 80_000])(
  "a route that could not be withdrawn for %d ms goes soon after tailscaled answers",
  (ms) =>
    offsite(async (sim) => {
      let isDown = true;
      sim.interceptors.push((line) =>
        isDown && line.startsWith("pve2: tailscale") ? { exitCode: 1 } : undefined,
      );
      await sim.partition("pve2");
      await sim.wait(ms);
      expect(advertisersOf(sim, ADDRESS)).toEqual(["pve2"]);
      isDown = false;
      await sim.wait(6_000);
      expect(advertisersOf(sim, ADDRESS)).toEqual([]);
    }),
);

test("the home node takes over the route of a dead node until that node returns", () =>
  offsite(async (sim) => {
    await sim.crash("pve2");
    moveConfig(sim.node("pve1"), "100", "pve1");
    await sim.wait(120_000);
    // The service has also put the card back on its LAN.
    startGuest(sim.node("pve1"), "100");
    expect(plugsOf(sim, "100")).toEqual(["pve1:vmbr0"]);
    expect(routesOf(sim).primaryOf(ROUTE)?.name).toBe("pve1");
    await sim.boot("pve2");
    await sim.wait(30_000);
    expect(served(sim)).toEqual([[], []]);
  }));

test("a node that returns with the old instance is no proxy until that has stopped", () =>
  enabled(async (sim) => {
    await sim.partition("pve1");
    await markOffsite(sim, "100", "pve2");
    moveConfig(sim.node("pve2"), "100", "pve2");
    // It does not answer the proxy's probe, as when it is paused.
    sim.addresses.clear();
    await sim.partition();
    await sim.wait(20_000);
    expect(served(sim)).toEqual([["pve2"], []]);
    sim.node("pve1").running.delete("100");
    await sim.wait(7_000);
    expect(served(sim)).toEqual([["pve2"], ["pve1"]]);
  }));

test("two offsite guests with one address are reported, and neither is advertised", () =>
  enabled(
    async (sim) => {
      await sim.addGuest("101", { on: "pve3", address: ADDRESS, disks: ["shared"] });
      await sim.wait(40_000);
      await moveOffsite(sim);
      await moveOffsite(sim, "101", "pve3", "pve1");
      expect(advertisersOf(sim, ADDRESS)).toEqual([]);
      expect(statusOf(sim.node("pve2"))?.duplicates).toEqual([{ address: ADDRESS, guests: ["100", "101"] }]);
    },
    { equalSubnets: true },
  ));

test.each([["{"], [undefined]])(
  "a table that has become %p changes nothing, and the advice restores it",
  (text) =>
    offsite(async (sim) => {
      const node = sim.node("pve2");
      await sim.wait(2_000);
      node.write(NETWORK_FILE, text);
      await sim.wait(60_000);
      expect(served(sim)).toEqual([["pve2"], ["pve1"]]);
      expect(statusOf(node)?.error).toContain(`cp ${NETWORK_COPY} ${NETWORK_FILE}`);
      node.write(NETWORK_FILE, node.read(NETWORK_COPY));
      await sim.wait(2_000);
      expect(statusOf(node)?.error).toBeUndefined();
    }),
);

test("the public addresses of the nodes and of the site are closed, also while they cannot be read", () =>
  offsite(async (sim) => {
    const devices = [{ ifname: "eno2", addr_info: [{ local: "203.0.113.10" }] }];
    const Self = { Addrs: ["198.51.100.20:41641", "192.168.2.10:41641", "[2001:db8::1]:41641", "; accept"] };
    const answers = new Map<string, unknown>([
      ["pve3: ip -json -details address show", devices],
      ["pve2: tailscale status --json", { Version: "1.102.3", BackendState: "Running", Self }],
    ]);
    sim.interceptors.push((line) =>
      answers.has(line) ? { stdout: JSON.stringify(answers.get(line)) } : undefined,
    );
    const closed = () => [...(stackOn(sim.node("pve2")).rules.match(/(?<=daddr )[^/\n]+(?= reject)/g) ?? [])];
    await sim.wait(60_000);
    expect(closed()).toEqual(["203.0.113.10", "198.51.100.20"]);
    answers.set("pve3: ip -json -details address show", "unreadable");
    Self.Addrs = [];
    await sim.wait(60_000);
    expect(closed()).toEqual(["203.0.113.10", "198.51.100.20"]);
  }));

test("flushed firewall rules are restored within seconds", () =>
  offsite(async (sim) => {
    await sim.wait(70_000);
    const { tables } = stackOn(sim.node("pve2"));
    tables.clear();
    await sim.wait(7_000);
    expect(tables.size).toBeGreaterThan(0);
  }));

test("a move that was killed is reverted after three minutes", () =>
  enabled(async (sim) => {
    const config = () => sim.node("pve1").read("/etc/pve/nodes/pve1/qemu-server/100.conf");
    await markOffsite(sim, "100", "pve2");
    await sim.wait(150_000);
    expect(config()).toContain("bridge=tmx1");
    await sim.wait(70_000);
    expect(config()).toContain("bridge=vmbr0");
  }));

test("the services uninstall themselves when the table is disabled", () =>
  enabled(async (sim) => {
    editTable(sim, (table) => Object.assign(table, { disabled: true }));
    await sim.wait(40_000);
    expect(sim.nodes.filter((node) => isActive(node, NETWORK_UNIT))).toEqual([]);
    expect(sim.node("pve1").read(NETWORK_FILE)).toBeUndefined();
  }));

test.each([
  ["running", ["pve2"]],
  ["stopping", []],
])("after the service has stopped on a system that is %s, the route is advertised by %p", (stdout, nodes) =>
  offsite(async (sim) => {
    sim.interceptors.push((line) => (line.endsWith("is-system-running") ? { stdout } : undefined));
    stopUnit(sim.node("pve2"), NETWORK_UNIT);
    await sim.run("pve2", afterServiceStop);
    expect(advertisersOf(sim, ADDRESS)).toEqual(nodes);
  }),
);

async function restoreOn(sim: Simulator, name: string): Promise<void> {
  const node = sim.node(name);
  node.running.delete("100");
  await sim.exec(node, node.system, [
    "qmrestore",
    ...backupsOf(sim, "100"),
    "100",
    "--force",
    "1",
    "--storage",
    "local-zfs",
  ]);
  await sim.wait(70_000);
  startGuest(node, "100");
  await sim.wait(5_000);
}

test("an offsite guest keeps its address and its bridge when a backup from home is restored over it", () =>
  enabled(async (sim) => {
    addBackupStorage(sim);
    backUp(sim, "100");
    await moveOffsite(sim);
    await restoreOn(sim, "pve2");
    expect([plugsOf(sim, "100"), ...served(sim)]).toEqual([["pve2:tmx1"], ["pve2"], ["pve1"]]);
  }));

test("a guest starts at home from a backup that was taken offsite", () =>
  offsite(async (sim) => {
    addBackupStorage(sim);
    backUp(sim, "100");
    sim.node("pve2").running.delete("100");
    moveConfig(sim.node("pve1"), "100", "pve1");
    await sim.wait(7 * 60_000);
    await restoreOn(sim, "pve1");
    expect(plugsOf(sim, "100")).toEqual(["pve1:vmbr0"]);
  }));
