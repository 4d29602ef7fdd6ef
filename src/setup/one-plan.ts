/**
 * One consent for several stages. A dry run of each stage supplies its part of the plan. When its turn comes, it plans
 * again, because the earlier stages have changed the cluster. The consent covers that plan only if it holds nothing new.
 */

import type { Guide, Progress, ShownPlan, Ui } from "../host/ui.ts";
import { forOwner, isWarning, paragraphsOf } from "./brief.ts";
import { asDryRun, type Facts, type Setup, type Stage } from "./stage.ts";

/** What the owner is shown of a stage. */
export interface Preview {
  readonly steps: ShownPlan["steps"];
  readonly lines: readonly string[];
}

/** Risks are left out, because each gets its own question when the stage runs. */
export async function previewStage(stage: Stage, setup: Setup, facts: Facts): Promise<Preview> {
  const outcome = await stage.outcome?.(setup);
  const steps: Preview["steps"][number][] = outcome === undefined ? [] : [{ title: outcome }];
  const lines = [...(stage.notes ?? [])];
  const progress: Progress = {
    ...setup.ui.progress,
    note: (...notes) => void lines.push(...notes),
    plan(_, planned, losses, risks = []) {
      steps.push(...furtherSteps(stage, planned));
      lines.push(...losses.filter((line) => !risks.includes(line)));
    },
  };
  await stage.run(asDryRun({ ...setup, ui: { ...setup.ui, progress } }), facts);
  return { steps, lines };
}

function furtherSteps({ covers }: Stage, steps: Preview["steps"]): Preview["steps"] {
  return forOwner(steps.filter(({ name = "" }) => !covers?.test(name)));
}

/** Confirms a plan of this stage without a question if the owner has already agreed to everything in it. */
export function withConsent(stage: Stage, agreed: Preview, ui: Ui, guide: Guide): Ui {
  const known = new Set(
    [...paragraphsOf(agreed.lines), ...agreed.steps.map(({ title }) => [title])].map(gistOf),
  );
  const newIn = (lines: readonly string[]) => paragraphsOf(lines).filter((one) => !known.has(gistOf(one)));
  let isCovered = false;
  let hasNewWarning = false;
  const progress: Progress = {
    ...ui.progress,
    note(...lines) {
      hasNewWarning ||= !stage.onlyPredicts && newIn(lines).some(isWarning);
      ui.progress.note(...newIn(lines).flat());
    },
    plan(title, steps, losses, risks = []) {
      const lines = newIn(losses.filter((line) => !risks.includes(line))).flat();
      const further = newIn(furtherSteps(stage, steps).map((step) => step.title));
      isCovered = !hasNewWarning && lines.length + further.length + risks.length === 0;
      hasNewWarning = false;
      if (isCovered)
        ui.journal.write({ event: "plan", title, steps: steps.map((step) => step.title), losses });
      else
        ui.progress.plan(
          `${title} (it goes beyond what you have agreed to)`,
          steps,
          [...lines, ...risks],
          risks,
        );
    },
  };
  const goOn = async (question: string) => {
    const isAgreed = isCovered;
    isCovered = false;
    return question === "Continue?"
      ? isAgreed || guide.goOn("Continue? No skips this stage.")
      : guide.goOn(question);
  };
  return { ...ui, progress, ask: { ...guide, goOn } };
}

const ESTIMATE = /[\d.]+ (?:[kMGT]B|[MG]bit\/s)\b|\d+ % full|(?<=about|takes)(?: \d+ (?:min|h|days?)\b)+/g;

/** Sizes, fill levels and times drift while guests run. A warning has to be the same to the letter. */
function gistOf(paragraph: readonly string[]): string {
  const text = paragraph.join("\n");
  return isWarning(paragraph) ? text : text.replace(ESTIMATE, "");
}
