import { expect, test } from "bun:test";
import { basename } from "node:path/posix";
import type { Cluster } from "../../../../src/cluster/cluster.ts";
import { volumesOf } from "../../../../src/pve/guests/config.ts";
import { replicatedVolumes } from "../../../../src/storage/names.ts";
import { versionsIn } from "../../../../src/storage/thin/layout.ts";
import { readPair } from "../../../../src/storage/thin/pair.ts";
import { syncOnce } from "../../../../src/storage/thin/run.ts";
import { takeVersion } from "../../../../src/storage/thin/take.ts";
import { parsedOn } from "../../../sim/programs/guest-tasks.ts";
import { upidOf } from "../../../sim/programs/guests.ts";
import { type GuestSpec, type Simulator, simulate } from "../../../sim/simulator.ts";
import { openVolume } from "../../../sim/storages.ts";
import { lvOn, lvsOn, removeLv } from "../../../sim/thin-pools.ts";

/* Unless a test says otherwise, guest 100 has two disks on pve1, and a replica on pve2. */

export const THIN = { storage: "thin" } as const;

export const it = (title: string, body: (sim: Simulator) => Promise<void>) =>
  test(title, () => simulate(THIN, body));

export const add = (sim: Simulator, spec: GuestSpec = {}) =>
  sim.addGuest("100", { replicas: ["pve2"], disks: ["local-lvm", "local-lvm"], ...spec });

export const sync =
  (target = "pve2", guest = "100") =>
  (cluster: Cluster) =>
    syncOnce(cluster, { guest, target });

export async function owner(sim: Simulator, lines: string, on = "pve1"): Promise<void> {
  for (const line of lines.split("; ")) await sim.exec(sim.node(on), sim.node(on).system, line.split(" "));
}

export function versionsOn(sim: Simulator, name: string, guest = "100") {
  const node = sim.node(name);
  const lvs = lvsOn(node).map((path) => ({
    name: path,
    tags: lvOn(node, path).lv.tags,
    data: lvOn(node, path).data,
  }));
  return versionsIn(lvs, guest);
}

export const namesOn = (sim: Simulator, node: string, pattern = /^tmx/) =>
  lvsOn(sim.node(node)).filter((path) => pattern.test(basename(path)));

export const replicaData = (sim: Simulator, node = "pve2") =>
  versionsOn(sim, node)
    .findLast(({ kind }) => kind === "sync")
    ?.disks.map(({ lv }) => lv.data);

export const liveData = (sim: Simulator, home = "pve1") =>
  volumesOf(parsedOn(sim.node(home), "100")).map(({ volid }) => openVolume(sim.node(home), volid).data);

/** Both nodes have one sync with the guest's present data, and nothing unfinished. */
export function expectCurrent(sim: Simulator, home = "pve1", target = "pve2"): void {
  const data = liveData(sim, home);
  expect(replicaData(sim, target)).toEqual(data);
  for (const node of [home, target]) expect(namesOn(sim, node, /^tmxpart|_sync-/)).toHaveLength(data.length);
}

/** What each transfer has built on since the last call: "tmx" for a base, "unknown" for checksums, or "empty". */
export function transfers(sim: Simulator): string[] {
  return sim.log.splice(0).flatMap((line) => /volumes\.pl send \S+ \S+ \d+ ([a-z]+)/.exec(line)?.[1] ?? []);
}

export const pointsOn = (sim: Simulator, node: string) =>
  versionsOn(sim, node).flatMap(({ kind, name }) => (kind === "point" ? name.slice(-4) : []));

export function takePoint(sim: Simulator, time: string) {
  return sim.run("pve1", async (cluster) => {
    const { guest } = await readPair(cluster, { guest: "100", target: "pve1" });
    const point = `auto-20260105-${time}`;
    const version = await takeVersion(cluster, guest, replicatedVolumes(guest), { point });
    return "reason" in version ? version.outcome : version;
  });
}

/** Gives the matching volumes a tag. One with a value replaces the tag with that key. */
export function tag(sim: Simulator, node: string, pattern: RegExp, text: string): void {
  for (const path of namesOn(sim, node, pattern)) {
    const { lv } = lvOn(sim.node(node), path);
    lv.tags = [...lv.tags.filter((one) => one.split("=")[0] !== text.split("=")[0]), text];
  }
}

/** Keeps the matching volumes open. */
export function open(sim: Simulator, node: string, pattern: RegExp): void {
  for (const path of namesOn(sim, node, pattern))
    lvOn(sim.node(node), path).lv.users.add(sim.node(node).system);
}

export function drop(sim: Simulator, node: string, pattern: RegExp): void {
  for (const path of namesOn(sim, node, pattern)) removeLv(sim.node(node), path);
}

/** Puts a task of guest 100 into a node's list, where it has just ended or is still running. */
export function listTask(sim: Simulator, name: string, type: string, isRunning = false): void {
  const upid = upidOf(sim.node(name), type, "100", sim.seconds);
  const end = isRunning ? "0" : `1 ${sim.seconds.toString(16).toUpperCase()} OK`;
  sim.node(name).write("/var/log/pve/tasks/active", `${upid} ${end}\n`);
}
