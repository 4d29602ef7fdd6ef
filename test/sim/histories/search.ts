import { BOOT_CASES } from "./boot-invariants.ts";
import { COMMANDS, EVERYDAY, eventsOf, type History, REPAIRS, USUAL } from "./history.ts";
import { type Played, play } from "./play.ts";
import { historyOf } from "./seeds.ts";

export interface Search {
  /** The seeds that failed, by the kind of their failure. */
  readonly failures: Map<string, number[]>;
  readonly outcomes: Played["outcomes"];
}

export async function search(
  seeds: readonly number[],
  variant: Pick<History, "storage" | "watched">,
  onFailure?: (seed: number, failure: string) => void,
): Promise<Search> {
  const found: Search = { failures: new Map(), outcomes: [] };
  for (const seed of seeds) {
    const { failure, outcomes } = await play({ ...(await historyOf(seed)), ...variant });
    found.outcomes.push(...outcomes);
    if (failure === undefined) continue;
    found.failures.set(kindOf(failure), [...(found.failures.get(kindOf(failure)) ?? []), seed]);
    onFailure?.(seed, failure);
  }
  return found;
}

export function seedsFrom(first: number, last: number): number[] {
  return Array.from({ length: last - first + 1 }, (_, index) => first + index);
}

function kindOf(failure: string): string {
  return failure.replace(/[:\n].*/s, "").replace(/\d+/g, "N");
}

const MIN_COMPLETED = 0.1;

/** Histories in which a command is nearly always refused prove nothing about it. */
export function hardlyCompleted({ outcomes }: Search): string[] {
  return [
    ...COMMANDS,
    ...EVERYDAY,
    ...REPAIRS,
    ...BOOT_CASES,
    "an offsite guest",
    "a scheduled test",
    "an automatic sync",
    "a pruning",
  ].flatMap((command) => {
    const tries = outcomes.filter(({ what, end }) => what === command && end !== "killed");
    const completed = tries.filter(({ end }) => end === "completed").length;
    return completed > MIN_COMPLETED * tries.length
      ? []
      : `${command} completed ${completed} times of ${tries.length}`;
  });
}

/** Simplifies a history for as long as it fails in the same way. */
export async function shrink(history: History): Promise<History> {
  const { failure } = await play(history);
  if (failure === undefined) return history;
  let shortest = history;
  const attempt = async (change: Partial<History>) => {
    const simpler = { ...shortest, ...change };
    if (Bun.deepEquals(simpler, shortest)) return;
    if (kindOf((await play(simpler)).failure ?? "") === kindOf(failure)) shortest = simpler;
  };
  for (const key of ["network", "clockErrorsS", "qdevice", "settings", "slowStartS", "points"])
    await attempt({ [key]: undefined });
  for (const simpler of [
    { tests: false },
    { auto: false },
    { isFresh: false },
    { bySite: false },
    { everyS: 300 },
  ])
    await attempt({ settings: shortest.settings && { ...shortest.settings, ...simpler } });
  for (const guest of history.guests) await attempt({ guests: [guest] });
  await attempt({ guests: shortest.guests.map(({ upS: _, ...guest }) => guest) });
  await attempt({ guests: shortest.guests.map(({ isRouter: _, ...guest }) => guest) });
  for (const count of [4, 1, 1])
    for (let at = shortest.events.length - count; at >= 0; at -= count)
      await attempt({ events: shortest.events.toSpliced(at, count) });
  for (const [at, { kind, ...details }] of eventsOf(shortest).entries()) {
    const unusual = Object.entries(details).filter(([key, value]) => Reflect.get(USUAL, key) !== value);
    shortest = { ...shortest, events: shortest.events.with(at, { kind, ...Object.fromEntries(unusual) }) };
    await attempt({ events: shortest.events.with(at, kind) });
  }
  return shortest;
}
