/**
 * One consent for several stages. A dry run of each stage supplies its part of the plan. When its turn comes, it plans
 * again, because the earlier stages have changed the cluster. The consent covers that plan only if it holds nothing new.
 */

import { isWarning } from "../format.ts";
import { isNote, type Loss, linesOf, lossesOf, type PlannedStep, type ShownPlan } from "../host/plan.ts";
import type { Progress, Ui } from "../host/ui.ts";
import { logPlan, paragraphsOf } from "./brief.ts";
import { asDryRun, type Facts, type Setup, type Stage } from "./stage.ts";

/** What the owner is shown of a stage. */
export type Preview = Pick<ShownPlan, "steps" | "losses">;

/** Risks are left out, because each gets its own question when the stage runs. */
export async function previewStage(stage: Stage, setup: Setup, facts: Facts): Promise<Preview> {
  const outcome = await stage.outcome?.(setup);
  const steps: PlannedStep[] = outcome === undefined ? [] : [{ title: outcome }];
  const losses: Loss[] = [...(stage.notes ?? [])];
  const progress: Progress = {
    ...setup.ui.progress,
    note: (...notes) => void losses.push(...notes),
    plan(plan) {
      steps.push(...furtherSteps(stage, plan));
      losses.push(...lossesOf(plan));
    },
  };
  // A stage gives its advice when it runs.
  await stage.run(asDryRun({ ...setup, say() {}, ui: { ...setup.ui, progress } }), facts);
  return { steps, losses };
}

/** The stages with a warning come first, and the consequences of each stand below its first step. */
export function commonPlan(previews: readonly Preview[]): ShownPlan {
  const rank = ({ losses }: Preview) => (linesOf(losses).some(isWarning) ? 0 : 1);
  const firstOf = ({ steps }: Preview) => steps.find(({ isSupporting }) => !isSupporting);
  const steps = previews
    .toSorted((one, other) => rank(one) - rank(other))
    .flatMap((one) =>
      one.steps.map((step) => (step === firstOf(one) ? { ...step, losses: one.losses } : step)),
    );
  const losses = previews.flatMap((one) => (firstOf(one) ? [] : one.losses));
  return { command: "setup", title: "Plan for the cluster", steps, losses };
}

function furtherSteps({ covers = [] }: Stage, { steps }: ShownPlan): PlannedStep[] {
  return steps.filter(({ code }) => code === undefined || !covers.includes(code));
}

/** Confirms a plan of this stage without a question if the owner has already agreed to everything in it. */
export function withConsent(stage: Stage, agreed: Preview, ui: Ui): Ui {
  const shown = paragraphsOf(agreed.losses);
  const wasShown = (paragraph: readonly Loss[]) =>
    shown.some(
      (one) => one.length === paragraph.length && one.every((loss, at) => covers(loss, paragraph[at])),
    );
  const newIn = <Line extends Loss>(lines: readonly Line[]) =>
    paragraphsOf(lines).flatMap((paragraph) => (wasShown(paragraph) ? [] : paragraph));
  let hasNewWarning = false;
  return {
    ...ui,
    progress: {
      ...ui.progress,
      note(...lines) {
        const added = newIn(lines);
        hasNewWarning ||= !stage.onlyPredicts && added.some(isWarning);
        ui.progress.note(...added);
      },
    },
    beyondConsent(plan) {
      // They are the reason for the question, so none of them is shortened.
      const losses = linesOf(newIn(lossesOf(plan)));
      const hasNewStep = furtherSteps(stage, plan).some(
        ({ title, isSupporting }) => !isSupporting && !agreed.steps.some((step) => step.title === title),
      );
      const needsAnswer = plan.question !== undefined || (plan.risks ?? []).length > 0;
      const isCovered = !hasNewWarning && !hasNewStep && !needsAnswer && losses.length === 0;
      hasNewWarning = false;
      if (isCovered) {
        logPlan(ui.journal, plan);
        return undefined;
      }
      const title = `${plan.title} (it goes beyond what you have agreed to)`;
      return { question: "Continue? No skips this stage.", ...plan, title, forecast: undefined, losses };
    },
  };
}

/** Whether the owner has accepted `now` by accepting `shown`. A line without a code has to be the same to the letter. */
function covers(shown: Loss, now: Loss | undefined): boolean {
  if (!isNote(shown) || !isNote(now)) return Bun.deepEquals(shown, now);
  return (
    shown.code === now.code &&
    Bun.deepEquals(shown.subjects, now.subjects) &&
    (now.bytes ?? []).every((bytes, at) => bytes <= mostAfterDrift(shown.bytes?.[at] ?? 0))
  );
}

/** The guests keep writing while the owner reads the plan and the earlier stages run. */
function mostAfterDrift(bytes: number): number {
  return 1.1 * bytes + 1e9;
}
