import { UserError } from "../errors.ts";
import type { Host } from "./host.ts";
import { uninterrupted } from "./interrupt.ts";
import type { PlannedStep, ShownPlan } from "./plan.ts";
import type { Progress } from "./ui.ts";

/** One step of a plan. Steps that are already done are skipped, so a second run resumes the first. */
export interface Step extends PlannedStep {
  /** The short name that is shown while it runs. */
  readonly name: string;
  /** How long it usually takes, such as "usually 10-20 s". */
  readonly usually: string;
  /**
   * The name of an optional group of steps. If one of them fails, the run warns, skips the rest of the group and
   * continues.
   */
  readonly optional?: string | undefined;
  /** Whether there is nothing to do. A step without it runs every time, so it must be safe to repeat. */
  check?(host: Host): Promise<boolean>;
  /** Performs the step, and returns its result as a message. */
  do(host: Host, onProgress: (message: string) => void): Promise<StepResult>;
}

/** A step that has left a part of its work undone returns a warning. The run continues, but does not show it as "ok". */
export type StepResult = string | { readonly warning: string };

export function resultText(result: StepResult): string {
  return typeof result === "string" ? result : result.warning;
}

/** Combines the results of the parts of a step. A warning in any part makes the whole a warning. */
export function joinResults(...results: readonly StepResult[]): StepResult {
  const text = results.map(resultText).join("; ");
  return results.every((result) => typeof result === "string") ? text : { warning: text };
}

/** Performs a step that is part of another one, unless it is already done. */
export async function ensureStep(step: Step, host: Host, onProgress = (_: string) => {}): Promise<void> {
  if (!(await step.check?.(host))) await step.do(host, onProgress);
}

/** A plan whose steps can be applied. */
export interface Plan extends ShownPlan {
  readonly steps: readonly Step[];
}

/**
 * Applies the steps in order, and skips those that are already done. `all` is the whole plan, for numbering. Returns
 * the errors of the optional groups that failed.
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
    if (await step.check?.(host)) {
      shown.ok("already done");
      continue;
    }
    try {
      // Ctrl-C takes effect between two steps, even if a step consists of several changes.
      const result = await uninterrupted(() => step.do(host, shown.update));
      if (typeof result === "string") shown.ok(result);
      else shown.warn(result.warning);
    } catch (error) {
      if (optional === "" || !(error instanceof UserError)) throw error;
      failed.set(optional, error);
      shown.warn(`${error.message}: ${error.likely}`);
      display.note(`Fix: ${error.fix}`);
    }
  }
  return failed;
}
