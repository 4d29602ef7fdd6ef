import { expect, test } from "bun:test";
import { type NodeView, whyElsewhere } from "../../../src/start-guests/witnesses.ts";
import type { Decision } from "../../../src/state/records/decisions.ts";
import { NETWORK_STATE } from "../../../src/state/records/network.ts";
import { NEEDED_STATE } from "../../../src/state/records/no-quorum.ts";
import { SETTINGS_STATE } from "../../../src/state/records/settings.ts";
import { bootIsolated, setStartMode } from "../../sim/isolated-boot.ts";
import { addRouter } from "../../sim/programs/routers.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";

const SITES = { sites: [["pve1"], ["pve2"], ["pve3"]] };
const running = (sim: Simulator) => [...sim.node("pve1").running.keys()].sort();

test.each([
  ["all", ["100", "101"]],
  ["tagged", ["101"]],
  ["off", []],
] as const)("the setting %s starts %j, and Proxmox the others once there is quorum", (mode, started) =>
  simulate({}, async (sim) => {
    await sim.addGuest("100");
    await sim.addGuest("101", { kind: "ct", config: "tags: dns;Tailmox-Start-Without-Quorum\n" });
    await sim.addGuest("102", { config: "tags: tailmox-start-without-quorum;tailmox-wait-for-quorum\n" });
    await sim.addGuest("103", { config: "onboot: 0\ntags: tailmox-start-without-quorum\n" });
    await setStartMode(sim, mode);
    await bootIsolated(sim, "pve1", 40_000);
    expect(running(sim)).toEqual([]);
    await sim.wait(20_000);
    expect(running(sim)).toEqual([...started]);
    await sim.partition();
    await sim.wait(20_000);
    expect(running(sim).slice(0, 3)).toEqual(["100", "101", "102"]);
  }),
);

test("of the guests with HA, shared storage or a lock, only that of an interrupted backup is started", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { ha: true });
    await sim.addGuest("101", { disks: ["local-zfs", "shared"] });
    await sim.addGuest("102", { kind: "ct", running: false, config: "mp1: /mnt/nas,mp=/nas,shared=1\n" });
    const states = [
      "lock: migrate",
      "lock: rollback",
      "vmstate: local-zfs:vm-105-state",
      "template: 1",
      "lock: backup",
    ];
    for (const [index, line] of states.entries())
      await sim.addGuest(String(103 + index), { running: false, config: `${line}\n` });
    await setStartMode(sim, "all");
    await bootIsolated(sim, "pve1");
    expect(sim.logged(/NoQuorum \S+ start/)).toEqual([expect.stringContaining("start 107")]);
    expect(sim.log.join("\n")).toMatch(/103 is not started without quorum, because it was migrating/);
    expect(running(sim)).toEqual(["107"]);
  }));

test("the node's delay, the order and the delays hold, also when quorum returns during one", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { config: "startup: order=3\n" });
    await sim.addGuest("101", { config: "startup: order=2,up=60\n" });
    await sim.addGuest("102", { config: "startup: order=1,up=30\n" });
    sim.node("pve1").write("/etc/pve/nodes/pve1/config", "startall-onboot-delay: 100\n");
    await setStartMode(sim, "all");
    await bootIsolated(sim, "pve1", 95_000);
    expect(running(sim)).toEqual([]);
    await sim.wait(30_000);
    expect(running(sim)).toEqual(["102"]);
    await sim.wait(20_000);
    await sim.partition();
    await sim.wait(20_000);
    expect(running(sim)).toEqual(["101", "102"]);
    await sim.wait(150_000);
    expect(sim.logged(/guest 100 starts/)).toEqual([expect.stringContaining("at boot")]);
  }));

test("a guest that fails to start does not hold back the next", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { config: "startup: order=1\n" });
    await sim.addGuest("101");
    await setStartMode(sim, "all");
    sim.interceptors.push((line) =>
      /qm start 100/.test(line) ? { exitCode: 1, stderr: "no bridge" } : undefined,
    );
    await bootIsolated(sim, "pve1");
    expect(running(sim)).toEqual(["101"]);
    expect(sim.log.join("\n")).toMatch(/guest 100 did not start: qm start 100 failed.*no bridge/);
  }));

test("a router and the guests before it start at once, and after the wait if their record is damaged", () =>
  simulate(SITES, async (sim) => {
    await addRouter(sim, "100", { config: "startup: order=2\n" });
    await sim.addGuest("101", { config: "startup: order=1\n" });
    await sim.addGuest("102", { config: "startup: order=2\n" });
    await setStartMode(sim, "all");
    await bootIsolated(sim, "pve1", 15_000);
    expect(running(sim)).toEqual(["100", "101"]);
    await sim.partition();
    sim.node("pve1").write(NEEDED_STATE.path, "{");
    sim.node("pve1").sync();
    await bootIsolated(sim, "pve1", 320_000);
    expect(running(sim)).toEqual(["100", "101", "102"]);
  }));

test("damaged settings start nothing, and do not hold back Proxmox", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100");
    await setStartMode(sim, "all");
    sim.node("pve1").write(SETTINGS_STATE.path, "{");
    sim.node("pve1").sync();
    await bootIsolated(sim, "pve1");
    expect(running(sim)).toEqual([]);
    await sim.partition();
    await sim.wait(10_000);
    expect(running(sim)).toEqual(["100"]);
  }));

test("a guest whose move was interrupted waits until quorum lets its bridges be corrected", () =>
  simulate(SITES, async (sim) => {
    await sim.addGuest("100", { address: "192.168.1.50" });
    await sim.addGuest("101", { address: "192.168.1.51" });
    await sim.enableNetwork();
    await setStartMode(sim, "all");
    const node = sim.node("pve1");
    const table = JSON.parse(node.read(NETWORK_STATE.path) ?? "");
    const original = /^net0: (.*)/m.exec(node.read("/etc/pve/nodes/pve1/qemu-server/100.conf") ?? "")?.[1];
    table.cards[0].offsite = { original, movingMs: sim.clock.now() };
    node.write(NETWORK_STATE.path, JSON.stringify(table));
    node.sync();
    await bootIsolated(sim, "pve1");
    expect(running(sim)).toEqual(["101"]);
    expect(node.units.get("tailmox-network-boot.service")?.process?.isAlive).toBe(true);
  }));

test("a node that answers over SSH prevents the start of a guest that has moved", () =>
  simulate({}, async (sim) => {
    for (const id of ["100", "101"]) await sim.addGuest(id);
    await setStartMode(sim, "all");
    await sim.crash("pve1");
    const path = (node: string) => `/etc/pve/nodes/${node}/qemu-server/100.conf`;
    const text = sim.node("pve2").read(path("pve1"));
    sim.node("pve2").write(path("pve1"), undefined);
    sim.node("pve2").write(path("pve2"), text);
    await bootIsolated(sim, "pve1", 25_000);
    sim.node("pve1").stillConnects = "out";
    await sim.wait(90_000);
    expect(running(sim)).toEqual(["101"]);
  }));

test("a router's start waits briefly for the answers of the other nodes", () =>
  simulate(SITES, async (sim) => {
    await addRouter(sim, "100");
    await setStartMode(sim, "all");
    await bootIsolated(sim, "pve1", 4_500);
    expect(sim.logged(/NoQuorum qm start/)).toEqual([]);
  }));

test("quorum that comes during the last checks leaves the start to Proxmox", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100");
    await setStartMode(sim, "all");
    await bootIsolated(sim, "pve1", 30_000);
    sim.interceptors.push((line) => {
      if (!line.includes("no-quorum.pl")) return undefined;
      sim.node("pve1").island = 0;
      sim.node("pve1").startService("corosync");
      sim.formRings();
      return undefined;
    });
    await sim.wait(60_000);
    expect([running(sim), sim.logged(/NoQuorum qm start/)]).toEqual([["100"], []]);
  }));

const madeOn = { node: "pve2", boot: "", uptimeMs: 0, timeMs: 0 };
const away: Decision = { guest: "100", node: "pve3", id: "a", replaces: [], madeOn };
const back: Decision = { ...away, node: "pve1", id: "b", replaces: ["a"] };
const ownedBy = (node: string) => new Map([["100", node]]);

test.each<[string, Partial<NodeView>, Decision | undefined, string | undefined]>([
  ["agrees", {}, undefined, undefined],
  ["runs it", { running: ["100"] }, undefined, "it runs on pve2"],
  [
    "has seen a failover begin",
    { decisions: [away] },
    undefined,
    "pve2 knows that it was failed over to pve3",
  ],
  ["has seen it move", { owners: ownedBy("pve3") }, undefined, "pve2 knows that it has moved to pve3"],
  ["has missed its return", { owners: ownedBy("pve3"), decisions: [away] }, back, undefined],
  ["has missed its creation", { owners: new Map() }, undefined, undefined],
  [
    "has quorum and lacks it",
    { owners: new Map(), isQuorate: true },
    undefined,
    "pve2 knows that it was deleted",
  ],
])("a guest's start when another node %s", (_, known, own, reason) => {
  const view = {
    node: "pve2",
    isQuorate: false,
    owners: ownedBy("pve1"),
    running: [],
    decisions: [],
    ...known,
  };
  expect(whyElsewhere({ id: "100", home: "pve1" }, own, view)).toBe(reason);
});
