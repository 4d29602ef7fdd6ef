import { UserError } from "../errors.ts";
import type { Host } from "./host.ts";
import { uninterrupted } from "./interrupt.ts";
import type { Progress, ShownPlan } from "./ui.ts";

/** One step of a plan. Steps that hold already are skipped, so a second run resumes the first. */
export interface Step {
  /** Two or three words: its name while it runs. */
  readonly name: string;
  /** Its line in the plan. */
  readonly title: string;
  /** Why it is there; undefined when the title says it. */
  readonly why?: string;
  /** How long it usually takes, such as "usually 10-20 s". */
  readonly usually: string;
  /** What it is a part of, and a host can do without: if it fails, that is told, and the others of that part are left out. */
  readonly optional?: string | undefined;
  /** True when there is nothing to do. */
  check(host: Host): Promise<boolean>;
  /** Does it, and gives the result in words. `doing` tells what goes on right now. */
  do(host: Host, doing: (words: string) => void): Promise<string>;
}

/** What is shown, agreed to and done. */
export interface Plan extends ShownPlan {
  readonly steps: readonly Step[];
}

/**
 * Does the steps in their order, each only where it does not hold already. `all` are those of the plan, where these are a
 * part of it. Gives what optional steps have failed with.
 */
export async function applySteps(
  host: Host,
  steps: readonly Step[],
  display: Pick<Progress, "step" | "note">,
  all: readonly Step[] = steps,
): Promise<ReadonlyMap<string, UserError>> {
  const failed = new Map<string, UserError>();
  for (const step of steps) {
    const shown = display.step(`${all.indexOf(step) + 1} of ${all.length}`, step.name, step.usually);
    const { optional = "" } = step;
    if (failed.has(optional)) {
      shown.warn("skipped");
      continue;
    }
    if (await step.check(host)) {
      shown.ok("already done");
      continue;
    }
    try {
      // Whole, with all changes that it is made of: a Ctrl-C ends the run between two steps.
      shown.ok(await uninterrupted(() => step.do(host, shown.update)));
    } catch (error) {
      if (optional === "" || !(error instanceof UserError)) throw error;
      failed.set(optional, error);
      shown.warn(`${error.message}: ${error.likely}`);
      display.note(`Fix: ${error.fix}`);
    }
  }
  return failed;
}
