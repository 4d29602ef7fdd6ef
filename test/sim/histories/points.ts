import { basename } from "node:path/posix";
import { restore } from "../../../src/guests/restore/restore.ts";
import { formatState } from "../../../src/host/state-file.ts";
import { SETTINGS_STATE } from "../../../src/model/records/settings.ts";
import { readOpenSwitches } from "../../../src/model/records/switches.ts";
import { readVersions } from "../../../src/model/versions/list.ts";
import { isThin } from "../../../src/storage/volume-names.ts";
import type { Simulator, Work } from "../simulator.ts";
import { GROUP } from "../thin-pools.ts";
import type { SimNode } from "../world.ts";
import type { Invocation } from "./commands.ts";
import { pick } from "./history.ts";
import type { Setup } from "./setup.ts";
import { runStep } from "./timer.ts";

/* Restore points in the random histories. That no write is lost is checked by invariants.ts, as for every command. */

/** The usual retention is so short that the third point prunes the first. */
export async function preparePoints(sim: Simulator, retention = "keep-hourly=2"): Promise<void> {
  const settings = { "restore-points": retention };
  sim.node("pve1").write(SETTINGS_STATE.path, formatState(SETTINGS_STATE, { settings }));
  await passAnHour(sim);
}

/** Only the clocks move, because simulating the hour would be slow. */
export async function passAnHour(sim: Simulator): Promise<void> {
  sim.log.push("-- an hour passes");
  for (const node of sim.nodes) node.clockErrorMs += 3_600_000;
  await Promise.all(sim.nodes.filter(({ isOn }) => isOn).map((node) => runStep(sim, node)));
  await sim.wait(10_000);
}

/** The name of the point that `variant` selects among those that the command can use. */
export function choosePoint({ command, guest, variant = 0 }: Invocation): Work<string | undefined> {
  return async (cluster) => {
    const { points } = await readVersions(cluster, [guest]);
    const usable = points.filter(({ saved, snapshot, kind }) => {
      if (command === "failover --from") return snapshot && !saved;
      return command !== "restore --delete" || (saved ? !snapshot : kind !== "replica");
    });
    return pick(usable, variant)?.name;
  };
}

export function restoreWork({ sim }: Setup, invocation: Invocation): Work<unknown> {
  const { command, guest } = invocation;
  return async (cluster, ui) => {
    const begun = (await readOpenSwitches(await cluster.config())).find((one) => one.guest === guest);
    const point =
      (begun?.kind === "undo" ? undefined : begun?.point) ?? (await choosePoint(invocation)(cluster, ui));
    if (point === undefined) return undefined;
    const isDelete = command === "restore --delete";
    const { points } = await readVersions(cluster, [guest]);
    const copy = points.find(({ name }) => name === point)?.disks[0]?.copies[0];
    const data = [...((copy && dataOf(sim.node(copy.node), copy.volume, copy.snapshot)) ?? [])];
    const options = { command, yes: true, dryRun: false, guest, point, acceptRisks: ["missing-data"] };
    const result = await restore(cluster, { ...options, action: isDelete ? "delete" : undefined }, ui);
    const disk = result.outcome === "restored" && sim.node(result.node ?? "").running.get(guest)?.[0];
    if (disk && !begun && data.some((write, index) => disk.data[index] !== write))
      throw new Error(`guest ${guest} does not have the data of ${point}`);
    return result;
  };
}

function dataOf(node: SimNode, name: string, snapshot: { name: string; guid: string } | undefined) {
  if (isThin(name)) {
    const lv = basename(name);
    const names = snapshot ? [`tmx_${lv}_${snapshot.name}`, `snap_${lv}_${snapshot.name}`] : [lv];
    return names.map((one) => node.volumes.get(`${GROUP}/${one}`)).find(Boolean)?.data;
  }
  const volume = node.volumes.get(name);
  return (snapshot ? volume?.snapshots.find(({ guid }) => guid === snapshot.guid) : volume)?.data;
}

/** Returns what is wrong once everything has settled. */
export function lockedBySnapshot(sim: Simulator): string | undefined {
  for (const { db } of sim.nodes.filter(({ canWrite }) => canWrite))
    for (const [id, { path }] of db.guests)
      if (/^lock: snapshot/m.test(db.files.get(path) ?? "")) return `a snapshot has left guest ${id} locked`;
  return undefined;
}

/** So that `hardlyCompleted` notices if nothing is ever pruned. */
export function prunings(sim: Simulator): { what: string; end: string }[] {
  return [
    {
      what: "a pruning",
      end: sim.logged(/zfs destroy \S+-point-|lvremove -f \S+_auto-/).length > 0 ? "completed" : "none",
    },
  ];
}
