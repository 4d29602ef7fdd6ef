import { expect, test } from "bun:test";
import { snapshotNames, volumesOf } from "../../../../src/pve/guests/config.ts";
import { volumeName } from "../../../../src/pve/guests/storage.ts";
import { RESTORE_POINTS } from "../../../../src/state/settings/keys.ts";
import { type GuestSpec, type Simulator, simulate } from "../../../sim/simulator.ts";
import { lvOn, lvsOn } from "../../../sim/thin-pools.ts";
import { set, timer } from "../scheduled/on-simulator.ts";
import { byHand, configOf, dataOf, pointsOf } from "../with-points.ts";

export const THIN = { storage: "thin" } as const;
export const JOB = "100-thin0";
export const GUEST: GuestSpec = { replicas: ["pve2"], disks: ["local-lvm", "local-lvm"] };

/** It also checks that no message has named ZFS, or the features' name of a volume. */
export function it(title: string, body: (sim: Simulator) => Promise<void>): void {
  const play = async (sim: Simulator) => {
    await body(sim);
    expect(sim.output.filter((line) => /zfs|lvmthin:/i.test(line))).toEqual([]);
  };
  test(title, () => simulate(THIN, play));
}

/** Guest 100 on pve1 has a scheduled point, then the snapshot "one", then a sync to pve2, and has written since. */
export async function addHistory(sim: Simulator, spec: GuestSpec = {}) {
  await sim.addGuest("100", { ...GUEST, ...spec });
  const after = async (work: () => Promise<unknown>) => {
    sim.write("100");
    await work();
    return dataOf(sim);
  };
  await set(sim, RESTORE_POINTS, "keep-daily=2");
  const atPoint = await after(() => timer(sim));
  const one = await after(() => byHand(sim, "snapshot", "100", "one"));
  const replica = await after(() => sim.runJob(JOB));
  sim.write("100");
  return { point: await nameOfKind(sim, "scheduled"), atPoint, one, replica, now: dataOf(sim) };
}

export async function nameOfKind(sim: Simulator, kind: string): Promise<string> {
  return (await pointsOf(sim)).find((one) => one.kind === kind)?.name ?? `no ${kind}`;
}

export function named(sim: Simulator, node: string, pattern: RegExp): string[] {
  return lvsOn(sim.node(node))
    .filter((name) => pattern.test(name))
    .sort();
}

export function replicaData(sim: Simulator, node = "pve2") {
  return named(sim, node, /tmx_vm-100.*_sync-/).map((name) => lvOn(sim.node(node), name).data);
}

/** Expects that guest 100 runs with this data, that its snapshots and their volumes agree, and that its replica follows. */
export async function expectAt(
  sim: Simulator,
  data: readonly (readonly string[])[],
  snapshots = ["one"],
  home = "pve1",
) {
  const [node, config] = [sim.node(home), configOf(sim)];
  expect(node.running.get("100")?.map((disk) => disk.data)).toEqual([...data]);
  expect([config.settings.get("lock"), node.read("/etc/pve/tailmox-restoring.json")]).toEqual([
    undefined,
    undefined,
  ]);
  expect(node.read("/etc/pve/tailmox-replication.cfg")).not.toContain("disable");
  expect(snapshotNames(config).sort()).toEqual(snapshots);
  const listed = [...config.sections].flatMap(([name, settings]) =>
    volumesOf({ settings }).map(({ volid, role }) =>
      role === "memory" ? `pve/${volumeName(volid)}` : `pve/snap_${volumeName(volid)}_${name}`,
    ),
  );
  expect(named(sim, home, /snap_vm-100|\/vm-100-state|restoring|tmxpart/)).toEqual(listed.sort());
  await sim.runJob(JOB);
  expect(replicaData(sim, home === "pve1" ? "pve2" : "pve1")).toEqual(expect.arrayContaining([...data]));
}
