import { expect, test } from "bun:test";
import { hardlyCompleted, search, seedsFrom } from "../../sim/histories/search.ts";

/** The seeds are fixed, so that a change fails only for its own faults. `npm run histories` plays others. */
const COUNT = 400;

test(`${COUNT} random histories keep the invariants, and complete each command`, async () => {
  const failures: string[] = [];
  const found = await search(seedsFrom(1, COUNT), (seed, failure) =>
    failures.push(`${failure} (npm run histories -- ${seed} --shrink)`),
  );
  expect(failures).toEqual([]);
  expect(hardlyCompleted(found)).toEqual([]);
}, 900_000);
