import { basename } from "node:path/posix";
import { formatState } from "../../../src/host/state-file.ts";
import { restore } from "../../../src/restore/restore.ts";
import { SETTINGS_STATE } from "../../../src/state/records/settings.ts";
import { readOpenSwitches } from "../../../src/state/records/switches.ts";
import { isThin } from "../../../src/storage-tools/volume-names.ts";
import { readAllVersions, readVersions } from "../../../src/versions/list.ts";
import type { Version } from "../../../src/versions/version.ts";
import { findArchive } from "../archives.ts";
import type { Simulator, Work } from "../simulator.ts";
import { GROUP } from "../thin-pools.ts";
import type { SimNode } from "../world.ts";
import type { Invocation } from "./commands.ts";
import { pick } from "./history.ts";
import { leapClocks } from "./nights.ts";
import type { Setup } from "./setup.ts";
import { runStep } from "./timer.ts";

/* Restore points in the random histories. That no write is lost is checked by invariants.ts, as for every command. */

/** The usual retention is so short that the third point prunes the first. */
export async function preparePoints(sim: Simulator, retention = "keep-hourly=2"): Promise<void> {
  const settings = { "restore-points": retention };
  sim.node("pve1").write(SETTINGS_STATE.path, formatState(SETTINGS_STATE, { settings }));
  await passAnHour(sim);
}

export async function passAnHour(sim: Simulator): Promise<void> {
  sim.log.push("-- an hour passes");
  leapClocks(sim, 1);
  await Promise.all(sim.nodes.filter(({ isOn }) => isOn).map((node) => runStep(sim, node)));
  await sim.wait(10_000);
}

export const FROM_ARCHIVE = "restore of a nightly backup";

interface Point {
  readonly name: string;
  readonly isBackup: boolean;
  /** Throws unless the guest runs on this node with the point's data, and with nothing else from before the command. */
  assertLive(node: string | undefined): void;
}

/** The point that `variant` selects among those that the command can use. */
export function choosePoint(
  { sim, backups }: Setup,
  { command, guest, variant = 0 }: Invocation,
): Work<Point | undefined> {
  return async (cluster) => {
    const { points } = await (backups && command === "restore" ? readAllVersions : readVersions)(cluster, [
      guest,
    ]);
    const usable = points.filter(({ saved, snapshot, kind }) => {
      if (command === "failover --from") return snapshot && !saved;
      return command !== "restore --delete" || (saved ? !snapshot : kind !== "replica");
    });
    const point = pick(usable, variant);
    if (!point) return undefined;
    const data = contentOf(sim, point) ?? [];
    const earlier = new Set(
      sim.nodes.flatMap(({ volumes }) => [...volumes.values()].flatMap((one) => one.data)),
    );
    const assertLive = (node: string | undefined) => {
      const live = node === undefined ? undefined : sim.node(node).running.get(guest)?.[0]?.data;
      if (!live || data.length === 0) return;
      const next = live[data.length];
      if (data.some((write, index) => live[index] !== write) || (next !== undefined && earlier.has(next)))
        throw new Error(
          `guest ${guest} does not have the data of ${point.name}: it has ${live.slice(-3)}, and not ${data.slice(-3)}`,
        );
    };
    return { name: point.name, isBackup: point.kind === "backup", assertLive };
  };
}

export function restoreWork(setup: Setup, invocation: Invocation): Work<unknown> {
  const { command, guest } = invocation;
  return async (cluster, ui) => {
    const begun = (await readOpenSwitches(await cluster.config())).find((one) => one.guest === guest);
    const resumed = begun?.kind === "undo" ? undefined : begun?.point;
    const chosen = resumed === undefined ? await choosePoint(setup, invocation)(cluster, ui) : undefined;
    const point = resumed ?? chosen?.name;
    if (point === undefined) return undefined;
    const options = { command, yes: true, dryRun: false, guest, point, acceptRisks: ["missing-data"] };
    const action = command === "restore --delete" ? "delete" : undefined;
    const result = await restore(cluster, { ...options, action }, ui);
    if (result.outcome === "restored" && !begun) chosen?.assertLive(result.node);
    if (chosen?.isBackup) setup.backups?.outcomes.push({ what: FROM_ARCHIVE, end: "completed" });
    return result;
  };
}

/** The writes on the first disk of a point. */
function contentOf(sim: Simulator, point: Version): readonly string[] | undefined {
  if (point.kind === "backup") {
    const { nodes, volid } = point.backup;
    return findArchive(sim.node(nodes[0] ?? ""), volid)
      ?.disks.values()
      .next().value;
  }
  const copy = point.disks[0]?.copies[0];
  return copy && dataOf(sim.node(copy.node), copy.volume, copy.snapshot)?.slice();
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
