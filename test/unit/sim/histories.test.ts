import { expect, test } from "bun:test";
import { historyOf } from "../../sim/histories/history.ts";
import { hardlyCompleted, search, seedsFrom } from "../../sim/histories/search.ts";

/** The seeds are fixed, so that a change fails only for its own faults. `npm run histories` plays others. */
const SEEDS = seedsFrom(1, 300)
  // A history with settings takes twice as long.
  .filter((seed) => seed <= 120 || !historyOf(seed).settings);

test(`${SEEDS.length} random histories keep the invariants, and complete each command`, async () => {
  const failures: string[] = [];
  const found = await search(SEEDS, (seed, failure) =>
    failures.push(`${failure} (npm run histories -- ${seed} --shrink)`),
  );
  expect(failures).toEqual([]);
  expect(hardlyCompleted(found)).toEqual([]);
}, 900_000);
