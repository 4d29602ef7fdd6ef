/** Selects the tests without a lab that a plain `npm test` runs. `.ci/run` runs all of them. */

import { usesSimulator } from "./in-memory.ts";

/** Of the many tests on the simulator, these follow an owner of two default hosts. */
export const MAIN_PATHS = [
  "test/unit/setup/two-hosts.",
  "test/unit/failover/thin.",
  "test/unit/failover/thin-return.",
  "test/unit/restore/thin/go-back.",
  "test/unit/migrate/handover.",
  "test/unit/health/status-simulated.",
];

/** These build executables, start hundreds of processes or draw thousands of cases. */
export const SLOW = [
  "test/install/",
  "test/unit/build.",
  "test/unit/package.",
  "test/unit/cli/released.",
  "test/unit/fuzz/",
  "test/unit/links/forecast/",
  "test/unit/membership/steps/renumber-cut-short.",
  "test/unit/holds/give-way.",
];

export function isInQuickCheck(file: string): boolean {
  const isAmong = (beginnings: readonly string[]) => beginnings.some((one) => file.startsWith(one));
  return isAmong(MAIN_PATHS) || !(isAmong(SLOW) || usesSimulator(file));
}
