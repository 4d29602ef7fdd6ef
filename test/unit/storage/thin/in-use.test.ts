/* LVM renames a volume that is in use, and deletes others before it fails at one. So each of these refuses first. */

import { expect, spyOn, test } from "bun:test";
import type { Cluster } from "../../../../src/cluster/cluster.ts";
import * as interrupt from "../../../../src/host/interrupt.ts";
import { readSetup } from "../../../../src/pve/guests/guest.ts";
import { editFailovers } from "../../../../src/state/records/failover-file.ts";
import { type FailoverRecord, nameOf } from "../../../../src/state/records/failovers.ts";
import type { DataSwitch, RestoreSwitch } from "../../../../src/state/records/switches.ts";
import { deleteVolumes, renameVolume } from "../../../../src/storage/thin/clones.ts";
import { discardPresent } from "../../../../src/storage/thin/discard.ts";
import { exchangeVolumes } from "../../../../src/storage/thin/exchange.ts";
import { gatherVolumes } from "../../../../src/storage/thin/gather.ts";
import { demote, isCurrent } from "../../../../src/storage/thin/handover.ts";
import { readThin } from "../../../../src/storage/thin/pools.ts";
import { promote } from "../../../../src/storage/thin/promote.ts";
import { keepVolume } from "../../../../src/storage/thin/saved.ts";
import { moveConfig } from "../../../sim/programs/guests.ts";
import { type Simulator, simulate } from "../../../sim/simulator.ts";
import { createLv, lvOn, lvsOn, snapshotLv } from "../../../sim/thin-pools.ts";
import { errorOf, failing } from "../../failover/on-simulator.ts";
import { add, drop, it, namesOn, open, pointsOn, THIN, takePoint, versionsOn } from "./syncing.ts";

const POOL = "lvmthin:local-lvm";
const KEPT = "kept-100-20260101-000000-vm-100-disk-";
const setup = async (cluster: Cluster) => readSetup(await cluster.config(), "100");

/** It gives both disks the saved data, or clones of the version with this ID. */
function switchTo(id?: string, sinceMs = 0): DataSwitch {
  const disks = [0, 1].map((disk) => ({
    volume: `${POOL}/vm-100-disk-${disk}`,
    saved: `${POOL}/${id ? "restoring-100-20260102-000000-vm-100-disk-" : KEPT}${disk}`,
    ...{ origin: "any", isThick: false, from: id && `${id}-${disk}` },
  }));
  const takenMs = Date.UTC(2026, 0, 2);
  return {
    kind: "undo",
    guest: "100",
    node: "pve1",
    stage: "switching",
    source: undefined,
    writtenOn: "pve1",
    sinceMs,
    takenMs,
    jobs: [],
    disks,
  };
}

type Work = (cluster: Cluster) => Promise<unknown>;
const exchange =
  (change: DataSwitch): Work =>
  async (cluster) =>
    exchangeVolumes(cluster, change, await setup(cluster));
const promoteOn =
  (name: string): Work =>
  async (cluster) =>
    promote(cluster, await cluster.node(name), await setup(cluster));
const demoteTarget: Work = async (cluster) =>
  demote(cluster, await cluster.node("pve2"), await setup(cluster), { savedMs: 0, hasLeft: false });

/** The work must throw, and leave all volumes as they are. */
async function expectRefused(sim: Simulator, work: Work): Promise<void> {
  const all = () => sim.nodes.map(lvsOn);
  const before = all();
  expect(await errorOf(sim.run("pve1", work))).toMatchObject({ code: expect.stringMatching(/^E_/) });
  expect(all()).toEqual(before);
}

async function addWithSaved(sim: Simulator): Promise<void> {
  await add(sim, { running: false });
  for (const disk of [0, 1]) createLv(sim.node("pve1"), `pve/${KEPT}${disk}`);
}

test.each<[string, RegExp, Work]>([
  [
    "deleting saved data",
    /^kept.*1$/,
    (cluster) =>
      deleteVolumes(
        cluster,
        switchTo().disks.map(({ saved }) => ({ node: "pve1", volume: saved })),
      ),
  ],
  [
    "gathering saved data",
    /^kept.*1$/,
    (cluster) => gatherVolumes(cluster, switchTo(), undefined, () => undefined),
  ],
  ["exchanging disks", /^vm-100-disk-1/, exchange(switchTo())],
  [
    "saving a disk",
    /^vm-100-disk-1/,
    async ({ here }) => keepVolume(here, await readThin(here), `${POOL}/vm-100-disk-1`, `${POOL}/${KEPT}7`),
  ],
  ["discarding the present disks", /^vm-100-disk-1/, (cluster) => discardPresent(cluster, switchTo())],
])("%s is refused while %p is open", (_, pattern, work) =>
  simulate(THIN, async (sim) => {
    await addWithSaved(sim);
    open(sim, "pve1", pattern);
    await expectRefused(sim, work);
  }),
);

it("nothing is discarded or exchanged for a version that no node has", async (sim) => {
  await add(sim, { running: false });
  await expectRefused(sim, (cluster) => discardPresent(cluster, switchTo("abc")));
  await expectRefused(sim, exchange(switchTo("abc")));
});

it("a disk that has appeared since the plan is not exchanged", async (sim) => {
  await addWithSaved(sim);
  const change = switchTo();
  await expectRefused(
    sim,
    exchange({ ...change, disks: change.disks.map((one) => ({ ...one, origin: undefined })) }),
  );
});

it("a rename leaves a volume that already has the new name", async (sim) => {
  await addWithSaved(sim);
  await sim.run("pve1", ({ here }) => renameVolume(here, `${POOL}/${KEPT}0`, `${POOL}/vm-100-disk-0`));
  expect(namesOn(sim, "pve1", /^kept/)).toHaveLength(2);
});

it("discarding deletes the later versions before the disks, and neither the wanted nor an earlier one", async (sim) => {
  await add(sim, { running: false });
  for (const time of ["0100", "0200", "0300"]) await takePoint(sim, time).then(() => sim.wait(1_000));
  const [, earlier, wanted] = versionsOn(sim, "pve1");
  const discard: Work = (cluster) => discardPresent(cluster, switchTo(wanted?.id, earlier?.timeMs));
  const repair = failing(sim, /lvremove -f pve\/tmx/);
  await expectRefused(sim, discard);
  repair();
  await sim.run("pve1", discard);
  expect([pointsOn(sim, "pve1"), namesOn(sim, "pve1", /^vm-|^restoring/)]).toEqual([["0100", "0200"], []]);
});

const restoreTo = (id: string | undefined, fields: Partial<RestoreSwitch>): RestoreSwitch => ({
  ...switchTo(id),
  ...{ kind: "restore", of: "100", point: "any", unswitched: [], mustStart: false },
  ...fields,
});

it("a restore that discards the present disks keeps the clones that will replace them", async (sim) => {
  await add(sim, { running: false });
  const change = restoreTo(versionsOn(sim, "pve1")[0]?.id, { discard: "pending" });
  await sim.run("pve1", (cluster) => gatherVolumes(cluster, change, undefined, () => undefined));
  expect(namesOn(sim, "pve1", /^restoring/)).toHaveLength(2);
});

it("an exchange can be repeated, and saves a disk that stays only once", async (sim) => {
  await add(sim, { running: false });
  const { id } = versionsOn(sim, "pve1")[0] ?? {};
  const change = restoreTo(id, {
    disks: switchTo(id).disks.slice(0, 1),
    unswitched: [`${POOL}/vm-100-disk-1`],
  });
  for (const _ of [1, 2]) await sim.run("pve1", exchange(change));
  expect(namesOn(sim, "pve1", /^kept/)).toHaveLength(2);
});

/** Puts saved data on pve3, and returns the work that brings it to pve1. */
async function addSavedElsewhere(sim: Simulator): Promise<Work> {
  await add(sim, { running: false });
  const savedDisks = [{ node: "pve3", dataset: `${POOL}/${KEPT}0`, bytes: 0 }];
  createLv(sim.node("pve3"), `pve/${KEPT}0`);
  const record: FailoverRecord = {
    ...{ guest: "100", takenMs: Date.UTC(2026, 0, 1), copiedMs: 0, fromNode: "pve3", serviceNode: "pve3" },
    ...{ pools: [POOL], savedDisks, jobs: [], cause: "detected", stage: "closed" },
  };
  await sim.run("pve1", ({ here }) => editFailovers(here, "note saved data", () => [record]));
  return (cluster) =>
    gatherVolumes(cluster, { ...switchTo(), source: nameOf(record) }, undefined, () => undefined);
}

it("saved data stays on its node if Ctrl-C comes between the disk and its snapshot", async (sim) => {
  const gather = await addSavedElsewhere(sim);
  snapshotLv(sim.node("pve3"), `pve/${KEPT}0`, `pve/snap_${KEPT}0_mine`);
  using _stop = spyOn(interrupt, "stopAsked").mockImplementation(
    () => namesOn(sim, "pve1", /^kept/).length > 0,
  );
  expect(await errorOf(sim.run("pve1", gather))).toMatchObject({ code: "E_INTERRUPTED" });
  expect(namesOn(sim, "pve3", /kept/)).toHaveLength(2);
});

it("saved data leaves another node only while it is closed, and is listed there until it is gone", async (sim) => {
  const gather = await addSavedElsewhere(sim);
  const { users } = lvOn(sim.node("pve3"), `pve/${KEPT}0`).lv;
  users.add(sim.node("pve3").system);
  await expectRefused(sim, gather);
  users.clear();
  const repair = failing(sim, /^pve3: lvm\.pl lvremove/);
  await errorOf(sim.run("pve1", gather));
  repair();
  await sim.run("pve1", gather);
  expect(["pve1", "pve3"].map((node) => namesOn(sim, node, /^kept/).length)).toEqual([1, 0]);
});

it("a promotion sets no disk aside while another is open", async (sim) => {
  await add(sim, { running: false });
  for (const disk of [0, 1]) createLv(sim.node("pve2"), `pve/vm-100-disk-${disk}`);
  open(sim, "pve2", /^vm-100-disk-1/);
  await expectRefused(sim, promoteOn("pve2"));
});

it("a promotion on the guest's own node is not blocked by the guest's own configuration", async (sim) => {
  await add(sim, { running: false });
  createLv(sim.node("pve2"), "pve/vm-100-disk-0");
  moveConfig(sim.node("pve2"), "100", "pve2");
  await sim.run("pve1", promoteOn("pve2"));
  expect([/^vm-/, /^kept/].map((pattern) => namesOn(sim, "pve2", pattern).length)).toEqual([2, 1]);
});

it("a reversal that fails at a disk's snapshot saves that snapshot when it is repeated", async (sim) => {
  await add(sim, { running: false, disks: ["local-lvm"] });
  await sim.run("pve1", promoteOn("pve2"));
  snapshotLv(sim.node("pve2"), "pve/vm-100-disk-0", "pve/snap_vm-100-disk-0_mine");
  const repair = failing(sim, /lvrename .*snap_/);
  await errorOf(sim.run("pve1", demoteTarget));
  repair();
  await sim.run("pve1", demoteTarget);
  expect(namesOn(sim, "pve2", /^snap_/)).toEqual([expect.stringContaining("snap_kept-")]);
});

it("a promotion is not reversed while a disk is open, or on the guest's own node", async (sim) => {
  await add(sim, { running: false });
  await sim.run("pve1", promoteOn("pve2"));
  open(sim, "pve2", /^vm-100-disk-1/);
  await expectRefused(sim, demoteTarget);
  await expectRefused(sim, async (cluster) =>
    demote(cluster, cluster.here, await setup(cluster), { savedMs: 0, hasLeft: false }),
  );
});

test.each<[string, boolean, (sim: Simulator) => unknown]>([
  ["nothing has happened", true, () => undefined],
  [
    "the source has written",
    false,
    (sim) => Object.assign(lvOn(sim.node("pve1"), "pve/vm-100-disk-1"), { data: ["new"] }),
  ],
  ["the source has lost a disk", false, (sim) => drop(sim, "pve1", /^vm-100-disk-1/)],
  ["the source has lost its snapshot", false, (sim) => drop(sim, "pve1", /^tmx/)],
  ["the target lacks a disk", false, (sim) => drop(sim, "pve2", /^vm-100-disk-1/)],
  [
    "the target has another volume of that name",
    false,
    (sim) => {
      drop(sim, "pve2", /^vm-100-disk-1/);
      createLv(sim.node("pve2"), "pve/vm-100-disk-1");
    },
  ],
])("if %s, that the promoted disks are current is %p", (_, expected, change) =>
  simulate(THIN, async (sim) => {
    await add(sim, { running: false });
    await sim.run("pve1", promoteOn("pve2"));
    change(sim);
    const ask = async (cluster: Cluster) =>
      isCurrent(await cluster.config(), await setup(cluster), cluster.here, await cluster.node("pve2"));
    expect(await sim.run("pve1", ask)).toBe(expected);
  }),
);
