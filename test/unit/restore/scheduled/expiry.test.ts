import { expect, test } from "bun:test";
import { linesOf } from "../../../../src/host/plan.ts";
import { restorePointsPart } from "../../../../src/restore/index.ts";
import { runScheduledPoints } from "../../../../src/services/restore-points.ts";
import { FAILOVERS_FILE, type StoredFailover } from "../../../../src/state/records/failover-format.ts";
import { nameOf } from "../../../../src/state/records/failovers.ts";
import { RESTORING_STATE } from "../../../../src/state/records/switches.ts";
import { KEEP_DELETED } from "../../../../src/state/settings/keys.ts";
import { readSettings } from "../../../../src/state/settings/settings.ts";
import { POOL, takeSnapshot } from "../../../sim/programs/zfs.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { eventsOf } from "../../../sim/unattended.ts";
import { failing, records } from "../../failover/on-simulator.ts";
import { byHand, DAY_MS, HOUR_MS, set, skip, timer } from "./on-simulator.ts";

/** pve2 has kept the replica of guest 100, which was deleted 10 days ago. */
function withDeleted<T>(
  body: (sim: Simulator, dataset: string) => Promise<T>,
  more: Partial<StoredFailover> = {},
) {
  return simulate({}, async (sim) => {
    const takenMs = sim.clock.now() - 10 * DAY_MS;
    const dataset = `${POOL}/kept-${nameOf({ guest: "100", takenMs })}-vm-100-disk-0`;
    const node = sim.node("pve2");
    node.volumes.set(dataset, { data: ["empty"], snapshots: [] });
    takeSnapshot(node, `${dataset}@last`);
    takeSnapshot(node, `${dataset}@__replicate_100-0_5__`);
    const record: StoredFailover = {
      ...{ guest: "100", lost: "pve2", keeper: "pve2", takenMs, copiedMs: takenMs, pools: [POOL], jobs: [] },
      ...{ mustStart: false, stage: "shown", reason: "deleted", failedBack: true, isUndone: true },
      ...{ kept: [{ node: "pve2", dataset, bytes: 1e9 }], ...more },
    };
    node.write(FAILOVERS_FILE, JSON.stringify({ schemaVersion: 1, takeovers: [record], rehearsals: [] }));
    sim.interceptors.push((line) =>
      line.includes("timedatectl") ? { stdout: "NTPSynchronized=yes\n" } : undefined,
    );
    return body(sim, dataset);
  });
}

function preview(sim: Simulator, value: string) {
  return sim.run("pve1", async (cluster) => {
    const before = await readSettings(cluster.here);
    return restorePointsPart.preview?.(
      { cluster, node: "pve1", settings: before.with([[KEEP_DELETED, value]]) },
      before,
    );
  });
}

const exists = (sim: Simulator, dataset: string) => sim.node("pve2").volumes.has(dataset);

test("a deleted guest stays forever, or until its period has passed, and only its own node deletes it", () =>
  withDeleted(async (sim, dataset) => {
    await timer(sim, "pve2");
    await set(sim, KEEP_DELETED, "11d");
    await timer(sim, "pve2");
    skip(sim, DAY_MS);
    await timer(sim, "pve1");
    expect(exists(sim, dataset)).toBe(true);
    expect(await timer(sim, "pve2")).toEqual([]);
    expect([exists(sim, dataset), records(sim)]).toEqual([false, []]);
    expect(eventsOf(sim)).toEqual([
      `Deleted ${dataset} on pve2, because the period of the setting keep-deleted has passed`,
    ]);
  }));

const KEEPERS: Record<string, (sim: Simulator, dataset: string) => unknown> = {
  "the clock is not synchronised": (sim) =>
    sim.interceptors.unshift((line) =>
      line.includes("timedatectl") ? { stdout: "NTPSynchronized=no\n" } : undefined,
    ),
  "nobody knows whether the clock is synchronised": (sim) =>
    sim.interceptors.unshift((line) => (line.includes("timedatectl") ? { exitCode: 1 } : undefined)),
  "it has a disk that was never replicated": (sim, dataset) =>
    byHand(sim, "pve2", "zfs", "destroy", `${dataset}@__replicate_100-0_5__`),
  "something is a clone of it": (sim, dataset) =>
    byHand(sim, "pve2", "zfs", "clone", `${dataset}@last`, "rpool/look"),
  async "it is being restored under another VMID"(sim) {
    await sim.addGuest("200", { on: "pve2", running: false });
    const change = {
      guest: "200",
      node: "pve2",
      stage: "planned",
      source: "",
      writtenOn: "pve2",
      sinceMs: 0,
    };
    const restore = { of: "100", point: "last", unswitched: [], mustStart: false };
    const switches = [{ ...change, takenMs: 0, disks: [], jobs: [], restore }];
    sim.node("pve2").write(RESTORING_STATE.path, JSON.stringify({ schemaVersion: 1, switches }));
  },
};

test.each(Object.entries(KEEPERS))("it stays while %s, as the preview says", (why, keep) =>
  withDeleted(async (sim, dataset) => {
    await keep(sim, dataset);
    expect((await preview(sim, "1d"))?.at(-1)).toMatch(
      why.includes("never") ? /^This leaves/ : /^!! .* as soon as/,
    );
    await set(sim, KEEP_DELETED, "1d");
    await timer(sim, "pve2");
    expect(exists(sim, dataset)).toBe(true);
    expect(sim.logged(/--scheduled/)).toEqual([]);
  }),
);

test.each([
  ["the state from before a restore", { reason: "restore" }],
  ["a replica that is still being set aside", { stage: "saving" }],
  ["unreplicated data", { reason: undefined }],
  ["a guest whose deletion was dated by a clock that was behind", { copiedMs: Date.UTC(2026, 0, 5, 11) }],
] as const)("%s does not expire", (_, more) =>
  withDeleted(async (sim, dataset) => {
    await set(sim, KEEP_DELETED, "1d");
    await timer(sim, "pve2");
    expect(exists(sim, dataset)).toBe(true);
    expect(sim.logged(/--scheduled/)).toEqual([]);
  }, more),
);

test("the replica from before the restore of a backup expires too", () =>
  withDeleted(
    async (sim, dataset) => {
      await set(sim, KEEP_DELETED, "1d");
      await timer(sim, "pve2");
      expect(exists(sim, dataset)).toBe(false);
    },
    { reason: "restore", detected: true },
  ));

test("a deletion that fails is reported and tried again", () =>
  withDeleted(async (sim, dataset) => {
    await set(sim, KEEP_DELETED, "1d");
    const mend = failing(sim, /zfs destroy/);
    expect(await timer(sim, "pve2")).toMatchObject([{ id: "deleted-guest-expiry", guest: "100" }]);
    mend();
    skip(sim, HOUR_MS);
    expect(await timer(sim, "pve2")).toEqual([]);
    expect(exists(sim, dataset)).toBe(false);
  }));

test("a deletion that is killed at any change is finished", async () => {
  let changes = 0;
  for (let outcome: unknown = "killed"; outcome === "killed";)
    outcome = await withDeleted(async (sim, dataset) => {
      await set(sim, KEEP_DELETED, "1d");
      const ended = await sim.runUntilKilled("pve2", ++changes, runScheduledPoints, { isService: true });
      await timer(sim, "pve2");
      expect([exists(sim, dataset), records(sim)]).toEqual([false, []]);
      return ended;
    });
  expect(changes).toBeGreaterThan(3);
});

test.each([
  ["7d", true],
  ["30d", false],
  ["forever", false],
])("the preview of %s says whether the guest is deleted now", (value, isDeleted) =>
  withDeleted(async (sim) => {
    const lines = await preview(sim, value);
    expect(
      linesOf(lines ?? []).some((line) => line.includes("deletes the disks of deleted guest 100 on pve2")),
    ).toBe(isDeleted);
  }),
);

test("the preview warns of the data on a node that is offline", () =>
  withDeleted(async (sim) => {
    await sim.crash("pve2");
    expect((await preview(sim, "1d"))?.at(-1)).toMatch(/^!! .* as soon as pve2 answers/);
  }));
