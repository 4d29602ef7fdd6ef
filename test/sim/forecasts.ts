import { spyOn } from "bun:test";
import * as verdict from "../../src/links/forecast/verdict.ts";

const { membershipChanges, roughChanges } = verdict;
const results = new Map<string, unknown>();

/**
 * A forecast is a seeded simulation that takes up to a second, and a series of faults asks for the same one again and
 * again. This computes each only once, until the returned function is called.
 */
export function reuseForecasts(): () => void {
  const spies = [
    spyOn(verdict, "membershipChanges").mockImplementation(remembering(membershipChanges)),
    spyOn(verdict, "roughChanges").mockImplementation(remembering(roughChanges)),
  ];
  return () => {
    for (const spy of spies) spy.mockRestore();
  };
}

function remembering<Args extends unknown[], Result>(compute: (...args: Args) => Result) {
  return (...args: Args): Result => {
    // JSON would write every infinite number as null.
    const key = JSON.stringify([compute.name, args], (_, value: unknown) =>
      typeof value === "number" ? String(value) : value,
    );
    if (!results.has(key)) results.set(key, compute(...args));
    return structuredClone(results.get(key)) as Result;
  };
}
