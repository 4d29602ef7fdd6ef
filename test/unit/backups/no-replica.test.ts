/** A guest that could have a replica gets a backup for as long as it has none, and none is on its way. */

import { expect, test } from "bun:test";
import { STAGES } from "../../../src/setup/setup.ts";
import { AUTO_REPLICATE, REPLICATE_RATE, REPLICATE_THIN } from "../../../src/state/settings/keys.ts";
import { writeSettings } from "../../../src/state/settings/settings.ts";
import { editConfig } from "../../sim/programs/guest-tasks.ts";
import { type Simulator, simulate } from "../../sim/simulator.ts";
import { fillThinPool } from "../../sim/thin-pools.ts";
import { limitUplinks } from "../../sim/uplink.ts";
import { cutPower, failOverAll, lastWrites } from "../failover/from-backup/two-homes.ts";
import { tick } from "../replication/auto/simulated.ts";
import { queueText, remove, untilSynced } from "../replication/simulated.ts";
import { passNight } from "../setup/home-story.ts";
import { owner, runSetup } from "../setup/simulated.ts";
import {
  container,
  LOCAL,
  loadPair,
  PAIR,
  type Pair,
  promisesIn,
  setUpBackups,
  switchCopies,
  thinOn,
} from "./pair.ts";

const vm = (id: string) => `memory: 512\nonboot: 1\nscsi0: local-lvm:vm-${id}-disk-0,size=6G\n`;
const THIN: Pair = {
  storages: LOCAL + thinOn("pve1,pve2"),
  guests: { 100: vm("100") },
  away: { local: [94, 4], "local-lvm": [200] },
};
const said = (sim: Simulator) => sim.output.join(" ").replace(/\s+/g, " ");
const promised = (sim: Simulator) => promisesIn(sim).map(({ guest }) => guest);
const only = (...ids: string[]) => ({ skip: STAGES.flatMap(({ id }) => (ids.includes(id) ? [] : id)) });

async function replicateAll(sim: Simulator): Promise<void> {
  await sim.run("pve1", ({ here }) =>
    writeSettings(here, [
      [AUTO_REPLICATE, "on"],
      [REPLICATE_THIN, "on"],
      [REPLICATE_RATE, "20mbit"],
    ]),
  );
}

test("an owner who declines replication is offered backups, from which the guest starts", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, THIN);
    await runSetup(sim, {
      ...only("replication", "backups"),
      guide: owner(sim, [/Which stages/, "-replication"]),
    });
    expect(said(sim)).toContain("backs up guest 100 at 01:30");
    const saved = sim.write("100");
    await passNight(sim);
    await cutPower(sim);
    await sim.run("pve2", failOverAll);
    expect(lastWrites(sim, "pve2")).toEqual(saved);
  }));

const IN_DIRECTORY = {
  kind: "ct",
  disks: [],
  config: "rootfs: local:200/vm-200-disk-0.raw,size=1G\n",
} as const;

test.each([
  ["Enter", true],
  ["--yes", false],
])("after a setup with %s in which every guest got a replica, a later one gets a backup", (_, hasTerminal) =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, THIN);
    const guide = owner(sim);
    const states = await runSetup(sim, { ...only("replication", "backups"), ...(hasTerminal && { guide }) });
    expect([states.backups, promised(sim)]).toEqual(["not needed", []]);
    expect(said(sim)).toContain("A later guest without a replica is backed up every night");
    expect(guide.asked.filter((one) => one.startsWith("Protection by backups"))).toEqual([]);
    await sim.addGuest("200", IN_DIRECTORY);
    await sim.applySettings();
    expect(promised(sim)).toEqual(["200"]);
  }),
);

test("a cluster that already replicates is offered backups for later guests, unless they are switched off", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, THIN);
    await runSetup(sim, only("replication"));
    expect(await setUpBackups(sim, { guide: owner(sim, [/Continue/, "no"]) })).toBe("missing");
    await switchCopies(sim, "off");
    expect(await setUpBackups(sim)).toBe("not needed");
  }));

test("hosts that cannot replicate, and have no guests yet, back up their first one", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, { guests: {} });
    await setUpBackups(sim, { guide: owner(sim) });
    await sim.addGuest("200", IN_DIRECTORY);
    await sim.applySettings();
    expect(promised(sim)).toEqual(["200"]);
  }));

test("a script that skips replication gets only advice, and following that gives the backup", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, THIN);
    expect([await setUpBackups(sim), promised(sim)]).toEqual(["missing", []]);
    expect(said(sim)).toContain("tailmox config set backup-copies on");
    await switchCopies(sim, "on");
    expect(promised(sim)).toEqual(["100"]);
  }));

test("a dry run plans no backup for the guests that it has just given a replica", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, { ...THIN, guests: { 100: vm("100"), 101: container("101", 4) } });
    await runSetup(sim, { ...only("replication", "backups"), dryRun: true });
    expect(said(sim)).toContain("backs up guest 101 at 01:30");
  }));

test("a guest whose replica does not fit gets backups, and keeps them until its replica is complete", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, THIN);
    fillThinPool(sim.node("pve2"), { data: 0.795 });
    await runSetup(sim, { ...only("replication", "backups"), limitMbit: 50 });
    const fix = expect.stringContaining("without both a replica and a nightly backup");
    expect(await tick(sim)).toMatchObject([{ id: "replica-no-room", level: "danger", fix }]);
    await passNight(sim);
    expect(await tick(sim)).toMatchObject([{ id: "replica-no-room", level: "advice" }]);
    expect([promised(sim), await setUpBackups(sim)]).toEqual([["100"], "done"]);
    limitUplinks(sim, 100);
    fillThinPool(sim.node("pve2"), { data: 0 });
    await sim.applySettings();
    await sim.wait(60_000);
    await sim.applySettings();
    expect([queueText(sim), promised(sim)]).toEqual([expect.stringContaining("100"), ["100"]]);
    await untilSynced(sim);
    await sim.applySettings();
    expect(promised(sim)).toEqual([]);
  }));

test("a guest that waits for its initial sync gets none, also while the other node is off", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, THIN);
    limitUplinks(sim, 20);
    await replicateAll(sim);
    await switchCopies(sim, "on");
    await sim.applySettings();
    await sim.addGuest("101");
    await sim.applySettings();
    expect(promised(sim)).toEqual([]);
    await sim.crash("pve2");
    await sim.applySettings("pve1");
    expect(promised(sim)).toEqual([]);
  }));

test("the removal of a replica announces the backup that takes its place, unless a tag forbids it", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, THIN);
    await runSetup(sim, only("replication"));
    await untilSynced(sim);
    await switchCopies(sim, "on");
    expect(promised(sim)).toEqual([]);
    await sim.run("pve1", remove());
    await sim.applySettings();
    expect([promised(sim), said(sim)]).toEqual([
      ["100"],
      expect.stringContaining("gets a nightly backup there"),
    ]);
    editConfig(sim.node("pve1"), "100", { tags: "tailmox-no-replica" });
    await sim.applySettings();
    expect(promised(sim)).toEqual([]);
  }));

test("a VM of tailmox testbed gets none", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, {
      ...THIN,
      guests: { 100: `#tailmox-testbed {"vmid":100}\n${vm("100")}`, 101: vm("101") },
    });
    await switchCopies(sim, "on");
    expect(promised(sim)).toEqual(["101"]);
  }));

test("the plan for restore points suggests a backup job only if tailmox makes no backup, and is agreed to once", () =>
  simulate(PAIR, async (sim) => {
    await loadPair(sim, {
      ...THIN,
      guests: {
        100: vm("100"),
        101: container("101", 4),
        102: container("102", 4, "tags: tailmox-no-backup\n"),
      },
    });
    await runSetup(sim, { ...only("replication", "backups", "restore-points"), guide: owner(sim) });
    expect(said(sim)).toMatch(/No points are taken of guest 101[^!]*Instead, it gets a nightly backup/);
    expect(said(sim)).toMatch(/No points are taken of guest 102[^!]*Instead, give the guest a backup job/);
    expect(said(sim)).not.toContain("it goes beyond what you have agreed to");
  }));
