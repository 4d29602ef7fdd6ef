import { expect, test } from "bun:test";
import { findDisputes } from "../../../src/config-merge/disputes.ts";
import { planMerge } from "../../../src/config-merge/plan.ts";
import { reinstate } from "../../../src/failover/after-split/reinstate.ts";
import { applyMergePlan } from "../../../src/failover/after-split/settle.ts";
import { PERIODS, type Period } from "../../../src/quorum/splits/periods.ts";
import { PROTECT_UNIT } from "../../../src/state/records/hold-units.ts";
import { SET_ASIDE_STATE } from "../../../src/state/records/set-aside.ts";
import { keepPeriods } from "../../sim/programs/periods.ts";
import { stopUnit } from "../../sim/programs/systemd.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { before, errorOf, records } from "./on-simulator.ts";

/* Each test gives one of the guards in reinstate.ts, disputes.ts and settle.ts the state that it exists for. */

type Files = Readonly<Record<string, string>>;

const CONFIG = "onboot: 1\nscsi0: local-zfs:vm-100-disk-0,size=1G\n";
const pathOn = (node: string) => `nodes/${node}/qemu-server/100.conf`;
const on = (node: string, text = CONFIG) => ({ [pathOn(node)]: text });
const state = (name: string, content: object) => ({
  [`tailmox-${name}.json`]: JSON.stringify({ schemaVersion: 1, ...content }),
});
const decided = (node: string) =>
  state("decisions", {
    decisions: [
      { guest: "100", id: node, node, replaces: [], madeOn: { node, boot: "", uptimeMs: 0, timeMs: 0 } },
    ],
  });
const LEFT_TO_HA = state("takeovers", {
  rehearsals: [],
  takeovers: [
    {
      guest: "100",
      lost: "pve1",
      keeper: "pve3",
      takenMs: 1,
      copiedMs: 1,
      pools: [],
      jobs: [],
      mustStart: false,
      stage: "away",
      kept: [],
    },
  ],
});
const DUPLICATE = state("conflicts", {
  conflicts: [{ id: "a", period: "a", nodes: [], path: pathOn("pve3"), why: "a", duplicate: { jobs: [] } }],
});
const FAILED_OVER = { ...on("pve3"), ...decided("pve3") };

function periodOf(lost: Files, nodes: readonly string[] = ["pve3"]): Period {
  const [base, files] = [new Map(Object.entries(on("pve1"))), new Map(Object.entries(lost))];
  return { id: "a", nodes, base, lost: files, earlier: [], known: [], mustAsk: false };
}

function writeAll(sim: Simulator, files: Files): void {
  for (const [path, text] of Object.entries(files)) sim.node("pve1").write(`/etc/pve/${path}`, text);
}

const MIGRATED = periodOf(on("pve3"), ["pve1", "pve3"]);

test.each<[string, boolean | undefined, Period, Files, string[]]>([
  ["a failover", true, periodOf(FAILED_OVER), on("pve1"), []],
  [
    "a failover that another node has put back",
    undefined,
    periodOf(FAILED_OVER),
    on("pve1"),
    [pathOn("pve3")],
  ],
  [
    "a failover of another guest with that VMID",
    undefined,
    periodOf(FAILED_OVER),
    { ...on("pve1"), ...DUPLICATE },
    [],
  ],
  [
    "a failover to a node that was removed",
    false,
    periodOf({ ...on("gone"), ...decided("gone") }),
    on("pve1"),
    [],
  ],
  [
    "a failover that ended before the move",
    false,
    periodOf({ ...on("pve1"), ...decided("pve3") }),
    on("pve2"),
    [],
  ],
  ["a failover after which the owner deleted the guest", false, periodOf(FAILED_OVER), decided("pve3"), []],
  ["a migration", true, MIGRATED, on("pve1"), []],
  ["a migration against a decision", false, MIGRATED, { ...on("pve1"), ...decided("pve1") }, []],
  ["a migration against another move", false, MIGRATED, on("pve2"), []],
  [
    "HA's move to a node without a replica",
    false,
    periodOf({ ...on("pve3"), ...LEFT_TO_HA }),
    on("pve1"),
    [],
  ],
  [
    "HA's move of a guest on LVM",
    false,
    periodOf({ ...on("pve3", CONFIG.replace("zfs", "lvm")), ...LEFT_TO_HA }),
    on("pve1"),
    [],
  ],
])("%s wins: %p", (_, wins, period, present, done) =>
  simulate({ isProtected: false }, async (sim) => {
    writeAll(sim, present);
    const { disputes } = await sim.run("pve1", (cluster) => findDisputes(cluster, period, new Set(done)));
    expect(disputes[0]?.lostWins).toBe(wins);
  }),
);

function settle(sim: Simulator, meanwhile = () => {}): Promise<void> {
  const period = periodOf(FAILED_OVER);
  writeAll(sim, on("pve1"));
  return sim.run("pve3", async (cluster) => {
    const plan = await planMerge(cluster, period, "last decision");
    meanwhile();
    await applyMergePlan(cluster, plan);
  });
}

test("a configuration that is edited during the merge is not overwritten", () =>
  simulate({ isProtected: false }, async (sim) => {
    expect(String(await errorOf(settle(sim, () => writeAll(sim, on("pve1", "cores: 2\n")))))).toContain(
      "just changed",
    );
    expect(sim.node("pve1").read(`/etc/pve/${pathOn("pve1")}`)).toBe("cores: 2\n");
  }));

test.each([true, false])("the winner is started only if it has missed its start (%p)", (hasMissed) =>
  simulate({ isProtected: false }, async (sim) => {
    if (!hasMissed) sim.node("pve3").running.set("100", []);
    await settle(sim);
    expect(records(sim)).toMatchObject([{ mustStart: hasMissed }]);
  }),
);

/** Gives pve1 a lost period with a failover, which its script has not seen yet. */
function losePeriod(sim: Simulator, id: string, files: Files): void {
  const node = sim.node("pve1");
  const lines = Object.entries({ ...files, ...decided("pve1") }).map(
    ([path, text]) => `${Buffer.from(text).toString("hex")} ${path}\n`,
  );
  stopUnit(node, PROTECT_UNIT);
  node.write(`${PERIODS}/${id}.base`, "nodes pve1 pve2 pve3\n");
  node.write(`${PERIODS}/${id}.last`, `nodes pve1 pve2 pve3\n${lines.join("")}`);
}

const runReinstate = (sim: Simulator) => sim.run("pve1", (cluster) => reinstate(cluster, async () => {}));

test("a period that a restore has discarded is set aside, even beside one that is put back", () =>
  simulate({}, async (sim) => {
    const node = sim.node("pve1");
    losePeriod(sim, "pve1_000001_0", { first: "1" });
    losePeriod(sim, "pve1_000002_0", { second: "2" });
    node.write(`${PERIODS}/pve1_000002_0.met`, "");
    node.stopService("pve-cluster");
    keepPeriods(node);
    node.startService("pve-cluster");
    await runReinstate(sim);
    expect([node.read("/etc/pve/first"), node.read("/etc/pve/second")]).toEqual([undefined, "2"]);
    expect(node.read(SET_ASIDE_STATE.path)).toContain("pve1_000001_0");
  }));

test("putting back stops when the membership changes", () =>
  simulate({}, async (sim) => {
    await sim.wait(4_000);
    losePeriod(sim, "pve1_000001_0", { first: "1", second: "2" });
    before(sim, /^pve1: change-pve/, () => sim.node("pve3").stopService("corosync"));
    expect(await errorOf(runReinstate(sim))).toMatchObject({ code: "E_PVE_WRITE" });
    expect(sim.node("pve1").read("/etc/pve/second")).toBeUndefined();
  }));
