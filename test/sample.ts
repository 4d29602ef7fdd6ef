import { Glob } from "bun";
import { projectDir } from "../lab/paths.ts";
import { run } from "../src/host/run.ts";
import { seededRandom } from "../src/links/forecast/random.ts";

/**
 * Roughly how many seconds each file that needs a lab takes on two cores, without the one-time set-up and the build of
 * the ZFS kernel. The figures only decide what fits into a run. An unlisted scenario counts as 300, any other file as 60.
 */
const SECONDS: Readonly<Record<string, number>> = {
  "acceptance/browser": 720,
  "acceptance/directories": 820,
  "acceptance/nightly-backups": 1_070,
  "acceptance/thin": 2_200,
  "acceptance/three-hosts": 360,
  "acceptance/update": 680,
  "acceptance/whole-machine": 300,
  "acceptance/zfs": 1_560,
  "cluster/directories": 15,
  "cluster/guest-network/forward-policy": 30,
  "cluster/guest-network/host-settings": 20,
  "cluster/guest-network/isolation": 20,
  "cluster/guest-network/kernel": 20,
  "cluster/guest-network/learn": 40,
  "cluster/guest-network/nat": 35,
  "cluster/guest-network/repair": 60,
  "cluster/guest-network/vlans": 20,
  "cluster/hanging-mount": 30,
  "cluster/latency": 190,
  "cluster/tune/tune": 430,
  "lab/lans": 92,
  "lab/machines/zfs": 100,
  "lab/policy/headscale": 170,
  "mock/cluster": 150,
  "mock/guests": 100,
  "mock/pmxcfs-cluster": 90,
  "mock/pmxcfs-go": 100,
  "mock/qm": 70,
  "mock/recordings": 80,
  "scenarios/admit-cut-short": 300,
  "scenarios/ansible": 380,
  "scenarios/attach": 200,
  "scenarios/away": 580,
  "scenarios/bandwidth": 500,
  "scenarios/beacon": 180,
  "scenarios/concurrent-hosts": 1220,
  "scenarios/dashboard": 390,
  "scenarios/disk-full": 3570,
  "scenarios/drift": 290,
  "scenarios/dissolve-cut-short": 800,
  "scenarios/doctor": 1270,
  "scenarios/doctor-surroundings": 1280,
  "scenarios/failover": 1510,
  "scenarios/failover-faults": 2400,
  "scenarios/partial-sync": 300,
  "scenarios/faults-in-create": 1340,
  "scenarios/faults-in-join": 1000,
  "scenarios/faults-on-member": 4680,
  "scenarios/first-month": 250,
  "scenarios/foreign-clusters": 540,
  "scenarios/guest-network": 640,
  "scenarios/changed-networks": 525,
  "scenarios/guest-network-failover": 490,
  "scenarios/guest-network-late": 320,
  "scenarios/hanging-pve": 540,
  "scenarios/heartbeat": 500,
  "scenarios/home-links": 2300,
  "scenarios/join-again": 200,
  "scenarios/join-guard": 490,
  "scenarios/join-storages": 90,
  "scenarios/join-timers": 129,
  "scenarios/join-with-guests": 300,
  "scenarios/lan-cluster": 750,
  "scenarios/lan-common": 570,
  "scenarios/leave": 620,
  "scenarios/logout-headscale": 60,
  "scenarios/migrate": 281,
  "scenarios/monitor": 1045,
  "scenarios/network": 730,
  "scenarios/no-internet": 710,
  "scenarios/one-cluster": 310,
  "scenarios/package": 305,
  "scenarios/preflight": 110,
  "scenarios/power-cut": 400,
  "scenarios/primary-site": 265,
  "scenarios/qdevice": 800,
  "scenarios/qdevice-and-nodes": 400,
  "scenarios/qdevice-down": 330,
  "scenarios/recover": 510,
  "scenarios/reminders": 600,
  "scenarios/refusals": 420,
  "scenarios/remove": 560,
  "scenarios/renumber": 240,
  "scenarios/replicate": 680,
  "scenarios/replicate-faults": 700,
  "scenarios/returning-member": 300,
  "scenarios/ring": 310,
  "scenarios/rootfs": 120,
  "scenarios/setup": 200,
  "scenarios/setup-on-terminal": 1100,
  "scenarios/simulator-contract": 170,
  "scenarios/space-contract": 40,
  "scenarios/tune-cut-short": 230,
  "scenarios/tune-power-cut": 530,
  "scenarios/undo-cut-short": 310,
  "scenarios/unreplicated": 780,
  "scenarios/unreplicated-sites": 730,
  "scenarios/up": 150,
  "scenarios/up-headscale": 370,
  "scenarios/up-remote": 330,
  "scenarios/upgrade": 1110,
  "scenarios/ways-in": 940,
  "scenarios/web": 220,
  "scenarios/webhooks": 60,
  "smoke/failover": 435,
  "smoke/lan-move": 110,
  "smoke/leave-and-remove": 195,
  "smoke/lvm-thin": 400,
  "smoke/upgrade": 150,
};

/** A sample runs one of this many slices of these files, which select their cases through test/slice.ts. */
const SLICES: Readonly<Record<string, number>> = {
  "scenarios/disk-full": 3,
  "scenarios/dissolve-cut-short": 2,
  "scenarios/failover-faults": 5,
  "scenarios/faults-in-create": 2,
  "scenarios/faults-in-join": 3,
  "scenarios/faults-on-member": 7,
};

/** Every slice builds its own lab. */
const SECONDS_PER_SLICE = 150;

/** A plain `npm test` follows only the first user's path in the lab. */
export const FIRST_PATH = "test/scenarios/up.test.ts";
/** The lab tests that gate every change. The recordings say whether the mock can be trusted. */
const GATE = [FIRST_PATH, "test/smoke/", "test/mock/recordings.test.ts", "test/cluster/directories.test.ts"];

export function isInGate(file: string): boolean {
  return GATE.some((name) => file.startsWith(name));
}

/** The folders under test/ whose files need a lab. */
export const IN_LAB = ["lab", "contract", "mock", "cluster", "smoke", "scenarios"] as const;

export const SAMPLE_MINUTES = 40;

/** A test file, or one slice of it such as "2/4". */
export interface Run {
  readonly file: string;
  readonly slice?: string;
}

/**
 * Draws files that are not in the gate, in the order of the seed, for as long as they fit into the time. It takes one
 * scenario first, because short files would otherwise crowd out a long one.
 */
export function sampleOf(files: readonly string[], seed: string, minutes: number): Run[] {
  const random = seededRandom(Number.parseInt(seed.slice(0, 7), 16) || 0);
  const shuffled = files
    .filter((file) => !isInGate(file))
    .map((file) => ({ run: drawSlice(file, random), rank: random() }))
    .sort((a, b) => a.rank - b.rank)
    .map(({ run }) => run);
  const taken: Run[] = [];
  const fits = (run: Run) => !taken.includes(run) && scheduleOf([...taken, run]).seconds <= minutes * 60;
  const scenario = shuffled.find((run) => run.file.startsWith("test/scenarios/") && fits(run));
  if (scenario) taken.push(scenario);
  for (const run of shuffled) if (fits(run)) taken.push(run);
  return taken;
}

function drawSlice(file: string, random: () => number): Run {
  const count = SLICES[nameOf(file)];
  return count ? { file, slice: `${1 + Math.floor(random() * count)}/${count}` } : { file };
}

/** The files of these folders under test/. */
export function testFiles(groups: readonly string[]): string[] {
  return groups.flatMap((group) => [...new Glob(`test/${group}/**/*.test.ts`).scanSync(projectDir)]).sort();
}

interface Schedule {
  /** They have the machine to themselves. */
  readonly alone: readonly Run[];
  /** The others mostly wait, so two run at a time. The longest come first, so that both lanes end together. */
  readonly paired: readonly Run[];
  readonly seconds: number;
}

/**
 * The first measures the times of the emulated internet. The others expect that a power cut loses what was not synced,
 * and a `sync` on a host of another lab writes out all disks of this machine.
 */
const ALONE = ["lab/fabric/", "lab/machines/power-cut.", "mock/cluster.", "mock/pmxcfs-cluster."];

export function scheduleOf(runs: readonly Run[]): Schedule {
  const alone = runs.filter(({ file }) => ALONE.some((name) => file.startsWith(`test/${name}`)));
  const paired = runs.filter((run) => !alone.includes(run)).sort((a, b) => secondsOf(b) - secondsOf(a));
  let [shorter, longer] = [0, 0];
  for (const run of paired) {
    const extended = shorter + secondsOf(run);
    [shorter, longer] = [Math.min(extended, longer), Math.max(extended, longer)];
  }
  return { alone, paired, seconds: alone.reduce((sum, run) => sum + secondsOf(run), longer) };
}

/** As `npm test -- NAME` takes it. */
export function nameOf(file: string): string {
  return file.replace(/^test\//, "").replace(/\.test\.ts$/, "");
}

export function secondsOf({ file, slice }: Run): number {
  const name = nameOf(file);
  const whole = SECONDS[name] ?? (/^(scenarios|smoke)\//.test(name) ? 300 : 60);
  return slice ? SECONDS_PER_SLICE + whole / (SLICES[name] ?? 1) : whole;
}

/** The commit, or TAILMOX_SEED, so that a failure can be repeated; "0" outside of a git checkout. */
export async function readSeed(): Promise<string> {
  const { exitCode, stdout } = await run(["git", "-C", projectDir, "rev-parse", "HEAD"]);
  return process.env.TAILMOX_SEED ?? (exitCode === 0 ? stdout.trim() : "0");
}
