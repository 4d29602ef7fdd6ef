import { describe, expect, test } from "bun:test";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { migrationsIn } from "../../../src/cluster/inspection/probed-state.ts";
import { diagnose } from "../../../src/health/diagnose.ts";
import { run } from "../../../src/host/run.ts";
import { FAILOVERS_FILE } from "../../../src/state/records/failover-format.ts";
import { PRINT_MIGRATION_RECORDS } from "../../../src/state/records/migration.ts";
import { POOL } from "../../sim/programs/zfs.ts";
import { killAtEachChange, type Simulator, simulate } from "../../sim/simulator.ts";
import { clusterOf } from "../health/cluster-of.ts";
import { runScript } from "../scripts/sandbox.ts";
import {
  cannotStartOn,
  editConfig,
  failoverFrom,
  migrate,
  migration,
  prepare,
  RECORD,
  scenario,
  shutsDownSlowly,
  stateOf,
} from "./simulated.ts";

const failureOf = (sim: Simulator) => migrate(sim).catch((error: unknown) => error);

describe.each([
  ["a VM", {}, 0],
  ["a container", { kind: "ct" }, 0],
  ["a VM with a slow shutdown", {}, 300_000],
  ["a VM of HA", { ha: true }, 0],
  ["a container of HA", { kind: "ct", ha: true }, 0],
] as const)("after the migration of %s is killed at any change", (_, spec, shutdownMs) => {
  const afterEachKill = async (broken: readonly string[], check: (sim: Simulator) => Promise<void>) => {
    const kills = await killAtEachChange({}, async (sim, interrupted) => {
      await prepare(sim, spec);
      cannotStartOn(sim, ...broken);
      if (shutdownMs > 0) shutsDownSlowly(sim, shutdownMs);
      await interrupted("pve3", (cluster) => migration(cluster).catch(() => undefined));
      // HA finishes a relocation by itself.
      if ("ha" in spec) await sim.wait(30_000);
      await check(sim);
    });
    expect(kills).toBeGreaterThan(3);
  };

  test.each([{}, { guests: "all", from: "pve1" }] as const)(
    "a second run %j starts it on the target",
    (request) =>
      afterEachKill([], async (sim) => {
        await migrate(sim, request);
        await sim.wait(300_000);
        expect(stateOf(sim)).toBe("running on pve2");
      }),
  );

  test("a second run fails and leaves it running on its old node if the target cannot start it", () =>
    afterEachKill(["pve2"], async (sim) => {
      expect(await failureOf(sim)).toMatchObject({
        message: expect.stringContaining("is running on pve1"),
      });
      expect(stateOf(sim)).toBe("running on pve1");
    }));
});

/** Kills a migration while it runs this command, which itself goes on to its end. */
async function killDuring(sim: Simulator, command: string): Promise<void> {
  const { promise, resolve } = Promise.withResolvers<void>();
  const pve3 = sim.node("pve3");
  let isArmed = true;
  sim.interceptors.unshift((line) => {
    if (isArmed && line.includes(command)) sim.clock.after(1, resolve);
    isArmed &&= !line.includes(command);
    return undefined;
  });
  void migrate(sim).catch(() => undefined);
  await promise;
  // A power failure of the node on which tailmox runs ends nothing else.
  pve3.crash();
  await sim.boot("pve3");
  await sim.wait(10_000);
}

describe("a second run", () => {
  scenario(
    "to the guest's own node waits for a shutdown that is under way, and starts it",
    {},
    async (sim) => {
      shutsDownSlowly(sim, 300_000);
      await killDuring(sim, "qm shutdown");
      expect(await migrate(sim, { target: "pve1" })).toEqual(["running on pve1"]);
      await sim.wait(300_000);
      expect(stateOf(sim)).toBe("running on pve1");
    },
  );

  scenario("does not migrate live while an earlier shutdown may be under way", {}, async (sim) => {
    shutsDownSlowly(sim, 300_000);
    await killDuring(sim, "qm shutdown");
    await migrate(sim, { limitMbit: 1_000 });
    expect([stateOf(sim), sim.logged(/--online/)]).toEqual(["running on pve2", []]);
  });

  scenario("that is refused says that the guest may be off, and how to start it", {}, async (sim) => {
    await killDuring(sim, "qm shutdown");
    editConfig(sim, (text) => `lock: backup\n${text}`);
    expect(await failureOf(sim)).toMatchObject({
      code: "E_MOVE",
      likely: expect.stringContaining(
        "left the guest stopped. To start it where it is: tailmox migrate 100 pve1",
      ),
    });
  });

  scenario("does not migrate back over data that a failover has not saved yet", {}, async (sim) => {
    cannotStartOn(sim, "pve2");
    await killDuring(sim, "pve2: sync");
    sim.node("pve3").write(FAILOVERS_FILE, failoverFrom("pve1"));
    expect(await failureOf(sim)).toMatchObject({ message: expect.stringContaining("is OFF on pve2") });
    expect(stateOf(sim)).toBe("off on pve2, recorded");
  });

  scenario("does not migrate back to a node that no longer has a replica", {}, async (sim) => {
    cannotStartOn(sim, "pve2");
    await killDuring(sim, "pve2: sync");
    sim.node("pve1").volumes.delete(`${POOL}/vm-100-disk-0`);
    expect(await failureOf(sim)).toMatchObject({ message: expect.stringContaining("is OFF on pve2") });
    expect(sim.logged(/qm migrate 100 pve1/)).toEqual([]);
  });

  scenario("fails if the record is damaged", {}, async (sim) => {
    sim.node("pve3").write(RECORD, "{");
    expect(await failureOf(sim)).toMatchObject({ code: "E_STATE_FILE" });
  });
});

describe("the unit that watches a late shutdown", () => {
  const upid = (pid: number, task: string) => `UPID:pve1:0000000${pid}:00000020:6B36EC8A:${task}:root@pam:`;
  /** The guest is off from the second question on, at which `task` has just begun. */
  const watch = (task: string, files: Record<string, string>) =>
    runScript("migrate/restart-watcher.sh", ["qm", "100", "record", "3"], {
      files: { "var/log/pve/tasks/active": "", ...files },
      programs: {
        qm: `[ -e asked ] || { : >asked; exit; }; echo '${upid(2, task)} 0' >/var/log/pve/tasks/active; echo status: stopped`,
        ...{ seq: "echo 1 2 3", sleep: "", logger: "", uname: "echo pve1.example.org" },
      },
    });
  const EARLIER = {
    record: "",
    "var/log/pve/tasks/index": `${upid(1, "qmshutdown:100")} 6B36ED00 timeout\n`,
  };

  test.each(["vncproxy:100", "qmstop:1000"])("starts the guest once despite the task %s", (task) => {
    const { calls, files } = watch(task, EARLIER);
    expect(calls.filter((call) => /^(?:qm start|logger)/.test(call))).toEqual([
      "qm start 100",
      expect.stringContaining("-t tailmox -p warning Started guest 100 on pve1, because"),
    ]);
    expect(files.record).toBeUndefined();
  });

  test.each(["qmstop", "qmshutdown", "qmsuspend", "qmrollback"])(
    "leaves the guest off after the owner's %s",
    (type) => {
      for (const files of [EARLIER, { record: "" }])
        expect(watch(`${type}:100`, files).calls).not.toContain("qm start 100");
    },
  );

  test("does nothing without the record", () => {
    expect(watch("vncproxy:100", {}).calls).toEqual(["seq 3", "sleep 10"]);
  });
});

test.each([
  [60_000, "advice"],
  [7_200_000, "danger"],
])("doctor reports a migration that has been unfinished for %d ms as %s", async (ageMs, level) => {
  const [record = "", nowMs] = await simulate({}, async (sim) => {
    await prepare(sim);
    await killDuring(sim, "pve2: sync");
    return [sim.node("pve3").read(RECORD), sim.clock.now()] as const;
  });
  const folder = await mkdtemp(join(tmpdir(), "tailmox-move-"));
  await writeFile(join(folder, "100.json"), record);
  const [program, ...args] = PRINT_MIGRATION_RECORDS;
  const { stdout } = await run([program, ...args.slice(0, -1), folder]);
  await rm(folder, { recursive: true });
  const { unfinished } = migrationsIn(stdout, new Map([["100", "pve2"]]), nowMs + ageMs);
  expect(diagnose(clusterOf({ pve1: { unfinishedMigrations: unfinished } }))).toMatchObject([
    { id: "move-unfinished", level, fix: expect.stringContaining("tailmox migrate 100 pve2") },
  ]);
});
