/**
 * Shortens what `tailmox setup` shows. A plan keeps its warnings and what each of its notes calls brief, and a step shows
 * its result only if that is a warning. The log gets the plans in full, and --dry-run and --verbose show everything.
 */

import { isWarning } from "../format.ts";
import type { Journal } from "../host/log.ts";
import { briefOf, type Loss, linesBelow, linesOf, lossesOf, type ShownPlan } from "../host/plan.ts";
import type { Phase, Progress, Ui } from "../host/ui.ts";

export function isInFull({ dryRun, verbose = false }: { dryRun: boolean; verbose?: boolean }): boolean {
  return dryRun || verbose;
}

/** Shows each warning and consequence once in a run. A risk is repeated whenever the owner is asked to accept it. */
export function briefProgress({ progress, journal }: Pick<Ui, "progress" | "journal">): Progress {
  const shown = new Set<string>();
  const isRepeat = (...parts: readonly string[]) => {
    const text = parts.join("\n");
    const wasShown = shown.has(text);
    shown.add(text);
    return wasShown;
  };
  const unseen = (losses: readonly Loss[]) =>
    paragraphsOf(briefOf(losses)).filter((lines) => lines.join("") !== "" && !isRepeat(...lines));
  return {
    ...progress,
    note(...lines) {
      progress.note(
        ...paragraphsOf(lines)
          .filter((one) => !(isRepeat(...one) && warns(one)))
          .flat(),
      );
    },
    // A stage is planned twice.
    phase(name, status) {
      const phase = progress.phase(name, status);
      return {
        ...phase,
        warn: (message) => (isRepeat(name, message) ? phase.absent(message, true) : phase.warn(message)),
      };
    },
    step(count, name, usually) {
      const step = progress.step(count, name, usually);
      return { ...step, ok: (result) => step.ok(result, true) };
    },
    plan(plan) {
      logPlan(journal, plan);
      const own = plan.steps.filter(({ isSupporting }) => !isSupporting);
      const steps = (own.length > 0 ? own : plan.steps).map(({ plainTitle, losses = [], ...step }) => ({
        ...(plainTitle === undefined ? step : { title: plainTitle }),
        losses: unseen(losses).flat(),
      }));
      const paragraphs = unseen(lossesOf(plan));
      const isShortened =
        steps.length < plan.steps.length ||
        [plan, ...plan.steps].some(({ losses = [] }) => linesOf(losses).join() !== briefOf(losses).join());
      const hint = isShortened ? [MORE] : [];
      const losses = [...paragraphs.filter((one) => !warns(one)).flat(), ...hint];
      progress.plan({ ...plan, lead: paragraphs.filter(warns).flat(), steps, forecast: undefined, losses });
    },
  };
}

const MORE = "To see every step and detail, add --dry-run.";

function warns([first = ""]: readonly string[]): boolean {
  return isWarning(first);
}

/** For the join, which checks the host again after a rename. A check is shown again only if its mark has changed. */
export function joinProgress(progress: Progress): Progress {
  const [passed, absent] = [new Set<string>(), new Set<string>()];
  return {
    ...progress,
    phase(name, status) {
      const phase = progress.phase(name, status);
      const once = (seen: Set<string>, end: Phase["ok"]) => (message: string) => {
        end(message, seen.has(name));
        seen.add(name);
      };
      return { ...phase, ok: once(passed, phase.ok), absent: once(absent, phase.absent) };
    },
  };
}

/** For a stage, which reports its result in a line of its own. Its steps carry its ID, in case they warn. */
export function stageProgress(progress: Progress, id: string): Progress {
  return {
    ...progress,
    phase(name, status) {
      const phase = progress.phase(name, status);
      return { ...phase, ok: (message) => phase.ok(message, true) };
    },
    step: (count, name, usually) => progress.step(`${id}, ${count}`, name, usually),
  };
}

export function logPlan(journal: Journal, plan: ShownPlan): void {
  const steps = plan.steps.map(({ title }) => title);
  const losses = [...linesOf(plan.steps.flatMap((step) => step.losses ?? [])), ...linesBelow(plan)];
  journal.write({ event: "plan", title: plan.title, steps, losses });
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
