/* What the end of a migration deletes, and what it saves, on the node that does not own the guest. */

import { expect } from "bun:test";
import { basename } from "node:path";
import { readSetup } from "../../../../src/pve/guests/guest.ts";
import {
  deleteSavedConfig,
  readSavedConfig,
  saveConfig,
} from "../../../../src/state/records/saved-configs.ts";
import { demote } from "../../../../src/storage/thin/handover.ts";
import { PROMOTING_PREFIX, promote } from "../../../../src/storage/thin/promote.ts";
import { moveConfig } from "../../../sim/programs/guests.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { createLv, lvOn, snapshotLv } from "../../../sim/thin-pools.ts";
import { errorOf, failing, records } from "../../failover/on-simulator.ts";
import { add, drop, it, namesOn } from "./syncing.ts";

const SAVED = { guest: "100", takenMs: Date.UTC(2026, 0, 2) };
const FIRST = "pve/vm-100-disk-0";

/** The stopped guest has been handed over to pve2, and still has its two disks on pve1. */
async function handOver(sim: Simulator): Promise<void> {
  await add(sim, { running: false });
  await sim.run("pve2", async (cluster) =>
    promote(cluster, await cluster.node("pve2"), await readSetup(await cluster.config(), "100")),
  );
  moveConfig(sim.node("pve2"), "100", "pve2");
}

const demoteOn = (sim: Simulator, name: string, savedMs = SAVED.takenMs) =>
  sim.run("pve3", async (cluster) =>
    demote(cluster, await cluster.node(name), await readSetup(await cluster.config(), "100"), {
      savedMs,
      hasLeft: name === "pve1",
    }),
  );
const demoteSource = (sim: Simulator) => demoteOn(sim, "pve1");

/** The volumes on pve1 that are no versions, without the time in the name of saved data. */
const left = (sim: Simulator) =>
  namesOn(sim, "pve1", /^(?!tmx_)/)
    .map((path) => path.replace(/^pve\/|-100-\d{8}-\d{6}/g, ""))
    .sort();
const BOTH_SAVED = ["kept-vm-100-disk-0", "kept-vm-100-disk-1"];

for (const disk of [FIRST, "pve/vm-100-disk-1"])
  it(`a change to ${disk} alone saves both disks and their configuration`, async (sim) => {
    await handOver(sim);
    lvOn(sim.node("pve1"), disk).data = ["late"];
    await demoteSource(sim);
    expect([left(sim), records(sim)]).toMatchObject([BOTH_SAVED, [{ detected: true }]]);
    expect(await sim.run("pve3", ({ here }) => readSavedConfig(here, SAVED))).toContain("scsi1");
  });

it("a run that has saved only the changed disk saves the other one when it is repeated", async (sim) => {
  await handOver(sim);
  lvOn(sim.node("pve1"), FIRST).data = ["late"];
  const repair = failing(sim, /lvrename .*disk-1/);
  await errorOf(demoteSource(sim));
  repair();
  // A power failure may lose this write to /etc/pve.
  await sim.run("pve3", ({ here }) => deleteSavedConfig(here, SAVED));
  await demoteSource(sim);
  expect(left(sim)).toEqual(BOTH_SAVED);
});

it("a snapshot of one disk saves both", async (sim) => {
  await handOver(sim);
  snapshotLv(sim.node("pve1"), FIRST, "pve/snap_vm-100-disk-0_mine");
  await demoteSource(sim);
  expect(left(sim)).toEqual([...BOTH_SAVED, "snap_kept-vm-100-disk-0_mine"]);
});

it("a disk that was replaced after the last sync is saved", async (sim) => {
  await handOver(sim);
  drop(sim, "pve1", /^vm-100-disk-0/);
  createLv(sim.node("pve1"), FIRST, { data: ["late"] });
  await demoteSource(sim);
  expect(left(sim)).toEqual(BOTH_SAVED);
});

it("the memory of a snapshot is saved, and the volumes of other guests stay as they are", async (sim) => {
  await handOver(sim);
  const others = [`${PROMOTING_PREFIX}vm-200-disk-1`, "vm-200-disk-0"];
  for (const name of ["vm-100-state-old", ...others]) createLv(sim.node("pve1"), `pve/${name}`);
  const text = "memory: 512\n\n[old]\nscsi5: local-lvm:vm-200-disk-0\nvmstate: local-lvm:vm-100-state-old\n";
  await sim.run("pve3", ({ here }) => saveConfig(here, SAVED, text));
  await demoteSource(sim);
  expect(left(sim)).toEqual([...BOTH_SAVED, "kept-vm-100-state-old", ...others]);
});

it("the records of data that was saved earlier stay", async (sim) => {
  await handOver(sim);
  const times = [SAVED.takenMs, SAVED.takenMs + 60_000];
  for (const takenMs of times) {
    drop(sim, "pve1", /^vm-100-disk-0/);
    createLv(sim.node("pve1"), FIRST, { data: ["late"] });
    await demoteOn(sim, "pve1", takenMs);
  }
  expect(records(sim).map(({ takenMs }) => takenMs)).toEqual(expect.arrayContaining(times));
});

it("a volume that the target had under a disk's name before the migration is left alone", async (sim) => {
  await add(sim, { running: false });
  createLv(sim.node("pve2"), FIRST, { data: ["older"] });
  await demoteOn(sim, "pve2");
  expect(sim.whereIs("older")).toEqual(["pve2:vm-100-disk-0"]);
});

it("a repeated run still reports the changes of a disk that it has saved already", async (sim) => {
  await handOver(sim);
  lvOn(sim.node("pve1"), FIRST).data = ["late"];
  const repair = failing(sim, /lvrename .*disk-1/);
  await errorOf(demoteSource(sim));
  repair();
  await demoteSource(sim);
  expect(records(sim)).toMatchObject([{ detected: true }]);
});

it("an interrupted run on the target is continued under the same name, and lists both disks", async (sim) => {
  await add(sim, { running: false });
  await sim.run("pve2", async (cluster) =>
    promote(cluster, await cluster.node("pve2"), await readSetup(await cluster.config(), "100")),
  );
  lvOn(sim.node("pve2"), FIRST).data = ["late"];
  const repair = failing(sim, /lvrename .*disk-1/);
  await errorOf(demoteOn(sim, "pve2"));
  repair();
  sim.clock.leap(1);
  await demoteOn(sim, "pve2");
  const listed = records(sim).flatMap(({ kept }) => kept.map(({ dataset }) => basename(dataset)));
  expect(listed).toHaveLength(2);
  expect(namesOn(sim, "pve2", /^kept-/).map((path) => basename(path))).toEqual(listed);
});
