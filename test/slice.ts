import { test } from "bun:test";

/** "2/4" runs the second of four slices of a scenario's cases. Unset or empty, it runs all of them. */
export const SLICE_VARIABLE = "TAILMOX_SLICE";

/** Plain `npm test` sets it to 1. CI, `npm run check` and a run of named files play the whole series. */
export const SHORT_VARIABLE = "TAILMOX_SHORT";

/** "3-5" plays only these steps of a story, and keeps its lab, in which the next such run continues. */
export const STEPS_VARIABLE = "TAILMOX_STEPS";

export const isShortRun = () => process.env[SHORT_VARIABLE] === "1";

/** Returns all cases of a series in memory, or in a short run at most `count` of them, evenly spread. */
export function shortened<T>(cases: readonly T[], count: number, isShort = isShortRun()): T[] {
  const picked = Array.from({ length: count }, (_, part) =>
    Math.floor(((part + 0.5) * cases.length) / count),
  );
  return cases.filter((_, index) => !isShort || picked.includes(index));
}

/**
 * Selects the cases of this run from a series of independent cases. A slice takes every nth case, so that it has early
 * and late faults alike. The others are left out rather than skipped, because a skipped test fails CI.
 */
export function inSlice<T>(cases: readonly T[], slice = process.env[SLICE_VARIABLE]): T[] {
  return cases.filter((_, index) => belongsTo(slice, index));
}

/** Returns a replacement for `test` that defines only the tests of this run's slice. They must be independent. */
export function slicedTests(): (title: string, body: () => Promise<void>) => void {
  let index = 0;
  return (title, body) => {
    if (belongsTo(process.env[SLICE_VARIABLE], index++)) test(title, body);
  };
}

function belongsTo(slice: string | undefined, index: number): boolean {
  if (!slice) return true;
  const [, number = 0, count = 0] = /^(\d+)\/(\d+)$/.exec(slice)?.map(Number) ?? [];
  if (number < 1 || number > count)
    throw new Error(`${SLICE_VARIABLE} takes a slice such as 2/4, not "${slice}".`);
  return index % count === number - 1;
}
