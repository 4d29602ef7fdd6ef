import { expect, test } from "bun:test";
import { changeSetting } from "../../../src/settings/change.ts";
import { STAGES } from "../../../src/setup/setup.ts";
import {
  AUTO_REPLICATE,
  NODE_TRANSFER_LIMIT,
  REPLICATE_RATE,
  TRANSFER_LIMIT,
} from "../../../src/state/settings/keys.ts";
import { forNode, readSettings, writeSettings } from "../../../src/state/settings/settings.ts";
import { simulateLinks } from "../../sim/programs/links.ts";
import { type Layout, type Simulator, simulate } from "../../sim/simulator.ts";
import { owner, runSetup, setupWork } from "./simulated.ts";

const PAIR: Layout = { nodes: 2, storage: "thin", namedSites: { home: ["pve1"], parents: ["pve2"] } };
const skip = STAGES.map(({ id }) => id).filter(
  (id) => !/^(?:traffic-shaping|transfer-limit|replication)$/.test(id),
);

/** `mbit` is what arrives. The rate on the wire is a tenth higher. */
function withLinks(sim: Simulator, mbit: number) {
  const only = /^(?:tc|measure|cat -- \/sys|systemctl|corosync-cmap|sysctl)/;
  return Object.assign(simulateLinks(sim, { only }), { mbit });
}

async function limitsOf(sim: Simulator) {
  const { texts } = await sim.run("pve1", ({ here }) => readSettings(here));
  return Object.fromEntries([...texts].filter(([key]) => /^(?:transfer-limit|replicate-rate)/.test(key)));
}

const text = (sim: Simulator) => sim.output.join(" ");
const byDay = (mbit: number) => `${mbit}mbit,23:00-07:00=unlimited`;

test.each(["thin", "zfs"] as const)(
  "on %s, the one plan keeps half of the uplink free by day, and estimates the initial sync at that rate",
  (storage) =>
    simulate({ ...PAIR, storage }, async (sim) => {
      withLinks(sim, 18);
      await sim.addGuest("100");
      const guide = owner(sim);
      expect(await runSetup(sim, { guide, skip })).toMatchObject({ "transfer-limit": "done" });
      expect(await limitsOf(sim)).toEqual({
        "transfer-limit.pve1": byDay(10),
        "transfer-limit.pve2": byDay(10),
      });
      expect(guide.asked).toEqual([expect.stringContaining("Which stages"), "Setup: Continue?"]);
      expect(text(sim)).toContain("By day it will use 10 Mbit/s, which moves about 4.5 GB an hour");
      expect(text(sim)).toMatch(/Send .* from pve1 to pve2 at 10 Mbit\/s/);
    }),
);

test("the nodes of a site share its uplink, whatever their LAN can carry", () =>
  simulate({ ...PAIR, nodes: 3, namedSites: { home: ["pve1", "pve3"], parents: ["pve2"] } }, async (sim) => {
    withLinks(sim, 18).fastPair = ["pve1", "pve3"];
    await runSetup(sim, { skip });
    expect(Object.values(await limitsOf(sim))).toEqual([byDay(5), byDay(10), byDay(5)]);
  }));

test.each([
  [TRANSFER_LIMIT, "unlimited"],
  [forNode(NODE_TRANSFER_LIMIT, "pve2"), "3mbit"],
  [REPLICATE_RATE, "15mbit"],
])("a limit of the owner stays the only one (%#)", (setting, value) =>
  simulate(PAIR, async (sim) => {
    withLinks(sim, 18);
    await sim.run("pve1", ({ here }) => writeSettings(here, [[setting, value]]));
    expect(await runSetup(sim, { guide: owner(sim), skip })).toMatchObject({ "transfer-limit": "done" });
    expect(await limitsOf(sim)).toEqual({ [setting.key]: value });
  }),
);

test("the owner can leave it out, and --yes does not slow down a cluster that already replicates", () =>
  simulate(PAIR, async (sim) => {
    withLinks(sim, 18);
    const guide = owner(sim, [/Which stages/, "-transfer-limit"]);
    expect(await runSetup(sim, { guide, skip })).toMatchObject({ "transfer-limit": "skipped" });
    expect((await sim.run("pve1", ({ here }) => readSettings(here))).get(AUTO_REPLICATE)).toBeTrue();
    expect(await runSetup(sim, { skip })).toMatchObject({ "transfer-limit": "skipped" });
    expect(await limitsOf(sim)).toEqual({});
  }));

test("hosts that are still on one LAN get no limit", () =>
  simulate(PAIR, async (sim) => {
    withLinks(sim, 900);
    const reports = await sim.run("pve2", setupWork(sim, { guide: owner(sim), skip }));
    expect(reports.find(({ id }) => id === "transfer-limit")).toMatchObject({
      state: "not needed",
      detail: expect.stringContaining("after a move, run tailmox bandwidth measure"),
    });
    expect(await limitsOf(sim)).toEqual({});
  }));

test("with an unknown uplink, the owner is asked for a rate that holds at all hours", () =>
  simulate(PAIR, async (sim) => {
    const guide = owner(sim, [/Which stages/, "-traffic-shaping"]);
    expect(await runSetup(sim, { guide, skip })).toMatchObject({ "transfer-limit": "done" });
    expect(guide.asked).toContainEqual(expect.stringContaining("Rate limit"));
    expect(await limitsOf(sim)).toEqual({ "replicate-rate": "5mbit" });
  }));

test("a later limit for the whole cluster says that those of setup take precedence", () =>
  simulate(PAIR, async (sim) => {
    withLinks(sim, 18);
    await runSetup(sim, { skip });
    const known = { setting: TRANSFER_LIMIT, declared: TRANSFER_LIMIT };
    await sim.run("pve1", (cluster, ui) =>
      changeSetting(cluster, known, "2mbit", { yes: true, dryRun: true }, ui),
    );
    expect(text(sim)).toContain(
      "pve1 keeps its own limit. To end that: tailmox config unset transfer-limit.pve1",
    );
  }));
