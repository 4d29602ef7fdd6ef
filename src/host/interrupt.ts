import { UserError } from "../errors.ts";

let asked = false;
let outlives = false;
let changesUnderWay = 0;

/** Whether a run stopped between two changes or in the middle of one. */
export type StopPoint = "between" | "middle";

/**
 * Handles Ctrl-C, signals and a closed terminal. The process ends at once unless a change is in progress, which is
 * finished first. A second signal ends it in any case. `leave` reports the interruption and exits.
 */
export function stopBetweenChanges(
  notify: (line: string) => void,
  leave: (point: StopPoint) => void = () => process.exit(130),
): void {
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
    process.on(signal, () => {
      if (signal === "SIGHUP" && outlives) return;
      if (changesUnderWay === 0) return leave("between");
      if (asked) return leave("middle");
      asked = true;
      notify("Stopping after this step. Press Ctrl-C again to stop now and leave the step unfinished.");
    });
  }
}

/** From now on a closed terminal ends neither this process nor the programs that it starts. */
export function outliveTerminal(): void {
  outlives = true;
}

/** Whether programs must be started out of reach of the terminal's signals. */
export function outlivesTerminal(): boolean {
  return outlives;
}

/** Whether the user has asked to stop. Loops that can safely be left at any time check it. */
export function stopAsked(): boolean {
  return asked;
}

/** Throws E_INTERRUPTED if the user has asked to stop. Long waits inside a step call it. */
export function assertNotStopped(): void {
  if (asked) throw interrupted("between");
}

/** Runs a change or a whole step to its end. Throws E_INTERRUPTED instead if the user has already asked to stop. */
export async function uninterrupted<T>(change: () => Promise<T>): Promise<T> {
  if (asked && changesUnderWay === 0) throw interrupted("between");
  changesUnderWay += 1;
  try {
    return await change();
  } finally {
    changesUnderWay -= 1;
  }
}

export function interrupted(point: StopPoint): UserError {
  const again = "run the same command again to resume";
  return point === "between"
    ? new UserError("E_INTERRUPTED", "interrupted between two steps", {
        likely:
          "Ctrl-C, a signal or a closed terminal stopped the run; the steps marked ok above are complete",
        fix: again,
      })
    : new UserError("E_INTERRUPTED", "interrupted in the middle of a step", {
        likely:
          "a second Ctrl-C or signal left the step unfinished; a join continues in the background, and is rolled back " +
          "automatically if it fails",
        fix: again,
      });
}
