import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { takeDown } from "../../lab/down.ts";
import { planLab } from "../../lab/plan.ts";
import { progressOnStderr } from "../../lab/progress.ts";
import { recordedHosts, recordStates } from "../../lab/record/record.ts";
import { STATES } from "../../lab/record/states.ts";
import { labUp } from "../../lab/up.ts";
import { describeLab } from "../lab-only.ts";
import { differencesOf } from "./differences.ts";

/** Those that the mock can be brought into: it has no HA, users, backups and third vote of its own. */
const PLAYED = [
  ...["standalone", "standalone-guests", "one-member", "joining", "three-members", "refused"],
  ...["not-mounted", "removed", "no-quorum"],
];

/** Where the mock answers otherwise, by a part of what `differencesOf` says, and why it may. */
const KNOWN: Readonly<Record<string, string>> = {
  " pct ": "it has no containers",
  " qm start 100": "a VM needs no KVM, and runs from the first try",
  " pvecm qdevice ": "tailmox sets up a third vote without it",
  "removed qm list": "that VM was made in the state in-use, which the mock skips",
};

describeLab("the mock against the real Proxmox VE 9", () => {
  const name = "recordings";
  const plan = planLab(name, recordedHosts(name, { release: "pve9" }));
  let played = "";

  beforeAll(async () => {
    played = await mkdtemp(join(tmpdir(), "recordings-"));
    await takeDown(plan);
    const progress = progressOnStderr();
    await labUp(name, plan.scenario, { progress });
    const states = STATES.filter((state) => PLAYED.includes(state.name));
    await recordStates(plan, played, { states, progress });
  });
  afterAll(async () => {
    await takeDown(plan);
    await rm(played, { recursive: true, force: true });
  });

  test("answers by the same stream, exit status, shape and words", () => {
    const real = join(import.meta.dir, "../recordings/pve9");
    const found = differencesOf(PLAYED, { real, played });
    const reasons = Object.keys(KNOWN);
    expect(found.filter((words) => !reasons.some((part) => words.includes(part)))).toEqual([]);
    // What it has learnt since does not stay in the list.
    expect(reasons.filter((part) => !found.some((words) => words.includes(part)))).toEqual([]);
  });
});
