import type { GuestFigures } from "./schema.ts";

/** When the guests were last tested, and their VMIDs by the outcome. It is undefined before the first test. */
export function lastTestOf(guests: readonly Pick<GuestFigures, "guest" | "lastTest">[]) {
  const tests = guests.flatMap(({ guest, lastTest }) => (lastTest ? { guest, ...lastTest } : []));
  if (tests.length === 0) return undefined;
  const those = (wanted: string) => tests.flatMap(({ guest, outcome }) => (outcome === wanted ? guest : []));
  // A guest is skipped in no time, also in weeks in which none can be tested.
  const booted = tests.filter(({ outcome }) => outcome !== "skipped");
  return {
    time: Math.max(...(booted.length > 0 ? booted : tests).map(({ time }) => time)),
    passed: those("passed"),
    failed: those("failed"),
    skipped: those("skipped"),
  };
}
