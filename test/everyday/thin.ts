/* What differs on LVM-thin, where tailmox has the jobs and a replica consists of its versions. */

import { replicaIn, versionsIn } from "../../src/storage/thin/layout.ts";
import { leftoversOn, pausedOn, taggedOn } from "../sim/histories/thin-invariants.ts";
import { allJobsOf } from "../sim/programs/replication.ts";
import type { Simulator } from "../sim/simulator.ts";
import { lvOn } from "../sim/thin-pools.ts";
import { datasetsIn, idsOf, type Play, storyOf } from "./compare.ts";

/** Whether the guest's initial sync has ended, and whether it has a restore point. */
export function isProtectedOnThin(sim: Simulator, { id }: Play): boolean {
  return (
    allJobsOf(sim.node("pve1").db, id).length > 0 &&
    replicaIn(taggedOn(sim.node("pve2")), id) !== undefined &&
    versionsIn(taggedOn(sim.node("pve1")), id).some(({ kind }) => kind === "point")
  );
}

/** Lists the locks, pauses and orphans, and the disks without a current replica. */
export function leftoversOnThin(sim: Simulator, play: Play): string[] {
  const [source, target] = [sim.node("pve1"), sim.node("pve2")];
  return idsOf(play).flatMap((id) => {
    const text = source.read(source.db.guests.get(id)?.path ?? "") ?? "";
    const disks = datasetsIn(text, play);
    const found = sim.nodes.flatMap((node) => [...leftoversOn(node), ...pausedOn(node)]);
    if (/^lock:/m.test(text)) found.push(`guest ${id} is locked`);
    if (text === "" && allJobsOf(source.db, id).length > 0) found.push(`guest ${id} has left its job`);
    for (const node of sim.nodes)
      for (const { name } of taggedOn(node)) {
        const isOwn = node === source && disks.includes(name.replace(/snap_(.+)_.+/, "$1"));
        const isKept = node === target && storyOf(play).keepsReplica && name.includes("/kept-");
        if (!isOwn && !isKept && !(text && name.includes("/tmx")))
          found.push(`${node.name} has the orphan ${name}`);
      }
    for (const name of disks) {
      const copy = replicaIn(taggedOn(target), id)?.disks.find(({ volume }) => volume === name);
      const [own, replica] = [lvOn(source, name), copy && lvOn(target, copy.lv.name)];
      if (!Bun.deepEquals([own.data, own.size], [replica?.data, replica?.size]))
        found.push(`pve2 lacks the current ${name}`);
    }
    return found.filter((line) => new RegExp(`\\b${id}\\b`).test(line));
  });
}

/**
 * Proxmox gives a new disk no number that one of our versions has in its name (docs/dev/facts/proxmox.md). This names each
 * disk after its slot instead.
 */
export function withoutDiskNumbers(lines: readonly string[]): string[] {
  const slotOf = (disk: string) => lines.find((line) => line.includes(`: local-lvm:${disk}`))?.split(":")[0];
  return lines
    .map((line) => line.replace(/((?:vm|base)-\w+)-disk-\d+/, (disk, owner) => `${owner}-${slotOf(disk)}`))
    .sort();
}
