import { expect, test } from "bun:test";
import { UserError } from "../../../src/errors.ts";
import { diagnoseCluster } from "../../../src/health/doctor.ts";
import type { Step } from "../../../src/host/step.ts";
import type { Part } from "../../../src/parts/part.ts";
import { type ApplyOptions, applySettings } from "../../../src/settings/apply.ts";
import { APPLIED_STATE, CONFIG_TIMER } from "../../../src/state/records/applied.ts";
import { JOINING_FILE } from "../../../src/state/records/join-guard.ts";
import { LEAVE_STATE } from "../../../src/state/records/leave.ts";
import { SETTINGS_STATE } from "../../../src/state/records/settings.ts";
import { SITE } from "../../../src/state/settings/keys.ts";
import { forNode, writeSettings } from "../../../src/state/settings/settings.ts";
import leaving from "../../data/released/e4c9c5b4/var/lib/tailmox/leaving.json" with { type: "json" };
import { stopUnit } from "../../sim/programs/systemd.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";

const KEY = forNode(SITE, "pve1");
const FILES = ["/etc/first", "/etc/second"];

/** A part that copies a setting into two files, in two steps. */
function copying(afterStep: () => unknown = () => undefined): Part {
  return {
    id: "copy",
    title: "the copy",
    async plan({ settings }) {
      const text = settings.get(KEY) ?? "none";
      const step = (path: string): Step => ({
        name: path,
        title: `write ${path}`,
        usually: "",
        check: async (host) => (await host.text(path)) === text,
        async do(host) {
          await host.change({ what: path, undo: "" }, (writer) => writer.write(path, text, 0o644));
          await afterStep();
          return "written";
        },
      });
      return { steps: FILES.map(step) };
    },
  };
}

const failing: Part = {
  id: "failing",
  title: "the example",
  plan: () =>
    Promise.reject(new UserError("E_COMMAND_FAILED", "it broke", { likely: "a fault", fix: "mend it" })),
};

const PROBLEM = {
  id: "settings-example",
  level: "danger",
  members: [],
  what: "x",
  why: "y",
  fix: "z",
} as const;
const reporting: Part = { ...failing, plan: async () => ({ steps: [], problems: [PROBLEM] }) };

async function apply(sim: Simulator, parts = [copying()], options: ApplyOptions = {}) {
  return (await sim.run("pve1", (cluster) => applySettings(cluster, options, parts), { isService: true }))
    .parts;
}

const filesOn = (sim: Simulator) => FILES.map((path) => sim.node("pve1").read(path));
const set = (sim: Simulator, value: string) =>
  sim.run("pve2", ({ here }) => writeSettings(here, [[KEY, value]]));

async function findingsOf(sim: Simulator): Promise<string[]> {
  const { findings } = await sim.run("pve2", (cluster) => diagnoseCluster(cluster, 8_000));
  return findings.map(({ id }) => id).filter((id) => id.startsWith("settings-"));
}

test("a node is made to match, and a run after that changes nothing, even with a lasting problem", () =>
  simulate({}, async (sim) => {
    await set(sim, "home");
    expect(await apply(sim, [copying()], { compare: true })).toMatchObject([{ pending: { length: 2 } }]);
    expect(filesOn(sim)).toEqual([undefined, undefined]);
    await apply(sim, [copying(), reporting]);
    expect(filesOn(sim)).toEqual(["home", "home"]);
    await sim.wait(300_000);
    sim.log.length = 0;
    await apply(sim, [copying(), reporting]);
    expect(sim.logged(/./)).toEqual([]);
  }));

test("without quorum only the local parts run, and the node catches up afterwards", () =>
  simulate({}, async (sim) => {
    await sim.partition("pve1");
    await set(sim, "new");
    expect(await apply(sim)).toMatchObject([{ waiting: "pve1 has no quorum" }]);
    expect(filesOn(sim)).toEqual([undefined, undefined]);
    await apply(sim, [{ ...copying(), isLocal: true }]);
    expect(filesOn(sim)).toEqual(["none", "none"]);
    await sim.partition();
    await apply(sim);
    expect(filesOn(sim)).toEqual(["new", "new"]);
  }));

test("a node that has just been cut off, and still shows quorum, changes nothing", () =>
  simulate({}, async (sim) => {
    await Promise.all([sim.partition("pve1"), apply(sim)]);
    expect(filesOn(sim)).toEqual([undefined, undefined]);
  }));

test("a change of the membership ends a part", () =>
  simulate({}, async (sim) => {
    await apply(sim, [copying(() => sim.crash("pve3"))]);
    expect(filesOn(sim)).toEqual(["none", undefined]);
  }));

test.each(["", "{", '{"settings":{"site.pve1":"not valid"}}', '{"schemaVersion":99}'])(
  "the settings %j are an error, and are not taken for the defaults",
  (text) =>
    simulate({}, async (sim) => {
      sim.node("pve1").write(SETTINGS_STATE.path, text);
      expect((await apply(sim))[0]?.error?.what).toMatch(/damaged|invalid value|newer tailmox/);
      expect(filesOn(sim)).toEqual([undefined, undefined]);
    }),
);

test.each(["pve1", "pve3"])(
  "it gives way between two steps to a command on %s, unless that asked for it",
  (name) =>
    simulate({}, async (sim) => {
      const commands: Promise<void>[] = [];
      const part = copying(() => commands.push(sim.run(name, () => sim.wait(60_000))));
      expect(await apply(sim, [part])).toMatchObject([
        { waiting: `a tailmox command is running on ${name}` },
      ]);
      await apply(sim, [copying()], { caller: "pve2" });
      expect(filesOn(sim)).toEqual(["none", undefined]);
      await apply(sim, [copying()], { caller: name });
      expect(filesOn(sim)).toEqual(["none", "none"]);
      await Promise.all(commands);
    }),
);

test("it gives way to a host that is joining, and is not a node yet", () =>
  simulate({}, async (sim) => {
    const parts = await sim.run("pve2", (cluster) => cluster.withLock("is joining", () => apply(sim)), {
      isService: true,
    });
    expect(parts[0]?.waiting).toContain("is joining");
    expect(filesOn(sim)).toEqual([undefined, undefined]);
  }));

test.each([
  [JOINING_FILE, ""],
  [LEAVE_STATE.path, JSON.stringify(leaving)],
])("it waits while an interrupted command has left %s", (path, text) =>
  simulate({}, async (sim) => {
    sim.node("pve1").write(path, text);
    await apply(sim, [{ ...copying(), isLocal: true }]);
    expect(filesOn(sim)).toEqual([undefined, undefined]);
    expect(await findingsOf(sim)).toEqual([]);
    sim.node("pve1").write(
      APPLIED_STATE.path,
      sim
        .node("pve1")
        .read(APPLIED_STATE.path)
        ?.replace(/(?<=SinceMs":)[\d.]+/, "0"),
    );
    expect(await findingsOf(sim)).toEqual(["settings-failing"]);
  }),
);

test("a failing part does not hold up the others, and is a finding once it lasts", () =>
  simulate({}, async (sim) => {
    await apply(sim, [failing, copying()]);
    expect(filesOn(sim)).toEqual(["none", "none"]);
    expect(await findingsOf(sim)).toEqual([]);
    await sim.wait(15 * 60_000);
    await apply(sim, [failing]);
    expect(await findingsOf(sim)).toEqual(["settings-failing"]);
    await apply(sim, [{ ...copying(), id: failing.id }]);
    expect(sim.node("pve1").read(APPLIED_STATE.path)).toBeUndefined();
  }));

test("a problem outlasts runs that could not look for it", () =>
  simulate({}, async (sim) => {
    await apply(sim, [reporting]);
    await apply(sim, [reporting, copying()], { parts: ["copy"] });
    await apply(sim, [failing]);
    expect(await findingsOf(sim)).toEqual([PROBLEM.id]);
    await apply(sim, [{ ...copying(), id: reporting.id }]);
    expect(await findingsOf(sim)).toEqual([]);
  }));

test("a step without a lasting effect is an error, and is not repeated for ever", () =>
  simulate({}, async (sim) => {
    const [report] = await apply(sim, [copying(() => sim.node("pve1").write("/etc/first", undefined))]);
    expect(report?.error?.what).toBe("this step is still needed after it ran: write /etc/first");
  }));

test("a stopped timer is a finding", () =>
  simulate({}, async (sim) => {
    stopUnit(sim.node("pve1"), CONFIG_TIMER);
    expect(await findingsOf(sim)).toEqual(["settings-timer"]);
  }));

test("a cluster that tailmox does not manage is left alone", () =>
  simulate({ isProtected: false, onLan: true }, async (sim) => {
    await sim.applySettings();
    expect(sim.logged(/./)).toEqual([]);
  }));
