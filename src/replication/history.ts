/** How far back each guest's scheduled restore points reach. The retention is only an upper limit, so this reads the disks. */

import { ageOf } from "../ages.ts";
import { UserError } from "../errors.ts";
import { counted } from "../format.ts";
import { clock } from "../host/clock.ts";
import type { Reader } from "../host/host.ts";
import { withDeadline } from "../host/run.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import type { ClusterConfig } from "../pve/nodes.ts";
import { jobsOf } from "../pve/replication/jobs.ts";
import { driver } from "../storage/disks.ts";
import { ownVolumes, replicatedVolumes } from "../storage/names.ts";

const DAY_MS = 86_400_000;
/** A node with a hanging pool must not delay the list, which the owner reads in an outage. */
const WITHIN_MS = 20_000;

/** This is part of `tailmox replicate --json`. */
export interface History {
  /** The most `days` of any node. It is null if none has a point, or none that could be read. */
  readonly days: number | null;
  /** The guest's node, and the targets of its jobs. */
  readonly nodes: readonly NodeHistory[];
}

interface NodeHistory {
  readonly node: string;
  /** It is null if the node could not be read. */
  readonly points: number | null;
  /** When the oldest point was taken, in seconds since 1970. */
  readonly oldest: number | null;
  /** The age of that point in whole days. */
  readonly days: number | null;
}

/** By VMID. `hosts` has the nodes that answer, each of which is asked once. */
export async function readHistories(
  config: ClusterConfig,
  guests: readonly GuestSetup[],
  hosts: ReadonlyMap<string, Reader>,
): Promise<Map<string, History>> {
  const places = guests.flatMap((guest) => [
    { id: guest.id, node: guest.home, volumes: ownVolumes(config, guest) },
    ...jobsOf(config, guest.id)
      .filter(({ target }) => target !== guest.home)
      .map(({ target }) => ({ id: guest.id, node: target, volumes: replicatedVolumes(guest) })),
  ]);
  const read = async ([name, host]: readonly [string, Reader]) => {
    const volumes = places.flatMap((one) => (one.node === name ? one.volumes : []));
    const late = () => new Late();
    const all = await withDeadline(driver.snapshots(host, volumes), WITHIN_MS, late).catch(unlessUnreadable);
    return [name, all?.filter(({ kind }) => kind === "point")] as const;
  };
  const found = new Map(await Promise.all([...hosts].map(read)));
  return new Map(
    [...Map.groupBy(places, ({ id }) => id)].map(([id, own]) => {
      const nodes = own.map(({ node, volumes }): NodeHistory => {
        const points = found.get(node)?.filter(({ volume }) => volumes.includes(volume));
        const count = points ? new Set(points.map(({ name }) => name)).size : null;
        if (!points?.length) return { node, points: count, oldest: null, days: null };
        const oldestMs = Math.min(...points.map(({ timeMs }) => timeMs));
        const ageMs = ageOf(oldestMs, clock.now());
        const days = ageMs === undefined ? null : Math.floor(ageMs / DAY_MS);
        return { node, points: count, oldest: Math.floor(oldestMs / 1000), days };
      });
      const known = nodes.flatMap(({ days }) => days ?? []);
      return [id, { days: known.length > 0 ? Math.max(...known) : null, nodes }];
    }),
  );
}

class Late extends Error {}

function unlessUnreadable(error: unknown): undefined {
  if (error instanceof UserError ? error.code === "E_INTERRUPTED" : !(error instanceof Late)) throw error;
}

/** The guest's cell in the list. */
export function historyCell({ days, nodes }: History): string {
  if (days !== null) return formatDays(days);
  return nodes.some(({ points }) => points === null) ? "unknown" : "none";
}

/** Only what a replica has outlives the guest's node. A day less is usual, because a point waits for the next sync. */
export function historyNotes({ days, nodes }: History): string[] {
  return nodes.slice(1).flatMap((one) => {
    if (one.points === null || (days ?? 0) - (one.days ?? 0) <= 1) return [];
    return `${one.node} has ${one.days === null ? "none" : `only ${formatDays(one.days)}`} of its history`;
  });
}

function formatDays(days: number): string {
  return days === 0 ? "< 1 day" : counted(days, "day");
}
