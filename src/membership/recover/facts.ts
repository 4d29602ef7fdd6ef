import { dirname } from "node:path/posix";
import { isRecent } from "../../ages.ts";
import type { Inspection } from "../../cluster/inspection/inspect.ts";
import { type Partition, type PartitionNode, readPartitions } from "../../cluster/inspection/partitions.ts";
import { guestOf } from "../../config-merge/paths.ts";
import { clock } from "../../host/clock.ts";
import { BACKUPS } from "../../host/host.ts";
import { readNodeList } from "../../pve/corosync/files.ts";
import { readDatabase } from "../../pve/database.ts";
import { sameName } from "../../pve/types.ts";
import type { SideFiles } from "./compare-sides.ts";

/** A partition of the cluster, with the contents of its /etc/pve. */
export interface Side extends Partition {
  readonly files: SideFiles;
  /** The choice of an earlier run that stopped corosync on this side, and was then interrupted. */
  readonly interrupted: InterruptedRun | undefined;
}

interface InterruptedRun {
  /** A node of the side that it was going to keep. */
  readonly keep: string;
  readonly backupDir: string;
}

/** Exists on a discarded node for as long as tailmox keeps its corosync stopped. Its text is "KEEP BACKUP-DIR". */
export const YIELDS_TO = "/var/lib/tailmox/yields-to";

/** Returns the sides of a cluster, with this node's first. Throws E_COMMAND_FAILED if a database cannot be read. */
export async function readSides(inspection: Inspection): Promise<Side[]> {
  const sides = (await readPartitions(inspection)).map(async (partition) => {
    const [files, runs] = await Promise.all([
      readSideFiles(partition),
      Promise.all(partition.members.map(readInterruptedRun)),
    ]);
    return { ...partition, files, interrupted: runs.find(Boolean) };
  });
  return Promise.all(sides);
}

export async function readSideFiles({ members: [first], ids }: Partition): Promise<SideFiles> {
  return { ...(await readDatabase(first.shell)), ids };
}

async function readInterruptedRun({ shell, facts }: PartitionNode): Promise<InterruptedRun | undefined> {
  const text = (await shell.text(YIELDS_TO)) ?? "";
  const [, keep, backupDir, day] =
    /^([\w-]+) (\S+\/recover-(\d{4}-\d\d-\d\d)T[\w-]+)$/.exec(text.trim()) ?? [];
  if (keep === undefined || backupDir === undefined || day === undefined) return undefined;
  // An old file belongs to an earlier split brain. Reusing its directory would leave this one without a backup.
  const isOfThisSplit = isRecent(Date.parse(day), clock.now(), 2 * 86_400_000);
  const isStopped = facts.units.get("corosync") !== "active";
  return isOfThisSplit && isStopped && dirname(backupDir) === BACKUPS ? { keep, backupDir } : undefined;
}

/** The name of the node through which tailmox acts on a side. */
export function firstName({ members: [first] }: Partition): string {
  return first.facts.name;
}

/** Returns the guests that run on both sides, each with its two nodes. */
export function runningTwice(one: Side, other: Side): { id: string; on: readonly [string, string] }[] {
  const guestsOf = (side: Side) =>
    side.members.flatMap(({ facts, running }) => running.map((id) => ({ id, name: facts.name })));
  return guestsOf(one).flatMap(({ id, name }) =>
    guestsOf(other)
      .filter((guest) => guest.id === id)
      .map((guest) => ({ id, on: [name, guest.name] as const })),
  );
}

/** Counts the guests that belong to a side's own nodes. */
export function countOwnGuests({ files, names }: Side): number {
  return [...files.entries.keys()].filter((path) => names.includes(guestOf(path)?.node ?? "")).length;
}

/** Whether a side has removed a node from its node list. */
export async function hasRemoved({ members: [first] }: Side, name: string): Promise<boolean> {
  const nodes = await readNodeList(first.shell);
  return nodes.length > 0 && !nodes.some((node) => sameName(node.name, name));
}
