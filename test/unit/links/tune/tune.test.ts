import { expect, test } from "bun:test";
import { clock } from "../../../../src/host/clock.ts";
import type { Ask } from "../../../../src/host/ui.ts";
import { applyTune, planTune, readNodeRoster } from "../../../../src/links/tune/plan.ts";
import { LOCAL_CONF, MASTER_CONF } from "../../../../src/pve/corosync/files.ts";
import { TUNE_RECORD } from "../../../../src/state/records/tune.ts";
import { simulateLinks } from "../../../sim/programs/links.ts";
import { killAtEachChange, type Simulator, simulate } from "../../../sim/simulator.ts";

const FLAGS = {
  to: "tuned",
  undo: false,
  ha: false,
  acceptRisk: [] as string[],
  seed: 1,
  yes: true,
  dryRun: false,
  confirmWithin: 90_000,
};

function tune(given: Partial<typeof FLAGS> = {}): Parameters<Simulator["run"]>[1] {
  return async (cluster, ui) => {
    const flags = { ...FLAGS, ...given };
    const plan = await planTune(cluster, await readNodeRoster(cluster.here), flags, ui.progress);
    return applyTune(cluster, plan, flags, ui);
  };
}

const on = (body: (sim: Simulator, links: ReturnType<typeof simulateLinks>) => Promise<void>) => () =>
  simulate({ isProtected: false }, (sim) => body(sim, simulateLinks(sim)));
const errorOf = (sim: Simulator, work = tune()) => sim.run("pve2", work).catch((error: unknown) => error);
const areTuned = (sim: Simulator) => sim.nodes.map((node) => node.read(LOCAL_CONF)?.includes("token: 10000"));
const EDIT = /write \/etc\/pve\/corosync\.conf$/;
const UNIT = "/etc/systemd/system/tailmox-tune.service";

function expectOldSettings(sim: Simulator) {
  expect(areTuned(sim)).toEqual([false, false, false]);
  expect(sim.node("pve1").read(TUNE_RECORD)).toBeUndefined();
  expect(sim.nodes.filter((node) => node.read(UNIT))).toEqual([]);
}

test(
  "tune locks, disarms HA, arms all rollbacks, publishes and confirms, in that order",
  on(async (sim) => {
    await sim.addGuest("100", { ha: true });
    sim.log.length = 0;
    expect(await sim.run("pve2", tune())).toBe("tuned");
    const events = {
      lock: /^pve1: systemd-run.*join-lock.*pve2 \(100\.64\.0\.2\) is changing corosync's timeouts/,
      disarm: /: ha-manager crm-command disarm-ha/,
      rollback: /systemctl start tailmox-tune/,
      edit: EDIT,
      confirm: /write \/etc\/pve\/tailmox-tune\.json/,
      arm: /: ha-manager crm-command arm-ha/,
      unlock: /systemctl stop tailmox-join-lock/,
    };
    const order = sim.log.flatMap(
      (line) => Object.entries(events).find(([, pattern]) => pattern.test(line))?.[0] ?? [],
    );
    expect(order.join(" ")).toBe("lock disarm rollback rollback rollback edit confirm arm unlock");
    await sim.wait(200_000);
    expect(areTuned(sim)).toEqual([true, true, true]);
  }),
);

test(
  "a second run has nothing to do, and --undo restores the old settings once they are unedited",
  on(async (sim) => {
    expect(await errorOf(sim, tune({ undo: true }))).toMatchObject({ code: "E_TUNE_NO_RECORD" });
    await sim.run("pve2", tune());
    expect(await sim.run("pve2", tune())).toBe("nothing to do");
    const tuned = sim.node("pve1").read(MASTER_CONF);
    sim.node("pve1").write(MASTER_CONF, tuned?.replace("token: 10000", "token: 11000"));
    expect(await errorOf(sim, tune({ undo: true }))).toMatchObject({ code: "E_TUNE_CHANGED" });
    sim.node("pve1").write(MASTER_CONF, tuned);
    expect(await sim.run("pve2", tune({ undo: true }))).toBe("undone");
    expect(areTuned(sim)).toEqual([false, false, false]);
  }),
);

test.each<
  [
    string,
    string,
    (sim: Simulator, links: ReturnType<typeof simulateLinks>) => unknown,
    Partial<typeof FLAGS>?,
  ]
>([
  ["a node is off", "E_MEMBER_UNREACHED", (sim) => sim.crash("pve3"), {}],
  [
    "a link is down",
    "E_CLUSTER_NOT_WHOLE",
    (_, links) => Object.assign(links, { isBlocked: (to: string) => to === "100.64.0.3" }),
    {},
  ],
  [
    "a node has another file",
    "E_TUNE_DRIFT",
    (sim) => sim.node("pve3").write(LOCAL_CONF, `${sim.node("pve3").read(LOCAL_CONF)}\n`),
    {},
  ],
  [
    "another tuning is unconfirmed",
    "E_TUNE_UNDERWAY",
    (sim) => sim.node("pve3").units.set("tailmox-tune.service", { process: { isAlive: true } }),
    {},
  ],
  [
    "no-ha is claimed although HA is used",
    "E_USAGE",
    (sim) => sim.addGuest("100", { ha: true }),
    { acceptRisk: ["no-ha"] },
  ],
  ["nobody has agreed", "E_NOT_AGREED", () => undefined, { yes: false }],
])("tune changes nothing if %s", (_, code, prepare, flags) =>
  simulate({ isProtected: false }, async (sim) => {
    await prepare(sim, simulateLinks(sim));
    sim.log.length = 0;
    expect(await errorOf(sim, tune(flags))).toMatchObject({ code });
    expect(sim.logged(/./)).toEqual([]);
  }),
);

test(
  "settings that turn the forecast red need their risk to be accepted",
  on(async (sim) => {
    const work: Parameters<Simulator["run"]>[1] = async (cluster, ui) => {
      const plan = await planTune(cluster, await readNodeRoster(cluster.here), FLAGS, ui.progress);
      const after = { ...plan.preview.after, verdict: { colour: "red" as const, reasons: [] } };
      const before = { ...after, verdict: { colour: "amber" as const, reasons: [] } };
      return applyTune(cluster, { ...plan, preview: { ...plan.preview, before, after } }, FLAGS, ui);
    };
    expect(await errorOf(sim, work)).toMatchObject({ code: "E_TUNE_WORSE" });
    expect(sim.logged(/./)).toEqual([]);
  }),
);

test(
  "tune waits for a join, and then does not use the old node list",
  on(async (sim) => {
    const pve1 = sim.node("pve1");
    const joining = sim.run("pve3", (cluster) =>
      cluster.withLock("is joining", async () => {
        await clock.sleep(60_000);
        pve1.write(MASTER_CONF, `${pve1.read(MASTER_CONF)}# joined\n`);
      }),
    );
    expect(await errorOf(sim)).toMatchObject({ code: "E_TUNE_CHANGED" });
    await joining;
    expect(sim.logged(/write.*tune/)).toEqual([]);
  }),
);

test.each([
  ["cannot be enabled", /^pve3: systemctl enable.*tailmox-tune/, 1],
  ["does not keep running", /^pve3: systemctl start tailmox-tune/, 0],
])("if one node's rollback %s, all are removed and nothing is published", (_, pattern, exitCode) =>
  on(async (sim) => {
    sim.interceptors.push((line) => (pattern.test(line) ? { exitCode } : undefined));
    expect(await errorOf(sim)).toMatchObject({ code: "E_TUNE_GUARD" });
    expect(sim.logged(EDIT)).toEqual([]);
    expectOldSettings(sim);
  })(),
);

test(
  "settings under which the membership keeps changing are rolled back",
  on(async (sim, links) => {
    clock.every(9_000, () => areTuned(sim)[0] && links.rings++);
    expect(await errorOf(sim)).toMatchObject({
      code: "E_TUNE_TAKEN_BACK",
      message: expect.stringContaining("kept changing"),
    });
    expect(sim.logged(EDIT)).toHaveLength(2);
    expectOldSettings(sim);
  }),
);

test.each([
  ["you did not confirm them", false],
  ["has no corosync link", true],
])("after the question, the settings are rolled back with '%s'", (reason, answer) =>
  on(async (sim, links) => {
    const goOn = async (question: string) => {
      if (!question.startsWith("Keep")) return true;
      links.isBlocked = () => answer && areTuned(sim)[0] === true;
      return answer;
    };
    const ask: Ask = { goOn, typedYes: goOn, choose: async () => undefined, password: async () => undefined };
    const error = await sim.run("pve2", tune({ yes: false }), { ask }).catch((thrown: unknown) => thrown);
    expect(error).toMatchObject({ code: "E_TUNE_TAKEN_BACK", message: expect.stringContaining(reason) });
    expectOldSettings(sim);
  })(),
);

test("after a kill at any change, the new settings stay only if they were confirmed, and a second run succeeds", async () => {
  const kills = await killAtEachChange({ nodes: 2, isProtected: false }, async (sim, interrupted) => {
    simulateLinks(sim);
    await interrupted("pve2", tune());
    await sim.wait(150_000);
    const isConfirmed = sim.node("pve1").read(TUNE_RECORD) !== undefined;
    expect(areTuned(sim)).toEqual([isConfirmed, isConfirmed]);
    await sim.run("pve2", tune());
    expect(areTuned(sim)).toEqual([true, true]);
  });
  expect(kills).toBeGreaterThan(15);
});
