/* What must stay when a job, an initial sync or a guest ends. */

import { expect, test } from "bun:test";
import type { Cluster } from "../../../../src/cluster/cluster.ts";
import { THIN_JOBS_FILE } from "../../../../src/pve/files/job-files.ts";
import { editSections } from "../../../../src/pve/files/section-file.ts";
import { GUEST_COPIES } from "../../../../src/state/records/hold-units.ts";
import { type InitialSync, QUEUE_FILE } from "../../../../src/state/records/initial-syncs.ts";
import { THIN_UNIT } from "../../../../src/state/records/thin-pools.ts";
import type { Discarded } from "../../../../src/storage/replicas.ts";
import { HOLD_TAG } from "../../../../src/storage/thin/layout.ts";
import { discardSync, planRemoval, renumber } from "../../../../src/storage/thin/remove.ts";
import { advanceSync, readReplica } from "../../../../src/storage/thin/replicas.ts";
import { fateOf, forgetRuns } from "../../../../src/storage/thin/service/follow.ts";
import { assertNoThinJobs, planWatchRemoval } from "../../../../src/storage/thin/service/removal.ts";
import { beginBackupJob, editConfig } from "../../../sim/programs/guest-tasks.ts";
import { moveConfig } from "../../../sim/programs/guests.ts";
import { isActive } from "../../../sim/programs/systemd.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { createLv, fillThinPool, renameLv, snapshotLv, thinPoolOn } from "../../../sim/thin-pools.ts";
import { errorOf, failing, failover } from "../../failover/on-simulator.ts";
import { replicate } from "../../replication/simulated.ts";
import { add, drop, it, listTask, namesOn, open, sync, THIN, tag, takePoint, versionsOn } from "./syncing.ts";

type Change = [what: string, change: (sim: Simulator) => unknown];
const ID = { guest: "100", target: "pve2" };
const PATH = "/etc/pve/nodes/pve1/qemu-server/100.conf";
const DISK = "lvmthin:local-lvm/vm-100-disk-";
const counts = (sim: Simulator) => sim.nodes.map(({ name }) => namesOn(sim, name).length);

const queued = (fields: Partial<InitialSync> = {}): InitialSync => ({
  ...{ ...ID, askedMs: 0, stage: "sending", datasets: [], sent: ["a"], totalBytes: 0, leftBytes: 0, mbit: 1 },
  ...fields,
});

async function removal(cluster: Cluster): Promise<unknown> {
  const request = {
    ...ID,
    source: cluster.here,
    queued: undefined,
    job: undefined,
    keep: false,
    datasets: [],
  };
  return (await planRemoval(cluster, request, await cluster.node("pve2"))).apply();
}

function replaceDisks(sim: Simulator): void {
  drop(sim, "pve1", /^vm-/);
  for (const disk of [0, 1]) createLv(sim.node("pve1"), `pve/vm-100-disk-${disk}`);
}

test.each<Change>([
  ["has a hold", (sim) => tag(sim, "pve2", /disk-1/, HOLD_TAG)],
  [
    "is the base of a disk there",
    (sim) => snapshotLv(sim.node("pve2"), namesOn(sim, "pve2")[0] ?? "", "pve/vm-100-disk-0"),
  ],
  ["has data that the guest has lost", replaceDisks],
])("a removal leaves a replica that %s", (_, change) =>
  simulate(THIN, async (sim) => {
    await add(sim, { running: false });
    change(sim);
    expect(await sim.run("pve1", removal)).toHaveLength(2);
    expect(namesOn(sim, "pve2")).toHaveLength(2);
  }),
);

it("a removal leaves the replica of a guest that has been deleted", async (sim) => {
  await add(sim, { running: false });
  sim.node("pve1").write(PATH, undefined);
  expect([await sim.run("pve1", removal), namesOn(sim, "pve2").length]).toEqual([
    [expect.any(String), expect.any(String)],
    2,
  ]);
});

it("a removal that fails on the target leaves the source's versions", async (sim) => {
  await add(sim);
  failing(sim, /^pve2: lvm\.pl lvremove/);
  await errorOf(sim.run("pve1", removal));
  expect(counts(sim)).toEqual([2, 2, 0]);
});

const discard = (
  sim: Simulator,
  extent: Discarded = { movedTo: undefined },
  fields: Partial<InitialSync> = {},
) => sim.run("pve1", (cluster) => discardSync(cluster, queued(fields), extent));

it("a cancelled initial sync leaves the points, and the bases of all jobs", async (sim) => {
  await add(sim, { replicas: ["pve3"] });
  await takePoint(sim, "0100");
  await sim.run("pve1", sync());
  expect([await discard(sim), await discard(sim, undefined, { target: "pve3" })]).toEqual([true, true]);
  expect(versionsOn(sim, "pve1").map(({ takenFor }) => takenFor)).toEqual(["pve3", undefined]);
});

it("a cancelled initial sync leaves the base of a job that has been reversed meanwhile", async (sim) => {
  await add(sim, { running: false });
  const isDone = await sim.run("pve1", (cluster) => {
    moveConfig(sim.node("pve2"), "100", "pve2");
    return discardSync(cluster, queued(), { movedTo: "pve2" });
  });
  expect([isDone, counts(sim)]).toEqual([true, [2, 2, 0]]);
});

it("an initial sync that drops one disk keeps what it has of the other, and all that has arrived", async (sim) => {
  await add(sim, { replicas: [] });
  await sim.run("pve1", sync());
  await discard(sim, { only: [`${DISK}1`] });
  expect(counts(sim)).toEqual([2, 2, 0]);
  drop(sim, "pve2", /disk-1/);
  await discard(sim, { only: [`${DISK}1`] });
  expect(counts(sim)).toEqual([1, 1, 0]);
});

it("a cancelled initial sync waits for its target only if that may have something, and is a member", async (sim) => {
  await add(sim, { replicas: [] });
  await sim.crash("pve2");
  await sim.wait(30_000);
  const done = [{}, { sent: [] }, { target: "gone" }].map((fields) => discard(sim, undefined, fields));
  expect(await Promise.all(done)).toEqual([false, true, true]);
});

it("the versions of an earlier guest keep its VMID", async (sim) => {
  await add(sim, { running: false, disks: ["local-lvm"] });
  tag(sim, "pve2", /^tmx/, "tmx.history=0123");
  renameLv(sim.node("pve1"), "pve/vm-100-disk-0", "pve/vm-200-disk-0");
  await sim.run("pve1", async (cluster) =>
    renumber(cluster.here, [await cluster.node("pve2")], `${DISK}0`, "lvmthin:local-lvm/vm-200-disk-0"),
  );
  expect([versionsOn(sim, "pve1", "200").length, versionsOn(sim, "pve2").length]).toEqual([1, 1]);
});

it("an unfinished copy does not count as complete under the new VMID", async (sim) => {
  await add(sim, { running: false, disks: ["local-lvm"] });
  for (const path of namesOn(sim, "pve2")) renameLv(sim.node("pve2"), path, path.replace("tmx_", "tmxpart_"));
  renameLv(sim.node("pve1"), "pve/vm-100-disk-0", "pve/vm-200-disk-0");
  await sim.run("pve1", async (cluster) =>
    renumber(cluster.here, [await cluster.node("pve2")], `${DISK}0`, "lvmthin:local-lvm/vm-200-disk-0"),
  );
  expect(versionsOn(sim, "pve2", "200")).toEqual([]);
});

const replaced = (text: string) => (sim: Simulator) => sim.node("pve1").write(PATH, text);

test.each<[string, string, (sim: Simulator) => unknown]>([
  ["is empty", "unsettled", replaced("")],
  ["is being created", "unsettled", replaced("lock: create\nname: other\nnet0: virtio=BC:24:11:00:00:07\n")],
  ["is being restored", "unsettled", (sim) => listTask(sim, "pve1", "qmrestore", true)],
  ["has vanished without a task", "gone", (sim) => sim.node("pve1").write(PATH, undefined)],
])("a job whose guest's configuration %s is %s", (_, kind, change) =>
  simulate(THIN, async (sim) => {
    await add(sim, { running: false, config: "net0: virtio=BC:24:11:00:00:01\n" });
    const fate = await sim.run("pve1", async (cluster) => {
      const [job] = (await cluster.config()).jobs;
      change(sim);
      return job && fateOf(await cluster.config(), job, true);
    });
    expect<unknown>(fate).toEqual({ kind });
  }),
);

it("a job that a failover has reversed does not end because its new node once deleted that VMID", async (sim) => {
  await add(sim, { running: false });
  listTask(sim, "pve1", "qmdestroy");
  const node = sim.node("pve1");
  const fate = await sim.run("pve1", async (cluster) => {
    node.write(
      THIN_JOBS_FILE,
      editSections(node.read(THIN_JOBS_FILE) ?? "", () => ({ deletion: "pve2:none" })),
    );
    const config = await cluster.config();
    return config.jobs[0] && fateOf(config, config.jobs[0], true);
  });
  expect(fate?.kind).toBe("changed");
});

it("a job stays with a guest that runs on its replica, although nothing else identifies that guest any more", async (sim) => {
  await add(sim, { kind: "ct", config: "hostname: old\nnet0: name=eth0,hwaddr=BC:24:11:00:00:01\n" });
  const [job] = await sim.run("pve1", async (cluster) => (await cluster.config()).jobs);
  await sim.crash("pve1");
  await sim.run("pve2", failover());
  editConfig(sim.node("pve2"), "100", { hostname: "new", net0: "name=eth0,hwaddr=BC:24:11:00:00:02" });
  const fate = await sim.run("pve2", async (cluster) => job && fateOf(await cluster.config(), job, true));
  expect(fate?.kind).toBe("changed");
});

it("only a node that takes part in a job keeps tailmox from being removed", async (sim) => {
  await add(sim);
  const ask = (name: string) => errorOf(sim.run(name, ({ here }) => assertNoThinJobs(here, name)));
  expect([await ask("pve2"), await ask("pve3")]).toMatchObject([{ code: "E_COPY_IN_THE_WAY" }, undefined]);
});

test("a job on ZFS does not keep tailmox from being removed", () =>
  simulate({}, async (sim) => {
    await sim.addGuest("100", { replicas: ["pve2"] });
    expect(await sim.run("pve1", ({ here }) => assertNoThinJobs(here, "pve1"))).toBeUndefined();
  }));

it("a sync waits while the target is setting the former guest's replica aside", async (sim) => {
  await add(sim, { running: false });
  replaceDisks(sim);
  sim.node("pve2").write(`${GUEST_COPIES}/100.qemu-server.former`, "");
  expect([await sim.run("pve1", sync()), namesOn(sim, "pve2", /^kept/)]).toEqual(["busy", []]);
});

const CONTROL = { onJob: async () => undefined, commit: async () => true, mustStop: async () => false };

it("an initial sync says why it waits, and hands nothing over that was stopped or is not on record", async (sim) => {
  await add(sim, { replicas: [] });
  const advance = (entry: InitialSync, control = {}) =>
    sim.run("pve1", (cluster) => advanceSync(cluster, entry, { ...CONTROL, ...control }));
  const entry = queued();
  expect([await advance(entry, { mustStop: async () => true }), entry.stage]).toEqual(["waiting", "sending"]);
  expect(await advance(queued({ stage: "handing over" }), { commit: async () => false })).toBe("waiting");
  beginBackupJob(sim.node("pve1"), "100");
  expect(await errorOf(advance(entry))).toMatchObject({ message: expect.stringContaining("locked") });
});

it("a source that is too full for a first snapshot is refused beforehand", async (sim) => {
  await add(sim, { replicas: [] });
  fillThinPool(sim.node("pve1"), { metadata: 0.97 });
  expect(await errorOf(sim.run("pve1", replicate()))).toMatchObject({ code: "E_COPY_ROOM" });
});

it("the watch deletes nothing in a pool whose metadata is exhausted, and reads no counter of a failed one", async (sim) => {
  await add(sim);
  fillThinPool(sim.node("pve1"), { metadata: 1 });
  Object.assign(thinPoolOn(sim.node("pve2")), { fault: "failed", snapshotCount: 13e6 });
  await sim.wait(180_000);
  expect(sim.logged(/lvremove|counters\.pl/)).toEqual([]);
});

test.each<[string, number, (sim: Simulator) => unknown]>([
  ["nothing needs them", 0, () => undefined],
  ["Proxmox is migrating the guest", 2, (sim) => listTask(sim, "pve1", "qmigrate", true)],
  [
    "an initial sync is queued",
    2,
    (sim) =>
      sim
        .node("pve1")
        .write(QUEUE_FILE, JSON.stringify({ schemaVersion: 1, writtenMs: 0, copies: [queued()] })),
  ],
  [
    "the guest's new node is fetching them",
    2,
    (sim) => {
      drop(sim, "pve1", /^vm-/);
      moveConfig(sim.node("pve3"), "100", "pve3");
      listTask(sim, "pve1", "qmigrate");
      open(sim, "pve1", /^tmx.*disk-1/);
    },
  ],
])("of the snapshots without a job, if %s, %i stay", (_, count, change) =>
  simulate(THIN, async (sim) => {
    await add(sim, { running: false, replicas: [] });
    await sim.run("pve1", sync());
    change(sim);
    await sim.run("pve1", async (cluster) => forgetRuns(await cluster.config(), ID));
    expect(namesOn(sim, "pve1")).toHaveLength(count);
  }),
);

test.each<Change>([
  ["is locked", (sim) => beginBackupJob(sim.node("pve1"), "100")],
  [
    "has a sync that does not end",
    (sim) =>
      sim.interceptors.push((line) =>
        /is-active tailmox-sync-100/.test(line) ? { stdout: "active\n" } : undefined,
      ),
  ],
])("a guest that %s cannot be seeded", (_, change) =>
  simulate(THIN, async (sim) => {
    await add(sim);
    change(sim);
    const seeding = sim.run("pve1", async (cluster) =>
      (await readReplica(cluster, await cluster.config(), ID)).beginSeed(),
    );
    expect(await errorOf(seeding)).toMatchObject({ code: "E_COPY_GUEST" });
  }),
);

it("the watch over the pools stays for as long as its snapshots do", async (sim) => {
  await add(sim);
  failing(sim, /lvremove/);
  const removing = sim.run("pve1", async ({ here }) => {
    for (const step of (await planWatchRemoval(here, "pve1")).steps) await step.do(here, () => undefined);
  });
  expect(await errorOf(removing)).toMatchObject({ code: "E_COPY_FAILED" });
  expect(isActive(sim.node("pve1"), THIN_UNIT)).toBe(true);
});

it("a sync also waits while the guest's own node is setting a former replica aside", async (sim) => {
  await add(sim, { running: false });
  replaceDisks(sim);
  drop(sim, "pve2", /^tmx/);
  tag(sim, "pve1", /^tmx/, "tmx.takenOn=pve3");
  sim.node("pve1").write(`${GUEST_COPIES}/100.qemu-server.former`, "");
  expect([await sim.run("pve1", sync()), counts(sim)]).toEqual(["busy", [2, 0, 0]]);
});

it("a cancelled initial sync leaves what another node is sending to the target", async (sim) => {
  await add(sim, { replicas: [] });
  await sim.run("pve1", sync());
  drop(sim, "pve2", /disk-1/);
  tag(sim, "pve2", /^tmx/, "tmx.takenOn=pve3");
  await discard(sim);
  expect(counts(sim)).toEqual([0, 1, 0]);
});
