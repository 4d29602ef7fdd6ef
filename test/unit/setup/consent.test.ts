import { expect, test } from "bun:test";
import { makeScreen } from "../../../src/cli/screen.ts";
import { openCluster } from "../../../src/cluster/cluster.ts";
import { UserError } from "../../../src/errors.ts";
import { openGate } from "../../../src/host/gate.ts";
import { openHost } from "../../../src/host/host.ts";
import { localTransport } from "../../../src/host/local.ts";
import { noJournal } from "../../../src/host/log.ts";
import type { Note, ShownPlan } from "../../../src/host/plan.ts";
import { agreed, type Guide } from "../../../src/host/ui.ts";
import { briefProgress } from "../../../src/setup/brief.ts";
import { previewStage, withConsent } from "../../../src/setup/one-plan.ts";
import { replicationStage } from "../../../src/setup/replication.ts";
import type { Facts, Setup } from "../../../src/setup/stage.ts";

const sync = (guest: string, gb: number, time: string): Note => ({
  code: "initial-sync",
  subjects: [guest],
  bytes: [gb * 1e9],
  lines: [`Send ${gb} GB at ${time}`, `   guest ${guest}: ${gb} GB`],
});
const SHOWN = [
  sync("100", 1, "9 Mbit/s: about 15 min"),
  "!! This also takes 1 GB.",
  "The limit is 9 Mbit/s.",
];
const RISK = new UserError("E_RISK", "a disk is missing", { likely: "why", fix: "what to do" });

function afterConsent() {
  const seen = { screen: "", asked: [] as string[] };
  const screen = makeScreen({ write: (text) => (seen.screen += text) });
  const ask = async (question: string) => seen.asked.push(question) > 0;
  const guide = { goOn: ask, typedYes: ask } as Guide;
  const brief = briefProgress({ progress: screen, journal: noJournal });
  const ui = withConsent(
    replicationStage,
    { steps: [], losses: SHOWN },
    { progress: brief, journal: noJournal, ask: guide },
  );
  const confirm = (plan: Partial<ShownPlan>) =>
    agreed({ title: "Plan", steps: [], losses: SHOWN, ...plan }, { yes: false, dryRun: false }, ui);
  return { seen, ui, brief, confirm };
}

test("a plan that differs only in its estimates is neither shown nor asked again", async () => {
  const { seen, confirm } = afterConsent();
  expect(await confirm({ losses: [sync("100", 1.1, "2 Mbit/s: about 1 h 13 min")] })).toBe(true);
  expect(seen).toEqual({ screen: "", asked: [] });
});

test.each<[string, Partial<ShownPlan>]>([
  ["90 GB", { losses: ["!! This also takes 90 GB."] }],
  ["guest 101", { losses: [sync("101", 1, "9 Mbit/s: about 15 min")] }],
  ["900 GB", { losses: [sync("100", 900, "9 Mbit/s: about 10 days")] }],
  ["90 Mbit/s", { losses: ["The limit is 90 Mbit/s."] }],
  ["Plan", { question: "Delete the replica?" }],
  ["are deleted", { losses: [...SHOWN, "Old points are deleted."] }],
  ["delete a clone", { steps: [{ title: "delete a clone" }] }],
  ["change the votes", { steps: [{ code: "set-votes", title: "change the votes" }] }],
])("the consent does not cover %j", async (words, plan) => {
  const { seen, confirm } = afterConsent();
  await confirm(plan);
  expect(seen.asked).toHaveLength(1);
  expect(seen.screen).toContain(words);
  expect(seen.screen).not.toContain("takes 1 GB");
});

test("nor a new warning above the plan", async () => {
  const { seen, ui, confirm } = afterConsent();
  ui.progress.note("!! The pool is nearly full.");
  await confirm({});
  expect(seen.asked).toHaveLength(1);
});

test("a risk is shown, and needs a typed yes, every time", async () => {
  const { seen, confirm } = afterConsent();
  await confirm({ risks: [RISK] });
  await confirm({ risks: [RISK] });
  expect(seen.asked).toEqual(Array(2).fill("Type yes to continue anyway"));
  expect(seen.screen.match(/a disk is missing/g)).toHaveLength(2);
});

test("a warning is shown once, and another one keeps the same fix", () => {
  const { seen, brief } = afterConsent();
  brief.note("!! First.", "   Fix: this");
  brief.plan({
    title: "Plan",
    steps: [],
    losses: ["!! First.", "   Fix: this", "!! Second.", "   Fix: this"],
  });
  expect(seen.screen.match(/First|Second|Fix/g)?.join()).toBe("First,Fix,Second,Fix");
});

test("a preview cannot change a host, even if its stage ignores the dry run", async () => {
  const here = openHost(localTransport("pve1"), openGate(noJournal), noJournal);
  const setup = { cluster: openCluster(here), ui: afterConsent().ui, reach: async (_) => here } as Setup;
  let changes = 0;
  for (const hostOf of [async (one: Setup) => one.cluster.here, (one: Setup) => one.reach("vps")]) {
    const run = async (one: Setup) => {
      await (await hostOf(one)).change({ what: "count", undo: "" }, async () => changes++);
    };
    const preview = previewStage({ ...replicationStage, run }, setup, {} as Facts);
    await expect(preview).rejects.toMatchObject({ code: "E_INTERNAL" });
  }
  expect(changes).toBe(0);
});
