import { expect, test } from "bun:test";
import { forgetAdjustments } from "../../../src/failover/unreplicated/forget.ts";
import { listReplicas } from "../../../src/replication/list.ts";
import { listLines } from "../../../src/replication/list-lines.ts";
import { NETWORK_FILE } from "../../../src/state/records/network.ts";
import { NETWORK_STATUS } from "../../../src/state/records/network-status.ts";
import { cardLine, macOf } from "../../sim/cards.ts";
import { advertisersOf, plugsOf } from "../../sim/guest-network.ts";
import { startGuest } from "../../sim/programs/guests.ts";
import { routesOf } from "../../sim/programs/routes.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { backedUp, KINDS, rehearse, said } from "../failover/backed-up.ts";
import { before, failover, OPTIONS } from "../failover/on-simulator.ts";
import { bringBack, hasRecords, planned } from "../migrate/failed-over.ts";
import { cannotStartOn, editConfig, migrate, prepare } from "../migrate/simulated.ts";
import {
  ADDRESS,
  configOf,
  editTable,
  entryOf,
  expectAtHome,
  expectOffsite,
  killMoves,
  killService,
  missArrival,
  SITES,
  scenario,
  THREE_SITES,
  watchExposure,
} from "./moving.ts";

const TWO_NODES = { nodes: 2, sites: [["pve1"], ["pve2"]] };
const FAILBACK = { target: "pve1", limitMbit: 100 };
const MAPPED = { bridgeMap: new Map([["vmbr0", "vmbr0"]]) };

async function failOverFrom(sim: Simulator, node = "pve1", options = {}) {
  await sim.crash(node);
  return sim.run("pve3", failover({ node, ...options }));
}

for (const [what, spec] of [
  ["a VM", {}],
  ["a container", { kind: "ct" }],
  ["a guest of HA", { ha: true }],
] as const) {
  scenario(
    `${what} keeps its address in a failover, and gets its configuration back`,
    spec,
    async (sim, original) => {
      const exposure = watchExposure(sim);
      const { guests, unrouted } = await failOverFrom(sim);
      expect(guests[0]?.network).toMatchObject([{ card: "net0", kind: "offsite", address: ADDRESS }]);
      expect(unrouted).toEqual([]);
      expect(said(sim)).toContain(`net0 keeps the address ${ADDRESS} on pve2`);
      expect(sim.output.at(-1)).toBe(`routes: confirmed for ${ADDRESS}`);
      await expectOffsite(sim, original);
      await bringBack(sim);
      await migrate(sim, FAILBACK);
      await expectAtHome(sim, original);
      expect(sim.logged(/qm shutdown/)).toEqual([]);
      expect([exposure, hasRecords(sim)]).toEqual([[], false]);
    },
  );

  test(`a second run finishes the failover of ${what}, wherever the first was killed`, async () => {
    const kills = await killMoves(spec, async (sim, original, interrupted) => {
      await sim.crash("pve1");
      await interrupted(failover());
      if (sim.node("pve3").db.guests.get("100")?.node === "pve2") expect(configOf(sim)).toContain("tmx1");
      await sim.run("pve3", failover());
      await expectOffsite(sim, original);
    });
    expect(kills).toBeGreaterThan(8);
  });
}

scenario("the gateway is prepared before the guest is reassigned", {}, async (sim) => {
  let status: string | undefined;
  sim.interceptors.push(() => {
    if (configOf(sim).includes("tmx1")) status ??= sim.node("pve2").read(NETWORK_STATUS.path);
    return undefined;
  });
  await failOverFrom(sim);
  expect(status).toContain(macOf("100"));
});

scenario("a guest starts although its gateway is late, and the failover says so", {}, async (sim) => {
  before(sim, /systemctl start tailmox-takeover/, () => killService(sim));
  const { unrouted } = await failOverFrom(sim);
  expect([plugsOf(sim, "100"), unrouted]).toEqual([["pve2:tmx1"], [ADDRESS]]);
  expect(said(sim)).toContain("NOT prepared, but the guests start anyway");
  expect(said(sim)).toContain("tailmox-network.service is not running there");
  expect(sim.warned).toContain("network");
});

scenario("a service that is only slow is not reported as stopped", {}, async (sim) => {
  before(sim, /systemctl start tailmox-takeover/, () => killService(sim));
  sim.interceptors.push((line) =>
    /^pve2: systemctl is-active tailmox-network/.test(line) ? { stdout: "active\n" } : undefined,
  );
  await failOverFrom(sim);
  expect(said(sim)).toContain("tailmox-network.service is running there");
  expect(sim.warned).toContain("network");
});

scenario("an unapproved route is a warning", {}, async (sim) => {
  routesOf(sim).isApproved = () => false;
  const { outcome, unrouted } = await failOverFrom(sim);
  expect([outcome, unrouted, plugsOf(sim, "100")]).toEqual(["failed over", [ADDRESS], ["pve2:tmx1"]]);
  expect(said(sim)).toContain(`the route to ${ADDRESS} is not confirmed`);
});

test("the last node does not blame the policy for a route that it cannot see", () =>
  simulate(TWO_NODES, async (sim) => {
    await sim.addGuest("100", { address: ADDRESS, replicas: ["pve2"] });
    await sim.enableNetwork();
    // To the node itself, Headscale's silence looks like a missing approval.
    routesOf(sim).isApproved = () => false;
    await sim.crash("pve1");
    const { unrouted } = await sim.run("pve2", failover({ acceptRisks: ["alone"] }));
    expect(unrouted).toEqual([ADDRESS]);
    expect(said(sim)).toContain(`pve2 advertises ${ADDRESS}`);
    expect(said(sim)).not.toContain("policy apply");
  }));

for (const [where, next] of [
  ["its home", "pve1"],
  ["a third site", "pve4"],
] as const)
  scenario(
    `an offsite guest fails over to ${where}`,
    { replicas: ["pve2", "pve4"] },
    async (sim, original) => {
      const exposure = watchExposure(sim);
      await migrate(sim);
      await sim.wait(90_000);
      await sim.runJob(next === "pve1" ? "100-0" : "100-1");
      await failOverFrom(sim, "pve2");
      await (next === "pve1" ? expectAtHome : expectOffsite)(sim, original, next);
      await bringBack(sim, "pve2");
      await migrate(sim, { limitMbit: 100 });
      await expectOffsite(sim, original);
      expect(exposure).toEqual([]);
    },
    THREE_SITES,
  );

scenario(
  "a guest that HA has already started on another site's LAN is isolated",
  { ha: true, replicas: ["pve2"] },
  async (sim, original) => {
    await sim.crash("pve1");
    await missArrival(sim).then(() => sim.wait(60_000));
    expect(plugsOf(sim, "100")).toEqual(["pve2:vmbr0"]);
    await sim.run("pve3", failover());
    await expectOffsite(sim, original);
  },
);

scenario(
  "a guest that HA starts while the plan is waiting is isolated too",
  { ha: true },
  async (sim, original) => {
    cannotStartOn(sim, "pve2");
    await sim.crash("pve1");
    while (sim.node("pve3").db.guests.get("100")?.node !== "pve2") await sim.wait(500);
    before(sim, /systemctl start tailmox-takeover/, () => {
      cannotStartOn(sim);
      startGuest(sim.node("pve2"), "100");
    });
    await sim.run("pve3", failover());
    await expectOffsite(sim, original);
  },
);

const OBSTACLES = [
  [
    "it is the router of",
    (sim: Simulator) =>
      editTable(sim, (table) => ({
        ...table,
        lans: table.lans.map((lan) => ({ ...lan, gatewayMac: macOf("100") })),
      })),
  ],
  ["has been deleted", (sim: Simulator) => sim.node("pve3").write(NETWORK_FILE, undefined)],
  ["is damaged", (sim: Simulator) => sim.node("pve3").write(NETWORK_FILE, "{")],
  [
    "is not enabled on pve2",
    (sim: Simulator) =>
      editTable(sim, (table) => ({ ...table, nodes: { pve1: "100.64.0.1", pve3: "100.64.0.3" } })),
  ],
] as const;

for (const [why, cause] of OBSTACLES)
  for (const [flag, options, plugs] of [
    ["--map-bridge vmbr0=vmbr0", MAPPED, ["pve2:vmbr0"]],
    ["--change-hardware", { changeHardware: true }, []],
  ] as const)
    scenario(
      `"${why}" stops a failover before any change, and ${flag} lifts it`,
      {},
      async (sim, original) => {
        await sim.crash("pve1");
        cause(sim);
        const { outcome, left } = await sim.run("pve3", failover());
        expect([outcome, configOf(sim), hasRecords(sim)]).toEqual(["nothing to do", original, false]);
        expect(left[0]?.why).toMatch(new RegExp(`${why}.*add ${flag}`));
        await sim.run("pve3", failover(options));
        expect([sim.runningOn("100"), plugsOf(sim, "100")]).toEqual([["pve2"], [...plugs]]);
        await sim.wait(10_000);
        expect(advertisersOf(sim, ADDRESS)).toEqual([]);
      },
    );

scenario("a mapped card, and one with a lower MTU, get their settings back", {}, async (sim) => {
  for (const name of ["pve1", "pve3"]) sim.node(name).write("/sys/class/net/vmbr0/mtu", "9000\n");
  sim.node("pve2").write("/sys/class/net/vmbr7/mtu", "9000\n");
  editConfig(sim, (text) => text.replace("vmbr0", "vmbr0,mtu=9000"));
  const original = configOf(sim);
  for (const [options, setting] of [
    [{}, "bridge=tmx1,mtu=1500"],
    [{ bridgeMap: new Map([["vmbr0", "vmbr7"]]) }, "bridge=vmbr7,mtu=9000"],
  ] as const) {
    await failOverFrom(sim, "pve1", options);
    expect(configOf(sim)).toContain(setting);
    await bringBack(sim);
    await migrate(sim, FAILBACK);
    await expectAtHome(sim, original);
    expect([hasRecords(sim), entryOf(sim)?.mappedOn]).toEqual([false, undefined]);
    await sim.wait(90_000);
  }
});

scenario("a pending card and a snapshot are isolated too", {}, async (sim) => {
  const line = cardLine("100", "vm");
  editConfig(sim, (text) => `${text}\n[PENDING]\n${line.replace("\n", ",rate=5\n")}\n[old]\n${line}`);
  await failOverFrom(sim);
  expect(plugsOf(sim, "100")).toEqual(["pve2:tmx1"]);
  // The start has applied the pending card.
  expect(configOf(sim).match(/bridge=.*/g)).toEqual(["bridge=tmx1,rate=5", "bridge=tmx1"]);
});

scenario(
  "--keep-settings leaves a card isolated, and it still returns to its LAN",
  {},
  async (sim, original) => {
    await failOverFrom(sim);
    await bringBack(sim);
    await sim.run("pve3", (cluster, ui) => forgetAdjustments(cluster, { ...OPTIONS, id: "100" }, ui));
    expect(said(sim)).toContain("tailmox network set 100 --home");
    await expectOffsite(sim, original);
    await migrate(sim, FAILBACK);
    await expectAtHome(sim, original);
  },
);

scenario("a test failover touches neither the table nor a bridge", {}, async (sim) => {
  const table = sim.node("pve3").read(NETWORK_FILE);
  const ports: unknown[] = [];
  sim.interceptors.push(() => void ports.push(...sim.node("pve2").ports));
  expect((await sim.run("pve3", rehearse()))?.guests).toMatchObject([{ ok: true }]);
  expect([ports, sim.node("pve3").read(NETWORK_FILE)]).toEqual([[], table]);
});

test.each(KINDS.map((kind) => [...kind]))("%s from a backup keeps its address", (_, kind, type) =>
  simulate(SITES, async (sim) => {
    sim.addresses.set(macOf("100"), ADDRESS);
    await backedUp(
      sim,
      kind === "ct" ? "ct" : "vm",
      type === "pbs" ? "pbs" : "nfs",
      cardLine("100", kind === "ct" ? "ct" : "vm"),
    );
    await sim.enableNetwork();
    sim.node("pve3").write("/proc/meminfo", "MemAvailable: 1000 kB\n");
    const exposure = watchExposure(sim);
    const { left, unrouted } = await failOverFrom(sim);
    expect([left, unrouted, plugsOf(sim, "100"), exposure]).toEqual([[], [], ["pve2:tmx1"], []]);
    expect(advertisersOf(sim, ADDRESS)).toEqual(["pve2"]);
  }),
);

test("a guest that failed over before the feature was enabled fails back to its own LAN", () =>
  simulate(SITES, async (sim) => {
    await prepare(sim, { address: ADDRESS });
    const original = configOf(sim);
    await failOverFrom(sim);
    expect(said(sim)).toMatch(/plugged into that site's LAN.*tailmox network enable/);
    expect(plugsOf(sim, "100")).toEqual(["pve2:vmbr0"]);
    await bringBack(sim);
    await sim.enableNetwork();
    expect(await planned(sim)).not.toContain("isolated");
    await migrate(sim, FAILBACK);
    await sim.wait(70_000);
    await expectAtHome(sim, original);
  }));

test("the protection list says whether a guest will be reachable", () =>
  simulate(SITES, async (sim) => {
    const list = async () => {
      const rows = await sim.run("pve3", listReplicas);
      const text = listLines(rows, sim.clock.now()).join(" ").replace(/\s+/g, " ");
      return { text, reachable: rows.map(({ protection }) => protection?.reachable) };
    };
    await prepare(sim, { address: ADDRESS });
    await sim.addGuest("101", { replicas: ["pve2"], config: cardLine("101", "vm") });
    await sim.addGuest("102", { replicas: ["pve3"], address: "192.168.1.52" });
    expect(await list()).toEqual({
      text: expect.stringContaining("tailmox network enable"),
      reachable: [null, null, null],
    });
    await sim.enableNetwork();
    const { text, reachable } = await list();
    expect(reachable).toEqual([true, false, true]);
    for (const part of [
      `net0 stays reachable as ${ADDRESS}`,
      "NOT REACHABLE there: the address of net0 is not known",
      "net0 stays on its LAN",
      "1 guest would start, but not be reachable.",
      "Fix 101: tailmox network set 101 --card net0 --address ADDRESS",
    ])
      expect(text).toContain(part);
  }));

scenario(
  "a guest that HA recovers needs no command",
  { ha: true, replicas: ["pve2"] },
  async (sim, original) => {
    await sim.crash("pve1");
    await sim.wait(240_000);
    await expectOffsite(sim, original);
  },
);
