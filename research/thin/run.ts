/**
 * Tries to break src/storage-tools/lvm/ on a real kernel with the real LVM, and measures it. It needs root, but no lab, and
 * touches no disk of this machine: node run.mjs research/thin/run.ts [--suite bookworm] [--count N] [NAME...]
 */

import { parseArgs } from "node:util";
import { runOk } from "../../scripts/run-ok.ts";
import { container, copies, external, soak, trees } from "./copies.ts";
import { againstZfs, fragmented, tenTimes, underSnapshot } from "./costs.ts";
import {
  advice,
  duringSync,
  duringWrites,
  fullData,
  fullGroup,
  fullMetadata,
  insideLvm,
  reservations,
  shield,
} from "./faults.ts";
import { Machine } from "./machine.ts";
import { Pair } from "./pair.ts";
import { together } from "./together.ts";

const TRIALS: Readonly<Record<string, (pair: Pair, count?: number) => Promise<void>>> = {
  copies,
  external,
  container,
  trees,
  "power-in-lvm": (pair) => insideLvm(pair, "power"),
  "kill-lvm": (pair) => insideLvm(pair, "kill"),
  "power-in-sync": duringSync,
  "power-in-writes": duringWrites,
  "power-in-three": (pair, count) => together(pair, "power", count),
  "kill-in-three": (pair, count) => together(pair, "kill", count),
  shield,
  reservations,
  advice,
  "full-data": fullData,
  "full-metadata": fullMetadata,
  "full-group": fullGroup,
  soak,
  "against-zfs": againstZfs,
  "ten-times": tenTimes,
  "under-snapshot": underSnapshot,
  fragmented,
};

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    suite: { type: "string", default: "trixie" },
    count: { type: "string" },
    root: { type: "string" },
  },
});

if (values.root === undefined) {
  const root = await Machine.install(values.suite);
  // The kernel traces its processes, which is much faster on a single CPU.
  const isolated = ["unshare", "--net", "taskset", "-c", String(process.pid % navigator.hardwareConcurrency)];
  const argv = [...isolated, ...process.argv, "--root", root];
  process.exit(await Bun.spawn(argv, { stdio: ["ignore", "inherit", "inherit"] }).exited);
}

await runOk(["ip", "tuntap", "add", "tap0", "mode", "tap"]);
await runOk(["ip", "address", "add", "10.99.0.1/30", "dev", "tap0"]);
await runOk(["ip", "link", "set", "tap0", "mtu", "60000", "up"]);
for (const name of positionals.length > 0 ? positionals : Object.keys(TRIALS)) {
  const trial = TRIALS[name];
  if (!trial) throw new Error(`There is no ${name}. The names are: ${Object.keys(TRIALS).join(", ")}`);
  const started = performance.now();
  const machine = await Machine.create(values.root);
  try {
    await trial(new Pair(machine), values.count === undefined ? undefined : Number(values.count));
    console.log(`== ${name} passed in ${Math.round((performance.now() - started) / 1000)} s`);
  } catch (error) {
    console.log(
      `== ${name} failed`,
      error,
      await machine.sh("lvs -a; dmsetup status; dmesg | tail").catch(String),
    );
    process.exitCode = 1;
  } finally {
    await machine.remove();
  }
}
