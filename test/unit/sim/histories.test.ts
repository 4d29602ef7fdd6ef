import { expect, test } from "bun:test";
import { POINTS } from "../../sim/histories/history.ts";
import { hardlyCompleted, search, seedsFrom } from "../../sim/histories/search.ts";

/** The seeds are fixed, so that a change fails only for its own faults. `npm run histories` plays others. */
const SEEDS = [...seedsFrom(1, 400), ...seedsFrom(0, 49).map((index) => POINTS.first + index * POINTS.every)];

test(`${SEEDS.length} random histories keep the invariants, and complete each command`, async () => {
  const failures: string[] = [];
  const found = await search(SEEDS, (seed, failure) =>
    failures.push(`${failure} (npm run histories -- ${seed} --shrink)`),
  );
  expect(failures).toEqual([]);
  expect(hardlyCompleted(found)).toEqual([]);
}, 900_000);
