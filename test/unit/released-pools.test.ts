/** The present code boots on the pools, jobs, units and records that a release has left, and continues its work. */

import { describe, expect, test } from "bun:test";
import { readThinStates } from "../../src/pve/replication/thin-state.ts";
import { typeCommand } from "../released/command-line.ts";
import { factsIn } from "../released/compare.ts";
import { loadMoment, type Moment } from "../released/moments.ts";
import { readMoment } from "../released/play.ts";
import { JOB, MINUTE, POOL_STORIES } from "../released/pool-stories.ts";
import { readRecording, storiesOf, WITH_STORIES } from "../released/recordings.ts";
import { type Simulator, simulate } from "../sim/simulator.ts";
import { lvOn } from "../sim/thin-pools.ts";
import { fakeHost } from "./fake-host.ts";
import { expectCurrent, liveData, namesOn, transfers } from "./storage/thin/syncing.ts";

/** The writes in the saved volumes of a node whose names match. */
function dataIn({ nodes }: Moment, node: string, pattern: RegExp) {
  const found = nodes.find(({ name }) => name === node)?.lvs.filter(({ path }) => pattern.test(path)) ?? [];
  expect(found).not.toBeEmpty();
  return found.map(({ data }) => data);
}

async function succeed(sim: Simulator, node: string, line: string): Promise<void> {
  expect(await typeCommand(sim, node, `${line} --yes`)).toMatchObject({ exitCode: 0, json: { ok: true } });
}

describe.each(WITH_STORIES)("on the pools of %s", (commit) => {
  const scenes = storiesOf(commit).flatMap((name) => {
    const [story, { moments, readings }] = [POOL_STORIES[name], readRecording(commit, name)];
    return Object.entries(moments).flatMap(([scene, moment]) =>
      story ? { scene, story, moment, listed: readings[scene] } : [],
    );
  });

  // A failed sync is repeated after the boot, and its version gets a random name.
  for (const { scene, story, moment, listed } of scenes.filter((one) => one.scene !== "failed sync"))
    test(`the commands list the same points, replicas and saved data as that release: ${scene}, on ${story.layout.storage}`, async () =>
      expect(await readMoment(story, moment)).toMatchObject(Object(factsIn(listed))));

  function after(
    scene: string,
    title: string,
    body: (sim: Simulator, moment: Moment) => Promise<void>,
  ): void {
    const play = async () => {
      const found = scenes.find((one) => one.scene === scene && one.story.layout.storage === "thin");
      if (!found) throw new Error(`the scene "${scene}" was not recorded`);
      await simulate(found.story.layout, async (sim) => {
        await loadMoment(sim, found.moment);
        await body(sim, found.moment);
      });
    };
    test(title, play);
  }

  after("replicated", "a failover starts the guest from the replica", async (sim, moment) => {
    await sim.crash("pve1");
    await succeed(sim, "pve2", "failover pve1");
    expect(sim.runningOn("100")).toEqual(["pve2"]);
    expect(liveData(sim, "pve2")).toEqual(dataIn(moment, "pve2", /_sync-/));
  });

  after("replicated", "the job goes on, and sends only the changes", async (sim) => {
    expect(await sim.run("pve1", ({ replication }) => replication.jobs())).toMatchObject([
      { id: JOB, guest: "100", source: "pve1", target: "pve2", schedule: "2099-01-01", isEnabled: true },
    ]);
    await sim.runJob(JOB);
    expectCurrent(sim);
    expect(transfers(sim)).toEqual(["tmx", "tmx"]);
  });

  after("replicated", "a scheduled point is restored", async (sim, moment) => {
    const [point] = namesOn(sim, "pve1").flatMap((name) => name.match(/auto-.*/) ?? []);
    await succeed(sim, "pve1", `restore 100 ${point}`);
    expect(liveData(sim)).toEqual(dataIn(moment, "pve1", /_auto-/));
  });

  // tailmox only reads this tag, so no story shows it.
  after("replicated", "a replica with the tag tmx.hold stays", async (sim) => {
    const held = namesOn(sim, "pve2", /_sync-/);
    for (const { lv } of held.map((path) => lvOn(sim.node("pve2"), path))) lv.tags = [...lv.tags, "tmx.hold"];
    await sim.runJob(JOB).catch(() => undefined);
    expect(namesOn(sim, "pve2", /_sync-/)).toEqual(expect.arrayContaining(held));
  });

  after(
    "failed over",
    "the returning node's changes are saved, and the guest fails back",
    async (sim, moment) => {
      await sim.boot("pve1");
      await sim.wait(2 * MINUTE);
      await succeed(sim, "pve2", "failback");
      expect(sim.runningOn("100")).toEqual(["pve1"]);
      expect(liveData(sim)).toEqual(dataIn(moment, "pve2", /\/vm-100/));
      for (const data of dataIn(moment, "pve1", /\/vm-100/))
        expect(sim.whereIs(data.at(-1)).join()).toContain("pve1:kept-100-");
    },
  );

  after("returned", "the failover is undone with the saved data", async (sim, moment) => {
    await succeed(sim, "pve2", "failback 100 --undo");
    expect(liveData(sim)).toEqual(dataIn(moment, "pve1", /\/kept-100/));
  });

  after("interrupted sync", "a transfer resumes at its checkpoint", async (sim) => {
    await sim.runJob(JOB);
    expectCurrent(sim);
    expect(sim.logged(/volumes\.pl send/)[0]).toMatch(/send \S+ \S+ [1-9]\d* tmx/);
  });

  after("damaged replica", "the next sync repairs a replica that is marked as damaged", async (sim) => {
    await sim.runJob(JOB);
    expectCurrent(sim);
  });

  after("deleted", "a deleted guest comes back from its replica", async (sim, moment) => {
    await succeed(sim, "pve2", "restore 100");
    expect(liveData(sim, "pve2")).toEqual(dataIn(moment, "pve2", /\/kept-100/));
  });

  test("the state of each job is read with all of its fields", async () => {
    const path = "/var/lib/tailmox/replication/100.json";
    const texts = scenes.flatMap(({ moment }) => moment.nodes.flatMap(({ files }) => files[path] ?? []));
    expect(texts).not.toBeEmpty();
    for (const text of texts) {
      const states = await readThinStates(fakeHost({ [path]: text }, {}).transport, "100");
      expect(states).toMatchObject(JSON.parse(text).targets);
    }
  });
});
