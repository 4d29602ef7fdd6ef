import { expect, test } from "bun:test";
import { confirmRoutes } from "../../../src/guest-network/confirm.ts";
import { repairCards } from "../../../src/guest-network/rewire.ts";
import { NETWORK_COPY, NETWORK_FILE } from "../../../src/state/records/network.ts";
import { NETWORK_STATUS, NETWORK_UNIT } from "../../../src/state/records/network-status.ts";
import { migrateBack, planEvacuation } from "../../../src/upgrade/migrations.ts";
import { advertisersOf, plugsOf } from "../../sim/guest-network.ts";
import { migrateGuest } from "../../sim/programs/guests.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { before, errorOf, expectRefusal, failing } from "../failover/on-simulator.ts";
import { planned } from "../migrate/failed-over.ts";
import {
  cannotStartOn,
  editConfig,
  migrate,
  migration,
  prepare,
  shutsDownSlowly,
  stateOf,
} from "../migrate/simulated.ts";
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

const LIVE = { limitMbit: 100 };
const HOME = { target: "pve1" };
const WAYS = [
  ["live", {}, LIVE],
  ["with a restart", {}, {}],
  ["as a container", { kind: "ct" }, {}],
  ["live through HA", { ha: true }, LIVE],
  ["with a restart although HA manages it", { ha: true }, {}],
] as const;

/** A job is reversed about a minute after its guest has moved. */
const untilReversed = (sim: Simulator) => sim.wait(90_000);

for (const [way, spec, request] of WAYS) {
  scenario(`a guest migrates offsite and home ${way}`, spec, async (sim, original) => {
    const exposure = watchExposure(sim);
    expect((await migrate(sim, request)).at(-1)).toBe(`confirmed for ${ADDRESS}`);
    await expectOffsite(sim, original);
    await untilReversed(sim);
    await migrate(sim, { ...request, ...HOME });
    await expectAtHome(sim, original);
    expect(exposure).toEqual([]);
    expect(sim.logged(/: (qm|pct) set /)).toEqual([]);
    expect(sim.logged(/ shutdown 100/).length).toBe(request === LIVE ? 0 : 2);
  });

  for (const isHomeward of [false, true])
    test(`a second run finishes a migration ${isHomeward ? "home" : "offsite"} ${way}, wherever the first was killed`, async () => {
      const given = { ...request, ...(isHomeward && HOME) };
      const kills = await killMoves(spec, async (sim, original, interrupted) => {
        if (isHomeward) await migrate(sim, request).then(() => untilReversed(sim));
        await interrupted((cluster) => migration(cluster, given));
        await sim.wait(60_000);
        await migrate(sim, given);
        await (isHomeward ? expectAtHome : expectOffsite)(sim, original);
      });
      expect(kills).toBeGreaterThan(5);
    });
}

scenario(
  "the target is prepared before the file changes, and that before Proxmox migrates",
  {},
  async (sim) => {
    const seen: unknown[] = [];
    const prepared = () =>
      sim
        .node("pve2")
        .read(NETWORK_STATUS.path)
        ?.includes(entryOf(sim)?.mac ?? "?");
    sim.interceptors.push(() => {
      if (seen.length === 0 && configOf(sim).includes("tmx1"))
        seen.push(prepared(), entryOf(sim)?.offsite?.movingMs);
      return undefined;
    });
    before(sim, /qm migrate/, () => seen.push(configOf(sim).includes("tmx1"), advertisersOf(sim, ADDRESS)));
    await migrate(sim, LIVE);
    expect(seen).toEqual([true, expect.any(Number), true, []]);
  },
);

for (const ha of [false, true])
  scenario(
    `a stopped guest ${ha ? "of HA " : ""}gets its bridge, and stays off`,
    { running: false, ha },
    async (sim, original) => {
      await migrate(sim);
      expect([stateOf(sim), configOf(sim)]).toEqual(["off on pve2", original.replace("vmbr0", "tmx1")]);
      await untilReversed(sim);
      let leaving = "";
      before(sim, /migrate|relocate/, () => (leaving = configOf(sim)));
      await migrate(sim, HOME);
      expect(leaving).toContain("tmx1");
      expect([stateOf(sim), configOf(sim), entryOf(sim)?.offsite]).toEqual([
        "off on pve1",
        original,
        undefined,
      ]);
    },
  );

for (const [way, request] of [
  ["live", LIVE],
  ["restart", {}],
] as const)
  scenario(`a failed ${way} migration is reverted at once, in both directions`, {}, async (sim, original) => {
    const exposure = watchExposure(sim);
    const restore = failing(sim, /qm migrate/);
    expect(await errorOf(migrate(sim, request))).toMatchObject({ code: "E_GUEST_FAILED" });
    await expectAtHome(sim, original);
    restore();
    await migrate(sim, request).then(() => untilReversed(sim));
    failing(sim, /qm migrate/);
    expect(await errorOf(migrate(sim, { ...request, ...HOME }))).toMatchObject({ code: "E_GUEST_FAILED" });
    await expectOffsite(sim, original);
    expect(exposure).toEqual([]);
  });

scenario(
  "a guest that does not start on its target returns to the bridge that it had",
  {},
  async (sim, original) => {
    const exposure = watchExposure(sim);
    cannotStartOn(sim, "pve2");
    await errorOf(migrate(sim));
    await expectAtHome(sim, original);
    cannotStartOn(sim, "pve1");
    await untilReversed(sim).then(() => migrate(sim));
    await untilReversed(sim).then(() => errorOf(migrate(sim, HOME)));
    await expectOffsite(sim, original);
    expect(exposure).toEqual([]);
  },
);

scenario("a shutdown that outlasts the first record changes nothing", {}, async (sim, original) => {
  shutsDownSlowly(sim, 400_000);
  await migrate(sim);
  await expectOffsite(sim, original);
});

scenario(
  "a target that does not prepare the gateway leaves the guest untouched",
  {},
  async (sim, original) => {
    before(sim, /pvesr run/, () => killService(sim));
    expect(await errorOf(migrate(sim))).toMatchObject({ code: "E_NETWORK" });
    expect([stateOf(sim), sim.logged(/shutdown/)]).toEqual(["running on pve1", []]);
    await expectAtHome(sim, original);
  },
);

scenario(
  "the service reverts a live migration that was killed before it began",
  {},
  async (sim, original) => {
    // The command is killed as soon as it has changed the file.
    for (let changes = 1; changes < 20 && !configOf(sim).includes("tmx1"); changes++)
      await sim.runUntilKilled("pve3", changes, (cluster) => migration(cluster, LIVE));
    expect(plugsOf(sim, "100")).toEqual(["pve1:vmbr0"]);
    expect(configOf(sim)).toContain("tmx1");
    await sim.wait(240_000);
    await expectAtHome(sim, original);
  },
);

scenario(
  "a guest moves on to a third site, and from there to another node of its LAN",
  { replicas: ["pve2", "pve3", "pve4"] },
  async (sim, original) => {
    const exposure = watchExposure(sim);
    await migrate(sim, LIVE).then(() => untilReversed(sim));
    await migrate(sim, { ...LIVE, target: "pve4" });
    await expectOffsite(sim, original, "pve4");
    await untilReversed(sim).then(() => migrate(sim, { ...LIVE, target: "pve3" }));
    await expectAtHome(sim, original, "pve3");
    expect(exposure).toEqual([]);
  },
  THREE_SITES,
);

scenario(
  "within a LAN a guest follows the bridge's name, or the table is not touched",
  { replicas: ["pve3"] },
  async (sim, original) => {
    const tables = new Set<string | undefined>();
    sim.interceptors.push(() => void tables.add(sim.node("pve3").read(NETWORK_FILE)));
    await migrate(sim, { ...LIVE, target: "pve3" });
    expect(tables.size).toBe(1);
    sim.node("pve1").write("/sys/class/net/vmbr5/mtu", "1500\n");
    editTable(sim, (table) => ({
      ...table,
      lans: table.lans.map((lan) =>
        lan.id === 1 ? { ...lan, bridges: { ...lan.bridges, pve1: "vmbr5" } } : lan,
      ),
    }));
    await untilReversed(sim).then(() => migrate(sim, { ...LIVE, ...HOME }));
    expect([plugsOf(sim, "100"), configOf(sim)]).toEqual([
      ["pve1:vmbr5"],
      original.replace("vmbr0", "vmbr5"),
    ]);
    expect(entryOf(sim)?.offsite).toBeUndefined();
  },
);

scenario(
  "going home keeps the owner's edits, and leaves no isolated bridge in any section",
  { config: "net1: virtio=BC:24:11:00:09:09,bridge=vmbr0,firewall=1\n" },
  async (sim) => {
    expect(await planned(sim, "pve2")).toContain(
      "net1 has no network on pve2, because the address of net1 is not known",
    );
    await migrate(sim, LIVE).then(() => untilReversed(sim));
    expect(plugsOf(sim, "100")).toEqual(["pve2:tmx1", "pve2:tmx1"]);
    editConfig(sim, (text) => {
      const line = /^net0.*/m.exec(text)?.[0] ?? "";
      return `${text.replace(line, `${line},rate=5`)}\n[PENDING]\n${line},rate=6\n\n[offsite]\n${line}\n`;
    });
    const edited = configOf(sim);
    await migrate(sim, { ...LIVE, ...HOME });
    expect(configOf(sim)).toBe(edited.replaceAll("tmx1", "vmbr0"));
    expect([entryOf(sim, "net1")?.offsite, sim.logged(/shutdown/)]).toEqual([undefined, []]);
  },
);

// Without a UUID, the VM would count as another guest once the shutdown has removed its only card.
scenario("a pending change to another LAN needs a restart", { config: "smbios1: uuid=1\n" }, async (sim) => {
  editConfig(sim, (text) => `${text}\n[PENDING]\ndelete: net0\n`);
  await migrate(sim, LIVE);
  expect(sim.logged(/shutdown 100/).length).toBe(1);
});

scenario("a stopped service is refused, and both kinds of advice work", {}, async (sim, original) => {
  const systemctl = (verb: string) =>
    sim.run("pve2", ({ here }) =>
      here.change({ what: verb, undo: "" }, (writer) => writer.run(["systemctl", verb, NETWORK_UNIT])),
    );
  await systemctl("stop");
  await expectRefusal(sim, "E_MOVE", "pve3", (cluster) => migration(cluster));
  expect(await errorOf(migrate(sim))).toMatchObject({
    fix: `on pve2: systemctl restart ${NETWORK_UNIT}; or, to plug the card into the LAN of that site, add --map-bridge vmbr0=vmbr0`,
  });
  await migrate(sim, { bridgeMap: new Map([["vmbr0", "vmbr0"]]) });
  expect([plugsOf(sim, "100"), entryOf(sim)?.offsite]).toEqual([["pve2:vmbr0"], undefined]);
  await systemctl("restart").then(() => untilReversed(sim));
  await sim.run("pve3", (cluster) => repairCards(cluster, "100"));
  expect([plugsOf(sim, "100"), advertisersOf(sim, ADDRESS)]).toEqual([["pve2:vmbr0"], []]);
  await migrate(sim, HOME);
  await expectAtHome(sim, original);
  expect(entryOf(sim)?.mappedOn).toBeUndefined();
  await untilReversed(sim).then(() => migrate(sim));
  await expectOffsite(sim, original);
});

/** Kills a live migration as soon as it has changed the file, and waits for the service. */
async function abandonMigration(sim: Simulator, target: string): Promise<void> {
  const config = configOf(sim);
  for (let changes = 1; changes < 20 && configOf(sim) === config; changes++)
    await sim.runUntilKilled("pve3", changes, (cluster) => migration(cluster, { ...LIVE, target }));
  expect(configOf(sim)).not.toBe(config);
  await sim.wait(240_000);
}

for (const target of ["pve1", "pve4"])
  scenario(
    `a mapped card keeps its bridge after a killed migration to ${target}`,
    { replicas: ["pve2", "pve4"] },
    async (sim, original) => {
      sim.node("pve2").write("/sys/class/net/vmbr7/mtu", "1500\n");
      await migrate(sim, { bridgeMap: new Map([["vmbr0", "vmbr7"]]) }).then(() => untilReversed(sim));
      await abandonMigration(sim, target);
      expect([plugsOf(sim, "100"), configOf(sim)]).toEqual([
        ["pve2:vmbr7"],
        original.replace("vmbr0", "vmbr7"),
      ]);
      await migrate(sim, HOME);
      await expectAtHome(sim, original);
    },
    THREE_SITES,
  );

scenario(
  "a killed migration does not hide that a guest is on the wrong LAN",
  { replicas: ["pve2", "pve4"] },
  async (sim, original) => {
    await migrateGuest(sim.node("pve1"), "100", sim.node("pve2"), true);
    await missArrival(sim).then(() => untilReversed(sim));
    await abandonMigration(sim, "pve4");
    await expectOffsite(sim, original);
  },
  THREE_SITES,
);

scenario("a damaged table is refused", {}, async (sim) => {
  sim.node("pve3").write(NETWORK_FILE, "{");
  await expectRefusal(sim, "E_MOVE", "pve3", (cluster) => migration(cluster));
});

scenario("a deleted table is refused until it is restored", {}, async (sim, original) => {
  const pve3 = sim.node("pve3");
  pve3.write(NETWORK_FILE, undefined);
  await expectRefusal(sim, "E_MOVE", "pve3", (cluster) => migration(cluster));
  expect(await errorOf(migrate(sim))).toMatchObject({ fix: expect.stringContaining(`cp ${NETWORK_COPY}`) });
  pve3.write(NETWORK_FILE, sim.node("pve2").read(NETWORK_COPY));
  await migrate(sim);
  await expectOffsite(sim, original);
});

scenario("the route to a node that has just failed counts as not confirmed", {}, async (sim) => {
  await migrate(sim);
  await sim.crash("pve2");
  const unrouted: string[] = [];
  const confirming = sim.run("pve3", (cluster) =>
    confirmRoutes(cluster, ["100"], unrouted).do(cluster.here, () => undefined),
  );
  expect([await errorOf(confirming), unrouted]).toMatchObject([{ code: "E_NETWORK" }, [ADDRESS]]);
});

for (const [how, repair] of [
  ["a repair", (sim: Simulator) => sim.run("pve3", (cluster) => repairCards(cluster, "100"))],
  ["a migration to its own node", (sim: Simulator) => migrate(sim)],
] as const)
  scenario(`${how} isolates a running guest that was migrated by hand`, {}, async (sim, original) => {
    await migrateGuest(sim.node("pve1"), "100", sim.node("pve2"), true);
    await missArrival(sim);
    await sim.wait(40_000);
    expect(plugsOf(sim, "100")).toEqual(["pve2:vmbr0"]);
    await repair(sim);
    await expectOffsite(sim, original);
    expect(sim.logged(/shutdown/)).toEqual([]);
  });

scenario("a repair replugs the firewall's port, and waits for a migration", {}, async (sim) => {
  await migrateGuest(sim.node("pve1"), "100", sim.node("pve2"), true);
  sim.node("pve2").write("/sys/class/net/fwpr100p0/mtu", "1500\n");
  sim.interceptors.push((line) => (line.includes("dev fwpr100p0") ? { exitCode: 0 } : undefined));
  editConfig(sim, (text) => `lock: migrate\n${text}`);
  await sim.wait(2_000);
  expect(await sim.run("pve3", (cluster) => repairCards(cluster, "100"))).toBe(false);
  editConfig(sim, (text) => text.replace("lock: migrate\n", ""));
  expect(await sim.run("pve3", (cluster) => repairCards(cluster, "100"))).toBe(true);
  expect(sim.logged(/ip link set dev/)).toEqual(["pve2: ip link set dev fwpr100p0 master tmx1"]);
});

scenario("an upgrade moves a guest with its address", {}, async (sim, original) => {
  const move = (node: string) =>
    sim.run("pve3", (cluster) =>
      migrateBack({ cluster, id: "run", waitMs: 0, accepted: [], onProgress: () => undefined }, node, "100"),
    );
  await move("pve2");
  await expectOffsite(sim, original);
  await untilReversed(sim).then(() => move("pve1"));
  await expectAtHome(sim, original);
});

function evacuationTarget(sim: Simulator): Promise<string | undefined> {
  return sim.run("pve1", async (cluster) => {
    const inspection = await cluster.inspect({ withinMs: 8_000 });
    return (
      inspection && (await planEvacuation(cluster, cluster.here, inspection.facts, ["100"]))[0]?.target.name
    );
  });
}

scenario("an upgrade keeps a guest on its LAN if it can", { replicas: ["pve2", "pve3"] }, async (sim) => {
  expect(await evacuationTarget(sim)).toBe("pve3");
  await sim.crash("pve3");
  expect(await evacuationTarget(sim)).toBe("pve2");
});

scenario(
  "an upgrade moves no guest to a node where it would have no network",
  { config: "net1: virtio=BC:24:11:00:09:09,bridge=vmbr0\n" },
  async (sim) => {
    expect(await errorOf(evacuationTarget(sim))).toMatchObject({
      code: "E_UPGRADE_REFUSED",
      likely: expect.stringContaining("tailmox network set 100 --card net1"),
    });
  },
);

test("without the feature a guest keeps its bridge, and the plan says so", () =>
  simulate(SITES, async (sim) => {
    await prepare(sim, { address: ADDRESS });
    expect(await planned(sim, "pve2")).toMatch(/plugged into that site's LAN.*tailmox network enable/);
    await migrate(sim);
    expect([plugsOf(sim, "100"), sim.node("pve3").read(NETWORK_FILE)]).toEqual([["pve2:vmbr0"], undefined]);
  }));
