/** The steps advise `tailmox up`, whereas the owner has typed `setup`, which takes the same flags and then goes on. */

import { linesOf } from "../host/plan.ts";
import { problemsOf, UserError } from "../errors.ts";
import type { Phase, Progress } from "../host/ui.ts";

const UP = /\btailmox up\b(?! (?:HOST|--to-lan|--staging|--service)\b)/g;

function inSetupTerms(text: string, command = UP): string {
  return text.replace(command, "tailmox setup");
}

/** `command` matches the command whose steps have failed. */
export function forSetup(error: UserError, command = UP): UserError {
  const reworded = ({ code, message, likely, fix, cause }: UserError, others: UserError[] = []) =>
    new UserError(code, inSetupTerms(message, command), {
      likely: inSetupTerms(likely, command),
      fix: inSetupTerms(fix, command),
      cause,
      others,
    });
  const [first = error, ...others] = problemsOf(error);
  return reworded(
    first,
    others.map((one) => reworded(one)),
  );
}

export function withSetupAdvice(progress: Progress): Progress {
  const reword = (lines: readonly string[]) => lines.map((line) => inSetupTerms(line));
  const warning = <Line extends Pick<Phase, "warn">>(line: Line): Line => ({
    ...line,
    warn: (message: string) => line.warn(inSetupTerms(message)),
  });
  return {
    ...progress,
    note: (...lines) => progress.note(...reword(lines)),
    phase: (name, status) => warning(progress.phase(name, inSetupTerms(status))),
    step: (...shown) => warning(progress.step(...shown)),
    plan: (plan) =>
      progress.plan({
        ...plan,
        losses: reword(linesOf(plan.losses)),
        risks: (plan.risks ?? []).map((risk) => forSetup(risk)),
      }),
  };
}
