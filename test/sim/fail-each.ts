import { UserError } from "../../src/errors.ts";
import { inSlice } from "../slice.ts";
import { faults } from "./faults.ts";
import { type Layout, type Simulator, simulate } from "./simulator.ts";

/** Waits for `work` while the fault is in place for commands and services alike. Returns whether `work` succeeded. */
type Disturbed = (work: () => Promise<unknown>) => Promise<boolean>;
type Test = (sim: Simulator, disturbed: Disturbed) => Promise<void>;

interface Case {
  readonly command: string;
  /** Which run of that command is hit, counted from 1. */
  readonly run: number;
  /** Only a command that keeps failing gets past a check that is repeated. */
  readonly kind: "fails" | "keeps failing" | "times out";
}

/** Each pattern is matched against the title of a case, such as "fails at run 2 of pve1: zfs list". */
interface Selection {
  /** The cases that belong to every sample. */
  readonly always?: RegExp;
  /** The failures that tailmox ignores on purpose. */
  readonly except?: RegExp;
}

/**
 * Makes each command that tailmox runs fail in turn, reads included, each time on a new cluster. `test` prepares the
 * cluster and runs its subject through `disturbed`. If that reports success, it checks the result at once, and otherwise
 * after a second run.
 *
 * All cases take minutes, so only an even sample is played. TAILMOX_FAULTS=. plays all, and any other regular
 * expression the cases that it matches.
 */
export async function failEachCommand(
  layout: Layout,
  test: Test,
  { always, except }: Selection = {},
): Promise<void> {
  const all = await play(layout, test, undefined);
  const cases = select(
    all.filter((one) => !except?.test(titleOf(one))),
    always,
  );
  const failures: string[] = [];
  for (const one of cases)
    await play(layout, test, one).catch((error: unknown) => failures.push(`${titleOf(one)}\n${error}`));
  if (process.env.TAILMOX_FAULTS) console.log(`${failures.length} of ${cases.length} cases failed`);
  if (failures.length > 0) throw new Error(failures.map((text) => `CASE ${text}`).join("\n\n"));
}

const SAMPLE_SIZE = 3;

function select(cases: readonly Case[], always: RegExp | undefined): Case[] {
  if (!cases.some((one) => always?.test(titleOf(one)) ?? true))
    throw new Error(`the test has run no command that matches ${always ?? "anything"}`);
  const wanted = process.env.TAILMOX_FAULTS;
  if (wanted) return inSlice(cases.filter((one) => new RegExp(wanted).test(titleOf(one))));
  const step = Math.ceil(cases.length / SAMPLE_SIZE);
  return cases.filter((one, index) => index % step === Math.floor(step / 2) || always?.test(titleOf(one)));
}

function titleOf({ command, run, kind }: Case): string {
  return `${kind} at run ${run} of ${command.slice(0, 160)}`;
}

/** Plays one case, or none, and returns the cases for the commands that it saw. */
async function play(layout: Layout, test: Test, played: Case | undefined): Promise<Case[]> {
  const cases: Case[] = [];
  const seen = new Map<string, { readonly run: number; readonly stage: number }>();
  let stage = 0;
  const decide = (line: string, isChange: boolean) => {
    // Times and random names differ from one cluster to the next.
    const command = line.replace(/[0-9a-f][0-9a-f-]{7,}/g, "#").replace(/\s+/g, " ");
    const last = seen.get(command);
    const run = (last?.run ?? 0) + 1;
    if (isChange && run <= 3) stage++;
    seen.set(command, { run, stage });
    if (!last) cases.push({ command, run, kind: "keeps failing" });
    // A command that is repeated with no new change in between is a poll, which needs only one case.
    if (last?.stage !== stage) {
      cases.push({ command, run, kind: "fails" });
      if (isChange) cases.push({ command, run, kind: "times out" });
    }
    if (played?.command !== command) return undefined;
    if (played.kind === "keeps failing") return "fails";
    return played.run === run ? played.kind : undefined;
  };
  await simulate(layout, (sim) => {
    let outcome = "success";
    return test(sim, async (work) => {
      faults.set(sim, decide);
      try {
        await work();
        return true;
      } catch (error) {
        outcome = String(error);
        // Any other error would reach the user as a bug in tailmox.
        if (error instanceof UserError) return false;
        throw error;
      } finally {
        faults.delete(sim);
      }
    }).catch((cause: unknown) => {
      throw new Error(`the disturbed run ended with ${outcome}\n${cause}`, { cause });
    });
  });
  return cases;
}
