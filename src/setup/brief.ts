/** Shortens the plans that `tailmox setup` shows. The log gets them in full, and so does a dry run. */

import { counted, isWarning } from "../format.ts";
import type { Journal } from "../host/log.ts";
import { type Loss, linesBelow, linesOf, lossesOf, type PlannedStep, type ShownPlan } from "../host/plan.ts";
import type { Progress, Ui } from "../host/ui.ts";

/** Shows each warning and each consequence once in a run. A risk is repeated whenever the owner is asked to accept it. */
export function briefProgress({ progress, journal }: Pick<Ui, "progress" | "journal">): Progress {
  const shown = new Set<string>();
  const withoutRepeats = <Line extends Loss>(all: readonly Line[], mayRepeat: (text: string) => boolean) => {
    const kept: Line[] = [];
    for (const paragraph of paragraphsOf(all)) {
      const text = linesOf(paragraph).join("\n");
      if (text === "" || mayRepeat(text) || !shown.has(text)) kept.push(...paragraph);
      shown.add(text);
    }
    return kept;
  };
  return {
    ...progress,
    note: (...lines) => progress.note(...withoutRepeats(lines, (text) => !isWarning(text))),
    step(count, name, usually, isSupporting) {
      const step = progress.step(count, name, usually);
      return isSupporting ? { ...step, ok: () => step.ok("done") } : step;
    },
    plan(plan) {
      logPlan(journal, plan);
      const own = forOwner(plan.steps);
      const hidden = plan.steps.length - own.length;
      const rest =
        hidden > 0 ? [{ title: `run ${counted(hidden, "supporting step")}, which the log lists` }] : [];
      const steps = own.length > 0 ? [...own, ...rest] : plan.steps;
      const losses = withoutRepeats(lossesOf(plan), () => false);
      progress.plan({ ...plan, steps, forecast: undefined, losses });
    },
  };
}

export function logPlan(journal: Journal, plan: ShownPlan): void {
  const steps = plan.steps.map(({ title }) => title);
  journal.write({ event: "plan", title: plan.title, steps, losses: linesBelow(plan) });
}

export function forOwner(steps: readonly PlannedStep[]): PlannedStep[] {
  return steps.flatMap((step) =>
    step.isSupporting ? [] : { ...step, title: step.plainTitle ?? step.title },
  );
}

/** An indented line, such as a fix, belongs to the line before it. */
export function paragraphsOf<Line extends Loss>(lines: readonly Line[]): Line[][] {
  const paragraphs: Line[][] = [];
  for (const line of lines) {
    const last = paragraphs.at(-1);
    if (last && typeof line === "string" && line.startsWith(" ")) last.push(line);
    else paragraphs.push([line]);
  }
  return paragraphs;
}
