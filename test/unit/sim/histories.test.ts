import { expect, test } from "bun:test";
import { WORKS_ALONE } from "../../sim/histories/alone.ts";
import { COPIED, FROM_BACKUP } from "../../sim/histories/nights.ts";
import { FROM_ARCHIVE } from "../../sim/histories/points.ts";
import { hardlyCompleted, search, seedsFrom } from "../../sim/histories/search.ts";
import {
  FIRST_WITH_BACKUPS,
  FIRST_WITH_PRIMARY,
  FIRST_WITH_REBOOTS,
  POINTS,
  REPAIRED,
  TASKS,
} from "../../sim/histories/seeds.ts";
import { NAMED, QUIET } from "../../sim/histories/silence.ts";
import { isShortRun, shortened } from "../../slice.ts";

/** The seeds are fixed, so that a change fails only for its own faults. `npm run histories` plays others. */
const ALL = [
  ...seedsFrom(1, 400),
  // Few histories end in a split that `recover --keep` has to resolve. These do.
  ...[443, 537, 647, 727, 796, 893],
  // In few, an isolated node has a locked guest, or one of HA, for long enough.
  ...[700, 798, 1253],
  ...seedsFrom(FIRST_WITH_PRIMARY + 1, FIRST_WITH_PRIMARY + 30),
  ...[POINTS, TASKS, REPAIRED].flatMap(({ first, every }) =>
    seedsFrom(0, 49).map((index) => first + index * every),
  ),
];
const SEEDS = shortened(ALL, 31);

test(`${SEEDS.length} random histories keep the invariants${isShortRun() ? "" : ", and complete each command"}`, async () => {
  const failures: string[] = [];
  const found = await search(SEEDS, {}, (seed, failure) =>
    failures.push(`${failure} (npm run histories -- ${seed} --shrink)`),
  );
  expect(failures).toEqual([]);
  // A few histories say nothing about how often a command completes.
  if (!isShortRun()) expect(hardlyCompleted(found)).toEqual([]);
});

const WATCHED = shortened(
  [...seedsFrom(1, 30), ...seedsFrom(FIRST_WITH_PRIMARY + 1, FIRST_WITH_PRIMARY + 10)],
  8,
);

test(`in ${WATCHED.length} random histories, silence means that the guests are protected`, async () => {
  const failures: string[] = [];
  const { outcomes } = await search(WATCHED, { watched: true }, (seed, failure) =>
    failures.push(`${failure} (npm run histories -- ${seed} --watched --shrink)`),
  );
  expect(failures).toEqual([]);
  if (!isShortRun())
    for (const rule of [NAMED, QUIET])
      expect(outcomes.filter(({ what }) => what === rule).length).toBeGreaterThan(9);
});

const ON_THIN = shortened(
  [...seedsFrom(3, 9), POINTS.first, TASKS.first, REPAIRED.first + REPAIRED.every],
  4,
);

test(`${ON_THIN.length} random histories keep the invariants on LVM-thin`, async () => {
  const failures: string[] = [];
  await search(ON_THIN, { storage: "thin" }, (seed, failure) =>
    failures.push(`${failure} (npm run histories -- ${seed} --thin --shrink)`),
  );
  expect(failures).toEqual([]);
});

const REBOOTS = shortened(seedsFrom(FIRST_WITH_REBOOTS + 1, FIRST_WITH_REBOOTS + 40), 8);

test(`${REBOOTS.length} random histories keep the invariants when a node reboots during its failover`, async () => {
  const failures: string[] = [];
  const { outcomes } = await search(REBOOTS, {}, (seed, failure) =>
    failures.push(`${failure} (npm run histories -- ${seed} --shrink)`),
  );
  expect(failures).toEqual([]);
  if (!isShortRun()) expect(outcomes.filter(({ what }) => what === WORKS_ALONE).length).toBeGreaterThan(5);
});

const MUST_COMPLETE = [
  ...["restore", FROM_ARCHIVE, "failover --from", FROM_BACKUP],
  ...["a night passes", COPIED, "reuse a VMID", "a clock jumps"],
];

test.each([
  ["ZFS", undefined, seedsFrom(FIRST_WITH_BACKUPS + 1, FIRST_WITH_BACKUPS + 20)],
  ["LVM-thin", "thin", seedsFrom(FIRST_WITH_BACKUPS + 1, FIRST_WITH_BACKUPS + 20)],
] as const)(
  "random histories on %s keep the invariants through restores, backups, reused VMIDs and wrong clocks",
  async (_, storage, seeds) => {
    const failures: string[] = [];
    const { outcomes } = await search(shortened(seeds, 3), { storage }, (seed, failure) =>
      failures.push(`${failure} (npm run histories -- ${seed}${storage ? " --thin" : ""} --shrink)`),
    );
    expect(failures).toEqual([]);
    const completed = outcomes.flatMap(({ what, end }) => (end === "completed" ? what : []));
    if (!isShortRun()) expect(MUST_COMPLETE.filter((what) => !completed.includes(what))).toEqual([]);
  },
);
