import { expect, test } from "bun:test";
import fc from "fast-check";
import { history, play } from "../../sim/history.ts";

const seed = Number(process.env.TAILMOX_HISTORY_SEED ?? 1);
/** The services look at the cluster several times a second, which makes each of these histories slower. */
const numRuns = Math.ceil(Number(process.env.TAILMOX_HISTORIES ?? 1_000) / 25);

test(`${numRuns} random histories across sites keep the rules for routes and addresses`, async () => {
  const completed = new Set<string>();
  const sites = fc.record({ homeNodes: fc.constantFrom(1, 1, 2), equalSubnets: fc.boolean() });
  const property = fc.asyncProperty(history, sites, async (one, network) => {
    for (const outcome of await play(one, network)) completed.add(outcome);
  });

  await fc.assert(property, { seed, numRuns, includeErrorInReport: true, endOnFailure: true });

  expect([...completed]).toContain("an offsite guest");
}, 0);
