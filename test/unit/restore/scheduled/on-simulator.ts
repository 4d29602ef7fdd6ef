import { expect } from "bun:test";
import { timeStamp } from "../../../../src/format.ts";
import { snapshotsIn } from "../../../../src/pve/guests/snapshots.ts";
import { restorePointsPart } from "../../../../src/restore/index.ts";
import { applySettings } from "../../../../src/settings/apply.ts";
import type { Problem } from "../../../../src/state/problem.ts";
import { POINTS_UNIT } from "../../../../src/state/records/restore-points.ts";
import { RESTORE_POINTS } from "../../../../src/state/settings/keys.ts";
import { type Setting, writeSettings } from "../../../../src/state/settings/settings.ts";
import { pointName } from "../../../../src/storage-tools/zfs/names.ts";
import { isActive } from "../../../sim/programs/systemd.ts";
import { POOL, volumeOn } from "../../../sim/programs/zfs.ts";
import { type GuestSpec, type Simulator, simulate } from "../../../sim/simulator.ts";

export const HOUR_MS = 3_600_000;
export const DAY_MS = 24 * HOUR_MS;
export const DISK = `${POOL}/vm-100-disk-0`;

export function set(sim: Simulator, setting: Setting, value: string): Promise<void> {
  return sim.run("pve1", ({ here }) => writeSettings(here, [[setting, value]]));
}

export async function applyPart(sim: Simulator, name = "pve1") {
  const { parts } = await sim.run(name, (cluster) => applySettings(cluster, {}, [restorePointsPart]), {
    isService: true,
  });
  return parts[0];
}

/** Plays one run of the timer to the end of its unit. Returns what the next run would report. */
export async function timer(sim: Simulator, name = "pve1"): Promise<readonly Problem[]> {
  expect((await applyPart(sim, name))?.error).toBeUndefined();
  do await sim.wait(21_000);
  while (isActive(sim.node(name), POINTS_UNIT));
  const { parts } = await sim.run(
    name,
    (cluster) => applySettings(cluster, { compare: true }, [restorePointsPart]),
    { isService: true },
  );
  return parts[0]?.problems ?? [];
}

/** Moves every node's clock. */
export function skip(sim: Simulator, ms: number): void {
  for (const node of sim.nodes) node.clockErrorMs += ms;
}

/** Plays the timer once on each of the next days. */
export async function days(sim: Simulator, count: number): Promise<void> {
  for (let day = 0; day < count; day++) {
    skip(sim, DAY_MS);
    await timer(sim);
  }
}

export function configOf(sim: Simulator, id = "100"): string {
  const { db } = sim.nodes.find(({ isOn }) => isOn) ?? sim.node("pve1");
  return db.files.get(db.guests.get(id)?.path ?? "") ?? "";
}

export function editConfig(sim: Simulator, edit: (text: string) => string, id = "100"): void {
  const node = sim.node("pve1");
  node.write(node.db.guests.get(id)?.path ?? "", edit(configOf(sim, id)));
}

/** The snapshots that Proxmox lists, followed by the scheduled points on the guest's node. */
export function pointsOf(sim: Simulator, id = "100"): string[] {
  const home = sim.node(sim.nodes.find(({ isOn }) => isOn)?.db.guests.get(id)?.node ?? "");
  const points = [...home.volumes]
    .filter(([name]) => new RegExp(`/(?:vm|subvol|base)-${id}-`).test(name))
    .flatMap(([, { snapshots }]) => snapshots.flatMap((one) => pointName(one) ?? []));
  return [...snapshotsIn(configOf(sim, id)).map(({ name }) => name), ...new Set(points.sort())];
}

/** Takes a point as 4a6c74f8 does, and returns its name. */
export async function takeListedPoint(sim: Simulator): Promise<string> {
  const name = `auto-${timeStamp(sim.node("pve1").atOwnTime(() => 1000 * sim.seconds))}`;
  const description = "Restore point of tailmox. Change this text to keep it.";
  await byHand(sim, "pve1", "qm", "snapshot", "100", name, "--description", description);
  return name;
}

/** The names of a disk's ZFS snapshots, without those of replication jobs. */
export function onDisk(sim: Simulator, node = "pve1", dataset = DISK): string[] {
  return volumeOn(sim.node(node), dataset).snapshots.flatMap(({ name }) =>
    /^__replicate_\d/.test(name) ? [] : (pointName({ name }) ?? name),
  );
}

/** Runs a program as the owner would. */
export function byHand(sim: Simulator, name: string, ...argv: string[]): Promise<string> {
  const node = sim.node(name);
  return node.atOwnTime(() => sim.exec(node, node.system, argv));
}

/** VM 100 has two disks, an agent and a replica on pve2. It has no point yet. */
export function withSchedule(
  retention: string,
  body: (sim: Simulator) => Promise<void>,
  spec: GuestSpec = {},
) {
  return simulate({}, async (sim) => {
    await sim.addGuest("100", { ...GUEST, ...spec });
    await set(sim, RESTORE_POINTS, retention);
    await body(sim);
  });
}

export const GUEST: GuestSpec = {
  replicas: ["pve2"],
  disks: ["local-zfs", "local-zfs"],
  config: "agent: 1\n",
};
