import { expect } from "bun:test";
import { parseState } from "../../../../src/host/state-file.ts";
import { readTestFailovers } from "../../../../src/state/records/failover-file.ts";
import { newestResults, TESTS_STATE } from "../../../../src/state/records/scheduled-tests.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { DAY_MS, skip } from "../../restore/scheduled/on-simulator.ts";
import { belongingsOf, GUESTS, homeWith, it } from "./home.ts";

const HOME = homeWith();

async function runTimer(sim: Simulator): Promise<void> {
  for (let round = 0; round < 3; round++) {
    await sim.applySettings();
    await sim.wait(300_000);
  }
}

function scheduledOf(sim: Simulator) {
  return parseState(TESTS_STATE, sim.node("pve2").read(TESTS_STATE.path))?.testResults ?? [];
}

it("the first test covers each guest without a question, and says what it lacked", HOME, async (story) => {
  const { sim, asked, screen } = story;
  await runTimer(sim);
  const results = newestResults(
    await sim.run("pve2", ({ here }) => readTestFailovers(here)),
    scheduledOf(sim),
  );
  const ids = Object.keys(GUESTS);
  expect(ids.filter((id) => results.get(id)?.outcome === "passed")).toEqual(ids);
  expect(results.get("105")?.message).toContain("(without /a (1.1 GB) and /b (1.1 GB))");
  expect(asked.filter((question) => /skips this stage|missing/.test(question))).toEqual([]);
  expect(screen.replace(/\s+/g, " ")).toContain("To start guest 106 on another node, tailmox adds");
  expect(["u", "g"].map((kind) => sim.node("pve2").read(`/etc/sub${kind}id`))).toEqual([
    "root:100000:65536\nroot:1200:1\n",
    "root:100000:65536\nroot:1300:1\n",
  ]);
});

it("the weekly test runs each guest, and no clone gets the real data", HOME, async (story) => {
  const { sim } = story;
  await runTimer(sim);
  const before = belongingsOf(story);
  const clones: string[] = [];
  sim.interceptors.push((line) => {
    const id = /^pve2: (?:qm|pct) start (9999\d+)/.exec(line)?.[1];
    const node = sim.node("pve2");
    if (id) clones.push(node.read(node.db.guests.get(id)?.path ?? "") ?? "");
    return undefined;
  });
  skip(sim, 7 * DAY_MS);
  await runTimer(sim);
  const results = scheduledOf(sim).toSorted((a, b) => a.guest.localeCompare(b.guest));
  expect(results).toMatchObject(Object.keys(GUESTS).map((guest) => ({ guest, outcome: "passed" })));
  expect(results[2]?.message).toContain("(without /data");
  expect(clones).toHaveLength(results.length);
  const ofMirrors = /\/mnt\/tailmox-directories\/\w+\.9999\d+-rehearsal-/g;
  expect(clones[0]).toMatch(ofMirrors);
  expect(clones.join("").replace(ofMirrors, "")).not.toMatch(/-10\d-disk|\/mnt|\/dev/);
  expect(belongingsOf(story)).toEqual(before);
});
