/* The owner uses Proxmox's own tools on guest 100 while its initial sync sends it from pve1 to pve3. */

import { describe, expect, test } from "bun:test";
import { initialSyncs } from "../../../src/state/records/initial-syncs.ts";
import { REPLICA_CHANGED } from "../../../src/state/records/replicas.ts";
import { slowStorages } from "../../sim/programs/guest-tasks.ts";
import { startUnit, stopUnit } from "../../sim/programs/systemd.ts";
import { slowLinks } from "../../sim/programs/zfs-streams.ts";
import { type GuestSpec, type Simulator, simulate } from "../../sim/simulator.ts";
import { failing } from "../failover/on-simulator.ts";
import { restoring } from "../restore/with-points.ts";
import { AUTO, editGuest, jobs, set, settle, TWO_SITES, tagged, tick } from "./auto/simulated.ts";
import { DISK, diskOn, queueText, reassign, replicate, until, untilSynced } from "./simulated.ts";

const UNIT = "tailmox-copy.service";
const it = (title: string, body: (sim: Simulator) => Promise<void>) =>
  test(title, () => simulate(TWO_SITES, body));
const owner = (sim: Simulator, line: string) =>
  sim.exec(sim.node("pve1"), sim.node("pve1").system, line.split(" "));
const onTarget = (sim: Simulator, ...args: string[]) =>
  sim.exec(sim.node("pve3"), sim.node("pve3").system, ["zfs", ...args]);
const disksOn = (sim: Simulator, node: string) =>
  [...sim.node(node).volumes]
    .flatMap(([name, { data }]) => (name.startsWith("rpool") ? `${name} ${data}` : []))
    .sort();
const progress = (sim: Simulator) => initialSyncs(queueText(sim) ?? "", sim.clock.now());
const stalled = (sim: Simulator) => progress(sim).filter(({ words }) => words.includes("stalled"));

const add = (sim: Simulator, spec: GuestSpec = {}) =>
  sim.addGuest("100", { running: false, disks: ["local-zfs", "local-zfs"], ...spec });

/** Ends when the first disk has arrived, and the second is on its way. */
async function begin(sim: Simulator, by: "hand" | "auto" = "hand", guests = ["100"]): Promise<void> {
  if (by === "auto") await set(sim, ...AUTO).then(() => tick(sim));
  else await sim.run("pve1", replicate({ target: "pve3", guests }));
  await until(() => sim.node("pve3").volumes.size === 2);
  slowLinks.add(sim);
  slowStorages.add(sim);
  await sim.wait(10_000);
}

/** Expects that no sync stalls, and that no snapshot or partial stream of one is left on any node. */
async function finish(sim: Simulator): Promise<void> {
  await sim.wait(100_000);
  expect(stalled(sim)).toEqual([]);
  slowLinks.delete(sim);
  await untilSynced(sim);
  // The owner is rightly told when a disk has moved out of the replica.
  const problems = (await settle(sim)).filter(({ id }) => id !== REPLICA_CHANGED);
  expect(problems.filter(({ level }) => level !== "advice")).toEqual([]);
  for (const { snapshots, token } of sim.nodes.flatMap(({ volumes }) => [...volumes.values()]))
    expect([
      token,
      snapshots.filter(({ name, holds }) => name.includes("tailmox") || holds.size > 0),
    ]).toEqual([undefined, []]);
}

async function expectReplicated(sim: Simulator, home = "pve1"): Promise<void> {
  await finish(sim);
  expect([jobs(sim, ["target", "disable"]), disksOn(sim, "pve3")]).toEqual([
    ["100-0 pve3"],
    disksOn(sim, home),
  ]);
}

async function expectCancelled(sim: Simulator): Promise<void> {
  await finish(sim);
  expect([jobs(sim), disksOn(sim, "pve3")]).toEqual([[], []]);
}

describe.each([
  ["vm", "auto", "qm", "scsi1", "move-disk"],
  ["vm", "hand", "qm", "scsi1", "move-disk"],
  ["ct", "auto", "pct", "mp1", "move-volume"],
  ["ct", "hand", "pct", "mp1", "move-volume"],
] as const)("a %s whose sync was started by %s", (kind, by, tool, slot, move) => {
  const during = async (sim: Simulator, ...commands: string[]) => {
    await add(sim, { kind });
    await begin(sim, by);
    for (const command of commands) await owner(sim, `${tool} ${command}`);
  };

  it("is deleted", async (sim) => {
    await during(sim, "destroy 100");
    await expectCancelled(sim);
    expect(disksOn(sim, "pve1")).toEqual([]);
  });

  it("is replaced by a guest that looks the same, unseen by the service", async (sim) => {
    await during(sim);
    stopUnit(sim.node("pve1"), UNIT);
    await owner(sim, `${tool} destroy 100`);
    await add(sim, { kind, config: tagged("") });
    startUnit(sim.node("pve1"), UNIT);
    await expectCancelled(sim);
  });

  it("becomes a template", async (sim) => {
    await during(sim, "template 100");
    await expectReplicated(sim);
  });

  it("loses a disk", async (sim) => {
    await during(sim, `set 100 --delete ${slot}`, "set 100 --delete unused0");
    await expectReplicated(sim);
    expect(disksOn(sim, "pve1")).toHaveLength(1);
  });

  it("has a disk moved", async (sim) => {
    await during(sim, `${move} 100 ${slot} shared --delete 1`);
    await expectReplicated(sim);
    expect(disksOn(sim, "pve1")).toHaveLength(1);
  });

  it("is rolled back", async (sim) => {
    await add(sim, { kind, running: true });
    await owner(sim, `${tool} snapshot 100 one`);
    const [write] = sim.write("100");
    await begin(sim, by);
    await owner(sim, `${tool} rollback 100 one`);
    await expectReplicated(sim);
    expect(sim.whereIs(write)).toEqual([]);
  });

  it("is migrated to a third node", async (sim) => {
    await during(sim, "migrate 100 pve2");
    // What has been sent so far is no finding on the new node.
    expect(await tick(sim)).toEqual([]);
    await (by === "auto" ? expectReplicated(sim, "pve2") : expectCancelled(sim));
    expect(disksOn(sim, "pve1")).toEqual([]);
  });

  it("is migrated to the target", async (sim) => {
    await during(sim, "migrate 100 pve3");
    await finish(sim);
    expect(disksOn(sim, "pve3").map((line) => /disk-\d/.exec(line)?.[0])).toEqual(["disk-2", "disk-3"]);
  });
});

test.each([tagged(""), "features: fuse=1\n"])("an automatic sync that has begun is cancelled by %j", (line) =>
  simulate(TWO_SITES, async (sim) => {
    await add(sim, { kind: "ct" });
    await begin(sim, "auto");
    editGuest(sim, "100", (text) => text + line);
    await expectCancelled(sim);
  }),
);

it("the next guest with the VMID can be requested at once", async (sim) => {
  await add(sim);
  await begin(sim);
  stopUnit(sim.node("pve1"), UNIT);
  await owner(sim, "qm destroy 100");
  await owner(sim, "qm create 100 --scsi0 local-zfs:1");
  await sim.run("pve1", replicate({ target: "pve3" }));
  await expectReplicated(sim);
});

it("a target that is off is cleaned up on its return, without an alarm meanwhile", async (sim) => {
  await add(sim);
  await begin(sim);
  await sim.crash("pve3");
  await owner(sim, "qm destroy 100");
  await sim.wait(120_000);
  expect(progress(sim)).toMatchObject([{ words: expect.stringContaining("cancelled"), fix: null }]);
  // The entry does not concern the next guest with that VMID.
  await add(sim);
  await owner(sim, "qm snapshot 100 one");
  await sim.run("pve1", restoring("one", { dryRun: true }));
  await sim.boot("pve3");
  await expectCancelled(sim);
});

it("a job that the sync has paused is enabled again after a migration", async (sim) => {
  await add(sim, { disks: ["local-zfs"], replicas: ["pve3"] });
  await owner(sim, "qm set 100 --scsi1 local-zfs:1");
  await begin(sim);
  await owner(sim, "qm migrate 100 pve2");
  await finish(sim);
  await sim.runJob("100-0");
  await expectReplicated(sim, "pve2");
});

describe("a disk on the target is kept", () => {
  const kept = (title: string, act: (sim: Simulator) => unknown) =>
    it(title, async (sim) => {
      await add(sim);
      await begin(sim);
      await act(sim);
      await untilSynced(sim);
      expect(sim.node("pve3").volumes.has(DISK)).toBe(true);
    });
  kept("if the guest has been moved onto it by hand", (sim) => reassign(sim, "pve3"));
  kept("if it has been written to", (sim) => {
    diskOn(sim, "pve3").data = ["empty", "only here"];
    return owner(sim, "qm destroy 100");
  });
  kept("if a job can build on it", (sim) => {
    Object.assign(diskOn(sim, "pve3").snapshots[0] ?? {}, { name: "__replicate_100-0_0__" });
    reassign(sim, "pve2");
    stopUnit(sim.node("pve3"), "tailmox-protect.service");
  });
  kept("if it has a clone", async (sim) => {
    await onTarget(sim, "clone", `${DISK}@${diskOn(sim, "pve3").snapshots[0]?.name}`, "rpool/data/look");
    await owner(sim, "qm destroy 100");
  });
  const waits = (title: string, act: (sim: Simulator) => Promise<unknown>) =>
    it(title, async (sim) => {
      await add(sim);
      await begin(sim);
      stopUnit(sim.node("pve3"), "tailmox-protect.service");
      await act(sim);
      editGuest(sim, "100", () => undefined);
      await sim.wait(120_000);
      expect(sim.logged(/^pve3: zfs destroy -r .*disk-0/)).toEqual([]);
    });
  waits("while it is pinned", async (sim) => {
    await onTarget(sim, "snapshot", `${DISK}@tailmox-lost-5`);
    await onTarget(sim, "hold", "tailmox", `${DISK}@tailmox-lost-5`);
  });
  waits("while /etc/pve may be out of date", async (sim) => failing(sim, /^pve1: touch /));
  kept("if the source has lost its pool", (sim) => {
    const missing = { exitCode: 1, stderr: "cannot open 'rpool/data': dataset does not exist" };
    sim.interceptors.push((line) => (line.startsWith("pve1: zfs list") ? missing : undefined));
    editGuest(sim, "100", () => undefined);
  });
});

describe("during another guest's long stream", () => {
  const beginBoth = async (sim: Simulator) => {
    await add(sim);
    await sim.addGuest("101", { running: false });
    await begin(sim, "hand", ["100", "101"]);
  };
  /** Lets the matching commands fail for two minutes. */
  const failAt = async (sim: Simulator, command: RegExp) => {
    stopUnit(sim.node("pve1"), UNIT);
    sim.interceptors.push((line) => (command.test(line) ? { exitCode: 1, stderr: "I/O error" } : undefined));
    startUnit(sim.node("pve1"), UNIT);
    await sim.wait(120_000);
    sim.interceptors.pop();
  };

  it("a deleted guest leaves the queue", async (sim) => {
    await beginBoth(sim);
    await owner(sim, "qm destroy 101");
    await sim.wait(60_000);
    expect(progress(sim)).toMatchObject([{ guest: "100", stage: "sending" }]);
  });

  it("a waiting guest is not reported for an error that both had", async (sim) => {
    await beginBoth(sim);
    await failAt(sim, /zfs send -nP/);
    expect(stalled(sim)).toHaveLength(2);
    await sim.wait(120_000);
    expect(stalled(sim)).toEqual([]);
  });

  it("a guest that was overtaken because of an error tries again", async (sim) => {
    await beginBoth(sim);
    await failAt(sim, /zfs send -nP -t/);
    expect(stalled(sim)).toMatchObject([{ guest: "100" }]);
    await sim.wait(16 * 60_000);
    expect(stalled(sim)).toEqual([]);
  });

  it("a stream that has given way keeps its turn", async (sim) => {
    await beginBoth(sim);
    await owner(sim, "qm set 100 --delete scsi1");
    await owner(sim, "qm set 100 --scsi2 local-zfs:1");
    await sim.wait(60_000);
    expect([progress(sim)[0]?.stage, stalled(sim)]).toEqual(["sending", []]);
  });
});
