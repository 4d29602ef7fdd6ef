import { expect, test } from "bun:test";
import fc from "fast-check";
import { history, play } from "../../sim/history.ts";

/** The seed is fixed, so that a change fails only for its own faults. Other seeds are for searching. */
const seed = Number(process.env.TAILMOX_HISTORY_SEED ?? 1);
const numRuns = Number(process.env.TAILMOX_HISTORIES ?? 1_000);

test(`${numRuns} random histories lose no write, run no guest twice, and keep the quorum`, async () => {
  const completed = new Set<string>();
  const property = fc.asyncProperty(history, async (one) => {
    for (const command of await play(one)) completed.add(command);
  });

  // A failure prints the seed and the shortest history that was found in time, with its log.
  await fc.assert(property, {
    seed,
    numRuns,
    includeErrorInReport: true,
    interruptAfterTimeLimit: 900_000,
    markInterruptAsFailure: true,
  });

  // Histories in which every command is refused would prove nothing.
  const essential = ["failover", "failover --delete", "migrate", "replicate", "recover", "remove", "upgrade"];
  expect(essential.filter((command) => !completed.has(command))).toEqual([]);
}, 0);
