import { Glob } from "bun";
import { projectDir } from "../lab/paths.ts";
import { seededRandom } from "../src/forecast/random.ts";
import { run } from "../src/host/run.ts";

/**
 * Seconds that the files which need a lab take on two cores. It only decides how many fit into one run; a file that is
 * not here counts as 60.
 */
const SECONDS: Readonly<Record<string, number>> = {
  "cluster/tune/tune": 430,
  // With the build of its kernel.
  "lab/machines/zfs": 700,
  "scenarios/admit-cut-short": 256,
  "scenarios/ansible": 150,
  "scenarios/attach": 130,
  "scenarios/away": 450,
  "scenarios/bandwidth": 530,
  "scenarios/beacon": 88,
  "scenarios/concurrent-hosts": 293,
  // These two with the build of the kernel for ZFS.
  "scenarios/copy": 1100,
  "scenarios/copy-faults": 1300,
  "scenarios/disk-full": 950,
  "scenarios/dissolve-cut-short": 1100,
  "scenarios/doctor": 700,
  "scenarios/doctor-surroundings": 1000,
  "scenarios/faults-in-create": 1000,
  "scenarios/faults-in-join": 2400,
  "scenarios/faults-on-member": 1500,
  "scenarios/foreign-clusters": 160,
  "scenarios/heartbeat": 500,
  "scenarios/join-again": 200,
  "scenarios/join-guard": 201,
  "scenarios/join-timers": 129,
  "scenarios/join-with-guests": 300,
  "scenarios/lan-cluster": 750,
  "scenarios/lan-pair": 150,
  "scenarios/leave": 820,
  "scenarios/monitor": 1045,
  "scenarios/network": 294,
  "scenarios/no-internet": 710,
  "scenarios/one-cluster": 98,
  "scenarios/package": 120,
  "scenarios/preflight": 67,
  "scenarios/recover": 250,
  "scenarios/refusals": 308,
  "scenarios/remove": 730,
  "scenarios/renumber": 240,
  "scenarios/returning-member": 300,
  "scenarios/ring": 113,
  "scenarios/rootfs": 79,
  "scenarios/seat": 165,
  // These two with the build of the kernel for ZFS.
  "scenarios/takeover": 1200,
  "scenarios/takeover-faults": 2200,
  "scenarios/tune-cut-short": 232,
  "scenarios/tune-power-cut": 430,
  "scenarios/undo-cut-short": 176,
  "scenarios/up": 150,
  "scenarios/up-headscale": 150,
  // With the build of the kernel for ZFS.
  "scenarios/upgrade": 1300,
  "scenarios/vote": 640,
  "scenarios/ways-in": 230,
  "scenarios/web": 145,
  "standin/cluster": 150,
  "standin/guests": 100,
  "standin/pmxcfs-cluster": 90,
  "standin/pmxcfs-go": 100,
  "standin/qm": 70,
  "standin/recordings": 80,
};

/** Run every time: the first user's path, and what says whether the stand-in may be believed. */
const ALWAYS = [
  "test/scenarios/up.test.ts",
  "test/scenarios/up-headscale.test.ts",
  "test/standin/recordings.test.ts",
];

/** Of the files that need a lab: those that always run, and others in the order of the seed, as they fit into the time. */
export function sampleOf(files: readonly string[], seed: string, seconds: number): string[] {
  const random = seededRandom(Number.parseInt(seed.slice(0, 7), 16) || 0);
  const shuffled = files.map((file) => ({ file, place: random() })).sort((a, b) => a.place - b.place);
  const taken = files.filter((file) => ALWAYS.includes(file));
  for (const { file } of shuffled) {
    if (!taken.includes(file) && scheduleOf([...taken, file]).seconds <= seconds) taken.push(file);
  }
  return taken.sort();
}

/** The files of these folders under test/. */
export function testFiles(groups: readonly string[]): string[] {
  return groups.flatMap((group) => [...new Glob(`test/${group}/**/*.test.ts`).scanSync(projectDir)]).sort();
}

interface Schedule {
  /** They have the machine to themselves. */
  readonly alone: readonly string[];
  /** The rest mostly waits: two lanes side by side, which take about as long. */
  readonly lanes: readonly (readonly string[])[];
  readonly seconds: number;
}

/**
 * The first measures the times of the emulated internet. The others expect that a power cut loses what was not synced,
 * and a `sync` on a host of another lab writes out all disks of this machine.
 */
const ALONE = ["lab/fabric/", "lab/machines/power-cut.", "standin/cluster.", "standin/pmxcfs-cluster."];

export function scheduleOf(files: readonly string[]): Schedule {
  const alone = files.filter((file) => ALONE.some((name) => file.startsWith(`test/${name}`)));
  const others = files.filter((file) => !alone.includes(file));
  const left: string[] = [];
  const right: string[] = [];
  for (const file of others.sort((a, b) => secondsOf([b]) - secondsOf([a]))) {
    (secondsOf(left) <= secondsOf(right) ? left : right).push(file);
  }
  return {
    alone,
    lanes: [left, right],
    seconds: secondsOf(alone) + Math.max(secondsOf(left), secondsOf(right)),
  };
}

/** As `npm test -- NAME` takes it. */
export function nameOf(file: string): string {
  return file.replace(/^test\//, "").replace(/\.test\.ts$/, "");
}

function secondsOf(files: readonly string[]): number {
  return files.reduce((sum, file) => sum + (SECONDS[nameOf(file)] ?? 60), 0);
}

/** The commit, or TAILMOX_SEED, so that a failure can be repeated; "0" outside of a git checkout. */
export async function readSeed(): Promise<string> {
  const { exitCode, stdout } = await run(["git", "-C", projectDir, "rev-parse", "HEAD"]);
  return process.env.TAILMOX_SEED ?? (exitCode === 0 ? stdout.trim() : "0");
}
