import { afterEach, describe, expect, mock, spyOn, test } from "bun:test";
import { mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { diagnose } from "../../../../src/health/diagnose.ts";
import { run } from "../../../../src/host/run.ts";
import { migrationsIn } from "../../../../src/pve/probed-state.ts";
import { MIGRATIONS_DIR, PRINT_MIGRATION_RECORDS } from "../../../../src/pve/state/migration.ts";
import { clusterOf } from "../../health/cluster-of.ts";
import { FakeGuestCluster } from "./fake-guest-cluster.ts";

afterEach(() => mock.restore());

/** Every wait of tailmox advances the fake cluster's clock instead of taking time. */
function clusterWith(tool: "qm" | "pct", settings: Partial<FakeGuestCluster> = {}): FakeGuestCluster {
  const cluster = Object.assign(new FakeGuestCluster(tool), settings);
  spyOn(Bun, "sleep").mockImplementation(async (ms) => cluster.pass(Number(ms)));
  spyOn(performance, "now").mockImplementation(() => cluster.nowMs);
  spyOn(Date, "now").mockImplementation(() => cluster.nowMs);
  return cluster;
}

const saying = (text: string) => ({ code: "E_GUEST_FAILED", message: expect.stringContaining(text) });
const RECORD = `${MIGRATIONS_DIR}/100.json`;

describe.each(["qm", "pct"] as const)("a guest of %s", (tool) => {
  test("is restarted on the target, and no record is left", async () => {
    const cluster = clusterWith(tool);
    expect(await cluster.move()).toEqual(["running on pve2, after 5 s of downtime"]);
    expect([cluster.state, cluster.records]).toEqual(["running on pve2", []]);
    expect(await cluster.move()).toEqual([]);
  });

  test("stays off if it was off before", async () => {
    const cluster = clusterWith(tool, { isOn: false });
    expect(await cluster.move()).toEqual(["migrated to pve2"]);
    expect([cluster.state, cluster.records]).toEqual(["off on pve2", []]);
  });

  test("is moved when its shutdown takes longer than Proxmox waits", async () => {
    const cluster = clusterWith(tool, { shutdownMs: 400_000 });
    await cluster.move();
    expect(cluster.state).toBe("running on pve2");
  });

  test("is watched by its node if it has not shut down after 10 min, and a second run moves it", async () => {
    const cluster = clusterWith(tool, { shutdownMs: 3_600_000 });
    await expect(cluster.move()).rejects.toMatchObject(saying("pve1 starts it again"));
    expect(cluster.state).toBe("running on pve1");
    expect(cluster.changes.at(-1)).toStartWith("pve1 systemd-run");
    cluster.pass(3_600_000);
    await cluster.move();
    expect(cluster.changes).toContain("pve1 systemctl stop tailmox-restart-100.service");
    expect([cluster.state, cluster.records]).toEqual(["running on pve2", []]);
  });

  test("runs on its old node again if it does not start on the target", async () => {
    const cluster = clusterWith(tool, { cannotStartOn: ["pve2"] });
    await expect(cluster.move()).rejects.toMatchObject({
      ...saying("was not migrated to pve2, and is running on pve1"),
      likely: expect.stringContaining("start failed on pve2"),
    });
    expect([cluster.state, cluster.records]).toEqual(["running on pve1", []]);
  });

  test("runs on its old node again if the migration fails", async () => {
    const cluster = clusterWith(tool, {
      intercept: (_, line) =>
        line.includes(" migrate ") ? { exitCode: 255, stderr: "out of space" } : undefined,
    });
    await expect(cluster.move()).rejects.toMatchObject(saying("is running on pve1"));
    expect(cluster.state).toBe("running on pve1");
  });

  test("makes every run fail while it starts nowhere", async () => {
    const cluster = clusterWith(tool, { cannotStartOn: ["pve1", "pve2"] });
    for (const target of ["pve2", "pve2", "pve1"])
      await expect(cluster.move({ target })).rejects.toMatchObject(saying("is OFF on pve1"));
    cluster.cannotStartOn = [];
    await cluster.move();
    expect([cluster.state, cluster.records]).toEqual(["running on pve2", []]);
  });
});

const haWith = (relocations: number) => ({ ha: { state: "started", relocations } });

describe.each([
  ["a VM", "qm", () => ({})],
  ["a container", "pct", () => ({})],
  ["a VM with a slow shutdown", "qm", () => ({ shutdownMs: 300_000 })],
  ["a VM of HA", "qm", () => haWith(0)],
  ["a container of HA", "pct", () => haWith(0)],
] as const)("after the move of %s is killed at any change", (_, tool, settings) => {
  /** Returns the cluster after each possible kill. */
  async function* killed(cannotStartOn: readonly string[]) {
    for (let count = 1; ; count++) {
      const cluster = clusterWith(tool, { ...settings(), cannotStartOn });
      if ((await cluster.move({}, count).catch(() => "failed")) !== "killed")
        return expect(count).toBeGreaterThan(3);
      yield cluster;
    }
  }

  test.each([{}, { guests: "all", from: "pve1" }] as const)(
    "a second run %j starts it on the target",
    async (request) => {
      for await (const cluster of killed([])) {
        // HA finishes a relocation by itself.
        if (cluster.ha) cluster.pass(20_000);
        await cluster.move(request);
        cluster.pass(600_000);
        expect([cluster.state, cluster.records]).toEqual(["running on pve2", []]);
      }
    },
  );

  test("a second run fails and leaves it running on its old node if the target cannot start it", async () => {
    for await (const cluster of killed(["pve2"])) {
      if (cluster.ha) cluster.pass(20_000);
      await expect(cluster.move()).rejects.toMatchObject(saying("is running on pve1"));
      expect([cluster.state, cluster.records]).toEqual(["running on pve1", []]);
    }
  });
});

/** Kills a move right after the command that contains `words`. */
async function killedAfter(
  words: string,
  settings: Partial<FakeGuestCluster> = {},
): Promise<FakeGuestCluster> {
  const rehearsal = clusterWith("qm", settings);
  await rehearsal.move().catch(() => undefined);
  const cluster = clusterWith("qm", settings);
  await cluster.move({}, rehearsal.changes.findIndex((line) => line.includes(words)) + 1);
  return cluster;
}

describe("a second run", () => {
  test("to the guest's own node waits for a shutdown that is under way, and starts it", async () => {
    const cluster = await killedAfter("qm shutdown", { shutdownMs: 300_000 });
    expect(await cluster.move({ target: "pve1" })).toEqual(["running on pve1"]);
    cluster.pass(600_000);
    expect([cluster.state, cluster.records]).toEqual(["running on pve1", []]);
  });

  test("that is refused says that the guest may be off, and how to start it", async () => {
    const cluster = await killedAfter("qm shutdown");
    cluster.lock = "backup";
    await expect(cluster.move()).rejects.toMatchObject({
      code: "E_MOVE",
      likely: expect.stringContaining(
        "left the guest stopped. To start it where it is: tailmox migrate 100 pve1",
      ),
    });
  });

  test("does not migrate back over data that a failover has not saved yet", async () => {
    const cluster = await killedAfter("qm migrate", { cannotStartOn: ["pve2"] });
    const takeover = {
      ...{ guest: "100", lost: "pve1", keeper: "pve2", stage: "away", mustStart: false },
      ...{ takenMs: 2, copiedMs: 1, pools: [], jobs: [], kept: [] },
    };
    const records = { schemaVersion: 1, takeovers: [takeover], rehearsals: [] };
    cluster.files.set("/etc/pve/tailmox-takeovers.json", JSON.stringify(records));
    await expect(cluster.move()).rejects.toMatchObject(saying("is OFF on pve2"));
    expect(cluster.state).toBe("off on pve2");
  });

  test("fails if the record is damaged", async () => {
    const cluster = await killedAfter("qm migrate");
    cluster.files.set(RECORD, "{");
    await expect(cluster.move()).rejects.toMatchObject({ code: "E_STATE_FILE" });
  });
});

test("a VM that cannot be asked to shut down is left alone at once", async () => {
  const paused = { exitCode: 255, stderr: "VM is paused - cannot shutdown" };
  const cluster = clusterWith("qm", {
    intercept: (_, line) => (line.includes("shutdown") ? paused : undefined),
  });
  await expect(cluster.move()).rejects.toMatchObject({ likely: paused.stderr });
  expect([cluster.state, cluster.records]).toEqual(["running on pve1", []]);
});

test("a start that reports a timeout counts if the VM runs", async () => {
  const cluster = clusterWith("qm");
  cluster.intercept = (_, line) => {
    cluster.isOn ||= line === "qm start 100";
    return line === "qm start 100" ? { exitCode: 255, stderr: "got timeout" } : undefined;
  };
  await cluster.move();
  expect(cluster.state).toBe("running on pve2");
});

test("a migration that outlives its ssh connection is waited for", async () => {
  const cluster = clusterWith("qm");
  cluster.intercept = (_, line) => {
    if (!line.startsWith("qm migrate")) return undefined;
    cluster.lock = "migrate";
    cluster.after(120_000, () => Object.assign(cluster, { lock: undefined, home: "pve2" }));
    return { exitCode: 255, stderr: "Connection closed" };
  };
  await expect(cluster.move()).rejects.toMatchObject(
    saying("is running on pve2, but its migration reported an error"),
  );
  expect(cluster.state).toBe("running on pve2");
});

test("a guest is not started elsewhere when the target stops answering", async () => {
  const cluster = clusterWith("qm");
  cluster.intercept = (node, line) => {
    if (line === "qm start 100") cluster.unreachable = [node];
    return undefined;
  };
  await expect(cluster.move()).rejects.toMatchObject(saying("is on pve2 and may be off"));
  expect(cluster.changes.at(-1)).toBe("pve2 qm start 100");
  expect(cluster.records).toEqual([RECORD]);
});

test("a VM that a failed live migration left off is started again", async () => {
  const cluster = clusterWith("qm");
  cluster.intercept = (_, line) => {
    if (!line.includes("--online")) return undefined;
    cluster.isOn = false;
    return { exitCode: 255, stderr: "migration aborted" };
  };
  await expect(cluster.move({ limitMbit: 1_000 })).rejects.toMatchObject(saying("is running on pve1"));
  expect(cluster.state).toBe("running on pve1");
});

describe("a guest that HA manages", () => {
  test("is waited for while HA starts it slowly, and is never started or stopped past HA", async () => {
    const cluster = clusterWith("qm", haWith(1));
    await cluster.move();
    expect(cluster.state).toBe("running on pve2");
    expect(cluster.changes.filter((line) => / (qm|ha-manager) /.test(line))).toEqual([
      "pve3 ha-manager relocate vm:100 pve2",
    ]);
  });

  test.each([0, 1])(
    "ends up running if it does not start on the target, with max_relocate %d",
    async (relocations) => {
      const cluster = clusterWith("pct", { ...haWith(relocations), cannotStartOn: ["pve2"] });
      await expect(cluster.move()).rejects.toMatchObject(
        saying("was not migrated to pve2, and is running on pve1"),
      );
      expect([cluster.state, cluster.ha?.state]).toEqual(["running on pve1", "started"]);
    },
  );
});

test("the unit that watches a late shutdown starts the guest once, and deletes the record", async () => {
  const cluster = clusterWith("qm", { shutdownMs: 3_600_000 });
  await cluster.move().catch(() => undefined);
  mock.restore();
  const script = / sh -c (.*) tailmox qm 100 /s.exec(cluster.changes.at(-1) ?? "")?.[1] ?? "";
  const folder = await mkdtemp(join(tmpdir(), "tailmox-move-"));
  // The guest is off from the third question on.
  const qm = `echo "$1" >>calls; [ $(wc -l <calls) -lt 3 ] && echo "status: running" || echo "status: stopped"`;
  for (const [name, text] of Object.entries({ qm, sleep: "", record: "" }))
    await writeFile(join(folder, name), `#!/bin/sh\n${text}\n`, { mode: 0o755 });
  const watch = () =>
    run(["sh", "-c", script, "tailmox", "qm", "100", "record", "9"], {
      cwd: folder,
      env: { PATH: `${folder}:${process.env.PATH}` },
    });
  await watch();
  // Without the record it does nothing.
  await watch();
  expect(await readFile(join(folder, "calls"), "utf8")).toBe("status\nstatus\nstatus\nstart\n");
  await rm(folder, { recursive: true });
});

test.each([
  [60_000, "advice"],
  [7_200_000, "danger"],
])("doctor reports a move that has been unfinished for %d ms as %s", async (ageMs, level) => {
  const cluster = await killedAfter("qm migrate");
  mock.restore();
  const folder = await mkdtemp(join(tmpdir(), "tailmox-move-"));
  await writeFile(join(folder, "100.json"), cluster.files.get(RECORD) ?? "");
  const [program, ...args] = PRINT_MIGRATION_RECORDS;
  const { stdout } = await run([program, ...args.slice(0, -1), folder]);
  await rm(folder, { recursive: true });
  const { unfinished } = migrationsIn(stdout, new Map([["100", "pve2"]]), cluster.nowMs + ageMs);
  expect(diagnose(clusterOf({ pve1: { unfinishedMoves: unfinished } }))).toMatchObject([
    { id: "move-unfinished", level, fix: expect.stringContaining("tailmox migrate 100 pve2") },
  ]);
});
