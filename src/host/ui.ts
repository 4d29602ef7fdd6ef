import { UserError } from "../errors.ts";
import type { Journal } from "./log.ts";

/** Whom a command tells, and whom it asks. */
export interface Ui {
  readonly progress: Progress;
  readonly journal: Journal;
  /** undefined without a terminal. */
  readonly ask: Ask | undefined;
}

/** How `up` speaks while it works; src/cli/screen.ts shows it, tests collect it. */
export interface Progress extends StepDisplay {
  /** A line of the report: a name, and what is going on until the verdict is there. */
  phase(name: string, doing: string): Phase;
  /** Lines below the last verdict. */
  note(...lines: readonly string[]): void;
  /** A page that a person has to open now; shown whatever else is kept still. */
  visit(words: string, url: string): void;
  /** A plan as it is shown before the question. */
  plan(title: string, steps: readonly { title: string; why?: string }[], losses: readonly string[]): void;
}

export interface Phase {
  update(words: string): void;
  ok(words: string): void;
  /** Nothing wrong, but nothing there yet. */
  absent(words: string): void;
  warn(words: string): void;
  /** Keeps still, because a question is asked now. */
  pause(): void;
}

/** Shows several hosts that are busy at the same time. */
export interface Together {
  /** A line for each name, in this order; all are under way. */
  together(names: readonly string[], doing: string): readonly Phase[];
}

/** Questions to the person at the terminal; there is none of these without a terminal. */
export interface Ask {
  /** Default no. */
  goOn(question: string): Promise<boolean>;
  /** True only when the word yes is typed. */
  typedYes(question: string): Promise<boolean>;
  /** One of these; undefined when none is chosen. */
  choose(question: string, from: readonly string[]): Promise<string | undefined>;
  /** undefined when nothing is typed. */
  password(question: string): Promise<string | undefined>;
}

/** How a step under way is shown. */
export interface StepDisplay {
  /** `count` is such as "2 of 4". */
  step(count: string, name: string, usually: string): ShownStep;
}

export interface ShownStep {
  /** What goes on right now. */
  update(words: string): void;
  ok(result: string): void;
  warn(words: string): void;
}

export interface ShownPlan {
  /** The command that has it; default "up". */
  readonly command?: string;
  readonly title: string;
  readonly steps: readonly { readonly title: string; readonly why?: string }[];
  /** What the cluster will be like with it, in words. */
  readonly forecast?: string | undefined;
  /** What is lost by it, in plain words. */
  readonly losses: readonly string[];
  /** What somebody has to agree to by name: the question wants the word yes, and --yes is not enough. */
  readonly risks?: readonly UserError[];
  /** Default: "Continue?". */
  readonly question?: string;
}

/**
 * Shows a plan and gets the word for it: true to go on, false for a dry run, which ends here. Throws the first risk, or
 * E_NOT_AGREED, on a no, and where nobody can be asked.
 */
export async function agreed(
  plan: ShownPlan,
  options: { readonly dryRun: boolean; readonly yes: boolean },
  { progress, ask }: Ui,
): Promise<boolean> {
  const { risks: [risk, ...more] = [] } = plan;
  const forecast = plan.forecast === undefined ? [] : [plan.forecast];
  const dangers = risk ? [risk, ...more].map(({ message }) => `!! ${message}.`) : [];
  progress.plan(plan.title, plan.steps, [...forecast, ...plan.losses, ...dangers]);
  if (options.dryRun) return false;
  if (risk) {
    if (!options.yes && (await ask?.typedYes("Type yes to continue anyway"))) return true;
    throw risk;
  }
  if (options.yes) return true;
  if (!ask) {
    throw new UserError("E_NOT_AGREED", "the plan needs confirmation", {
      likely: "there is no terminal to ask on",
      fix: `review the plan above, then run: tailmox ${plan.command ?? "up"} --yes`,
    });
  }
  if (await ask.goOn(plan.question ?? "Continue?")) return true;
  throw new UserError("E_NOT_AGREED", "the plan was declined, so none of its steps ran", {
    likely: "the answer was no",
    fix: `to see the plan again, run: tailmox ${plan.command ?? "up"} --dry-run`,
  });
}
