/** The present code boots on the ZFS pools, jobs, units and records that a release has left, and continues its work. */

import { describe, expect, test } from "bun:test";
import { z } from "zod";
import { typeCommand } from "../released/command-line.ts";
import { loadMoment, type Moment } from "../released/moments.ts";
import { MINUTE, TWO_ZFS_SITES, ZFS_JOB } from "../released/pool-stories.ts";
import { zfsMomentsOf } from "../released/recordings.ts";
import { disksOn } from "../sim/programs/guests.ts";
import { type Simulator, simulate } from "../sim/simulator.ts";

/** The writes in the saved volumes whose names match, on one node or on both. */
function dataIn({ nodes }: Moment, node: string | undefined, pattern: RegExp) {
  const datasets = nodes.flatMap(({ name, datasets = [] }) => (name === (node ?? name) ? datasets : []));
  const found = datasets.filter(({ path }) => pattern.test(path));
  expect(found).not.toBeEmpty();
  return found.toSorted((one, other) => one.path.localeCompare(other.path));
}

const writesIn = (...args: Parameters<typeof dataIn>) => dataIn(...args).map(({ data }) => data);

const snapshotIn = (moment: Moment, pattern: RegExp) =>
  dataIn(moment, "pve1", LIVE).map(({ snapshots }) => snapshots.find(({ name }) => pattern.test(name))?.data);

const liveData = (sim: Simulator, node = "pve1") => disksOn(sim.node(node), "100").map(({ data }) => data);

const [LIVE, SAVED] = [/\/vm-100-/, /\/kept-100-/];

async function succeed(sim: Simulator, node: string, line: string) {
  const { exitCode, json } = await typeCommand(sim, node, line);
  expect({ exitCode, json }).toMatchObject({ exitCode: 0, json: { ok: true } });
  return json;
}

async function pointNamed(sim: Simulator, pattern: RegExp): Promise<string | undefined> {
  const listing = z.object({ result: z.object({ points: z.array(z.object({ name: z.string() })) }) });
  const { points } = listing.parse(await succeed(sim, "pve1", "restore 100 --list")).result;
  return points.find(({ name }) => pattern.test(name))?.name;
}

describe.each(["890053c", "e4c9c5b4", "4a6c74f8", "8f9cf9ed"])("on the ZFS pools of %s", (commit) => {
  const moments = zfsMomentsOf(commit);

  function after(
    scene: string,
    title: string,
    body: (sim: Simulator, moment: Moment) => Promise<void>,
  ): void {
    const moment = moments[scene];
    const play = () =>
      simulate(TWO_ZFS_SITES, async (sim) => {
        if (!moment) throw new Error(`the scene "${scene}" was not recorded`);
        await loadMoment(sim, moment);
        await body(sim, moment);
      });
    test(title, play);
  }

  after("replicated", "a failover starts the guest from the replica", async (sim, moment) => {
    await sim.crash("pve1");
    await succeed(sim, "pve2", "failover pve1 --yes");
    expect(sim.runningOn("100")).toEqual(["pve2"]);
    expect(liveData(sim, "pve2")).toEqual(writesIn(moment, "pve2", LIVE));
  });

  after("replicated", "the job goes on, and the owner's snapshot is restored", async (sim, moment) => {
    await sim.runJob(ZFS_JOB);
    for (const data of writesIn(moment, "pve1", LIVE))
      expect(sim.whereIs(data.at(-1)).join()).toContain("pve2:vm-100-");
    await succeed(sim, "pve1", "restore 100 one --yes");
    expect<unknown>(liveData(sim)).toEqual(snapshotIn(moment, /^one$/));
  });

  after(
    "failed over",
    "the returning node's changes are saved, and the guest fails back",
    async (sim, moment) => {
      await sim.boot("pve1");
      await sim.wait(2 * MINUTE);
      await succeed(sim, "pve2", "failback --yes");
      expect(sim.runningOn("100")).toEqual(["pve1"]);
      expect(liveData(sim)).toEqual(writesIn(moment, "pve2", LIVE));
      for (const data of writesIn(moment, "pve1", LIVE))
        expect(sim.whereIs(data.at(-1)).join()).toContain(":kept-100-");
    },
  );

  after("returned", "the saved data is restored", async (sim, moment) => {
    await succeed(sim, "pve2", `restore 100 ${await pointNamed(sim, /^saved-/)} --yes`);
    expect(liveData(sim, "pve2")).toEqual(writesIn(moment, undefined, SAVED));
  });

  // These releases had neither restore points nor `restore`.
  if (["890053c", "e4c9c5b4"].includes(commit)) return;

  after("replicated", "a scheduled point is restored", async (sim, moment) => {
    await succeed(sim, "pve1", `restore 100 ${await pointNamed(sim, /^auto-/)} --yes`);
    expect<unknown>(liveData(sim)).toEqual(snapshotIn(moment, /^auto-|tailmox-point/));
  });

  after("restored", "the guest returns to the state before a restore", async (sim, moment) => {
    await succeed(sim, "pve1", `restore 100 ${await pointNamed(sim, /^saved-/)} --yes`);
    expect(liveData(sim)).toEqual(writesIn(moment, "pve1", SAVED));
  });

  after("deleted", "a deleted guest comes back from its replica", async (sim, moment) => {
    await succeed(sim, "pve2", "restore 100 --yes");
    expect(liveData(sim, "pve2")).toEqual(writesIn(moment, "pve2", SAVED));
  });
});
