import { expect, test } from "bun:test";
import { readBandwidthFacts } from "../../../../src/links/bandwidth/nodes.ts";
import { applyShaping, undoShaping } from "../../../../src/links/bandwidth/plan.ts";
import { measureRates } from "../../../../src/links/bandwidth/rates.ts";
import { DATACENTER_CFG } from "../../../../src/pve/datacenter.ts";
import { BANDWIDTH_FILE, SHAPER } from "../../../../src/state/records/bandwidth.ts";
import { qdisc, simulateLinks } from "../../../sim/programs/links.ts";
import { killAtEachChange, type Simulator, simulate } from "../../../sim/simulator.ts";

type Work = Parameters<Simulator["run"]>[1];

const YES = { yes: true, dryRun: false };
const measure: Work = async (cluster, ui) =>
  measureRates(cluster, await readBandwidthFacts(cluster), undefined, YES, ui);
const apply =
  (...acceptRisk: "qdisc"[]): Work =>
  async (cluster, ui) =>
    applyShaping(cluster, await readBandwidthFacts(cluster), { ...YES, acceptRisk }, ui);
const undo: Work = async (cluster, ui) => undoShaping(cluster, await readBandwidthFacts(cluster), YES, ui);

async function prepare(sim: Simulator) {
  const links = simulateLinks(sim);
  sim.node("pve1").write(DATACENTER_CFG, "migration: secure\n");
  await sim.run("pve1", measure);
  sim.log.length = 0;
  return links;
}

const on = (body: (sim: Simulator, links: ReturnType<typeof simulateLinks>) => Promise<void>) => () =>
  simulate({ isProtected: false }, async (sim) => body(sim, await prepare(sim)));
const errorOf = (sim: Simulator, work: Work) => sim.run("pve2", work).catch((error: unknown) => error);
const shaped = (sim: Simulator) => sim.nodes.filter((node) => node.remember(qdisc).handle === "7a11:").length;
const migration = (sim: Simulator) => sim.node("pve1").read(DATACENTER_CFG);

test(
  "apply sets a rollback before it shapes a node, and cancels it only after enabling the shaper",
  on(async (sim) => {
    expect(await sim.run("pve2", apply())).toEqual({ outcome: "applied", notes: [] });
    const order = sim
      .logged(/^pve1: /)
      .flatMap(
        (line) =>
          /systemd-run.*(?:join-lock|on-active)|bandwidth.sh start|enable|stop tailmox-bandwidth-guard/
            .exec(line)?.[0]
            .replace(/^systemd-run.*--(?:unit=tailmox-)?/, "") ?? [],
      );
    expect(order).toEqual([
      "join-lock",
      "stop tailmox-bandwidth-guard",
      "on-active",
      "bandwidth.sh start",
      "enable",
      "stop tailmox-bandwidth-guard",
    ]);
    await sim.wait(120_000);
    expect([shaped(sim), migration(sim)]).toEqual([3, "migration: type=insecure,network=100.64.0.0/10\n"]);
    expect(await sim.run("pve2", apply())).toMatchObject({ outcome: "nothing to do" });
  }),
);

test(
  "apply is refused for unknown rates, a foreign qdisc and a node that is off",
  on(async (sim) => {
    sim.node("pve3").remember(qdisc).handle = "1:";
    expect(await errorOf(sim, apply())).toMatchObject({ code: "E_BANDWIDTH_QDISC" });
    sim.node("pve1").write(BANDWIDTH_FILE, undefined);
    expect(await errorOf(sim, apply("qdisc"))).toMatchObject({ code: "E_BANDWIDTH_UNKNOWN" });
    await sim.crash("pve3");
    expect(await errorOf(sim, apply())).toMatchObject({ code: "E_MEMBER_UNREACHED" });
    expect(sim.logged(/./)).toEqual([]);
  }),
);

test(
  "a foreign qdisc is removed once that risk is accepted",
  on(async (sim) => {
    sim.node("pve3").remember(qdisc).handle = "1:";
    await sim.run("pve2", apply("qdisc"));
    expect(sim.logged(/tc qdisc del/)).toEqual(["pve3: tc qdisc del dev tailscale0 root"]);
  }),
);

test.each(["a membership change", "a corosync link down", "no quorum", "not active"])(
  "shaping is rolled back after %s",
  (fault) =>
    on(async (sim, links) => {
      sim.interceptors.unshift((line) => {
        if (fault === "no quorum" && line.startsWith("pve3: corosync-quorumtool") && shaped(sim) > 0)
          return { exitCode: 2 };
        if (line !== "pve3: bandwidth.sh start") return undefined;
        if (fault === "a membership change") links.rings++;
        links.isBlocked = () => fault === "a corosync link down";
        return fault === "not active" ? {} : undefined;
      });
      expect(await errorOf(sim, apply())).toMatchObject({
        code: "E_BANDWIDTH_TAKEN_BACK",
        message: expect.stringContaining(fault),
      });
      expect([shaped(sim), migration(sim), sim.node("pve3").read(SHAPER)]).toEqual([
        0,
        "migration: secure\n",
        undefined,
      ]);
    })(),
);

test(
  "a measurement that changes the membership stops, and records nothing",
  on(async (sim, links) => {
    sim.interceptors.push((line) => void (line.includes("measure-stream.pl send") && links.rings++));
    expect(await errorOf(sim, measure)).toMatchObject({ code: "E_BANDWIDTH_RING" });
    expect(sim.logged(/write/)).toEqual([]);
  }),
);

test(
  "undo keeps a migration setting that was chosen later, and reports a node that it could not clean",
  on(async (sim) => {
    await sim.run("pve2", apply());
    sim.node("pve1").write(DATACENTER_CFG, "migration: secure,network=10.0.0.0/24\n");
    sim.interceptors.push((line) => (line === "pve3: bandwidth.sh stop" ? { exitCode: 1 } : undefined));
    expect(await errorOf(sim, undo)).toMatchObject({ code: "E_BANDWIDTH_LEFT" });
    expect([shaped(sim), migration(sim)]).toEqual([1, "migration: secure,network=10.0.0.0/24\n"]);
  }),
);

test.each(["apply", "undo"])(
  "after a kill at any change of %s, both commands still reach their goal",
  async (killed) => {
    const kills = await killAtEachChange({ nodes: 2, isProtected: false }, async (sim, interrupted) => {
      await prepare(sim);
      if (killed === "apply") await interrupted("pve2", apply());
      await sim.run("pve2", apply());
      await sim.wait(120_000);
      expect(shaped(sim)).toBe(2);
      if (killed === "undo") await interrupted("pve2", undo);
      await sim.run("pve2", undo);
      expect([shaped(sim), migration(sim)]).toEqual([0, "migration: secure\n"]);
      expect(
        sim.nodes.flatMap((node) => [...node.files.keys()].filter((path) => path.includes("bandwidth"))),
      ).toEqual([]);
    });
    expect(kills).toBeGreaterThan(10);
  },
);
