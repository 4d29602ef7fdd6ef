import { parseArgs } from "node:util";
import type { History } from "./history.ts";
import { play } from "./play.ts";
import { hardlyCompleted, search, seedsFrom, shrink } from "./search.ts";
import { FIRST_WITH_BACKUPS, historyOf, REPAIRED } from "./seeds.ts";

const USAGE = `npm run histories -- 1-10000        play these seeds, and list the failures by kind
npm run histories -- 17,40-45       the same for a list of seeds
npm run histories -- 1-9000/3       the same for the multiples of 3, which play the settings
npm run histories -- 1-9000/7       the same for the multiples of 7, which boot without quorum
npm run histories -- 407-9000/11    the same for the multiples of 11, which play restore points
npm run histories -- 403-9000/13    the same for the multiples of 13, which play Proxmox's slow tasks
npm run histories -- 1044-9000/4    the same for the multiples of 4, most of which play repairs by hand
npm run histories -- 100000-100500  the same for two nodes with a primary site
npm run histories -- 500000-500500  the same for a node that reboots while it works alone
npm run histories -- 1000000-1000100  the same for well filled pools, whose guests overwrite their data
npm run histories -- 2000000-2000100  the same for restores, nightly backups, reused VMIDs and wrong clocks on two nodes
npm run histories -- 1-9000 --thin  the same on LVM-thin; this option also works for a single seed
npm run histories -- 1-99 --watched the same with the monitors, and days without the owner; also for a single seed
npm run histories -- 17             replay one seed with its log
npm run histories -- 17 --shrink    the same, but simplify the history first
npm run histories -- '{"nodes":...' replay a history that one of these has printed`;

/** The services' routine work. TAILMOX_SIM_LOG=1 shows it too. */
const ROUTINE =
  /touch -c|holds\.json|pidwait|: sync |flush-volumes|: (?:ip|nft|bridge|sysctl) |write \/run\/tailmox-network/;

const { values, positionals } = parseArgs({
  options: { shrink: { type: "boolean" }, thin: { type: "boolean" }, watched: { type: "boolean" } },
  allowPositionals: true,
});
const variant = { storage: values.thin ? "thin" : undefined, watched: values.watched } as const;
const [wanted = ""] = positionals;
if (/^\d+$/.test(wanted)) process.exit(await replay({ ...(await historyOf(Number(wanted))), ...variant }));
if (wanted.startsWith("{")) process.exit(await replay(JSON.parse(wanted)));
if (/^(?:\d+[-,/])+\d+$/.test(wanted)) process.exit(await playAll(wanted.split(",").flatMap(seedsIn)));
console.error(USAGE);
process.exit(2);

function seedsIn(range: string): number[] {
  const [first = 0, last = first, every = 1] = range.split(/[-/]/).map(Number);
  return seedsFrom(first, last).filter((seed) => seed % every === 0);
}

async function replay(given: History): Promise<number> {
  const history = values.shrink ? await shrink(given) : given;
  const { failure, log } = await play(history);
  console.log(log.filter((line) => !ROUTINE.test(line)).join("\n"));
  console.log(`\n${JSON.stringify(history)}\n${failure ?? "It passed."}`);
  return Number(failure !== undefined);
}

async function playAll(seeds: readonly number[]): Promise<number> {
  const found = await search(seeds, variant, (seed, failure) => console.log(`seed ${seed}: ${failure}`));
  for (const [what, tries] of Map.groupBy(found.outcomes, (one) => one.what)) {
    const ends = [...Map.groupBy(tries, ({ end }) => end)].sort(([, a], [, b]) => b.length - a.length);
    console.log(`  ${what.padEnd(38)}${ends.map(([end, { length }]) => `${length} ${end}`).join(", ")}`);
  }
  // A few histories say nothing about how often a command completes.
  const rare =
    seeds.length >= 300 && Math.max(...seeds) >= 2 * REPAIRED.first && Math.min(...seeds) < FIRST_WITH_BACKUPS
      ? hardlyCompleted(found)
      : [];
  for (const line of rare) console.log(line);
  for (const [kind, failed] of found.failures)
    console.log(`${failed.length} times: ${kind}: ${failed.join(",")}`);
  const { user, system } = process.cpuUsage();
  const failed = [...found.failures.values()].flat().length;
  console.log(
    `${seeds.length - failed} of ${seeds.length} histories passed, in ${Math.round((user + system) / 1e6)} s of CPU.`,
  );
  return Number(failed + rare.length > 0);
}
