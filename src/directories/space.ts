/** Finds room for mirrors in their target's pools. The limits are those of src/space/. */

import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import { size } from "../format.ts";
import { clock } from "../host/clock.ts";
import { routinely } from "../host/unattended.ts";
import { contains } from "../placement/directories.ts";
import { readQueue } from "../replication/queue.ts";
import { type Purpose, roomFor } from "../space/decide.ts";
import type { Mirror } from "../state/records/mirrors.ts";
import { driver } from "../storage/disks.ts";
import { deleteVolume } from "../storage/mirrors/volumes.ts";
import type { PoolSpace } from "../storage-tools/pool.ts";
import { readStore, type Store } from "./store.ts";
import { spareVersions } from "./versions.ts";

const inPool = (pool: string) => `${pool}/mirror`;

/** The space of each pool of a node that has answered. */
export async function readSpaces({ node, pools }: Store): Promise<Map<string, PoolSpace>> {
  const names = pools.map(({ name }) => name);
  const spaces = await driver.space(node, names.map(inPool));
  return new Map([...spaces].filter(([name]) => names.includes(name)));
}

/** The pool with the most room for new mirrors, and how much that is once this node's initial syncs have arrived. */
export async function choosePool(cluster: Cluster, store: Store) {
  const queued = (await readQueue(cluster.here)).filter(
    ({ target, cancelled }) => target === store.node.name && !cancelled,
  );
  const reservedBytes = queued.reduce((sum, { leftBytes }) => sum + leftBytes, 0);
  const rooms = [...(await readSpaces(store))].map(([pool, space]) => {
    return { pool, space, reservedBytes, roomBytes: roomFor(space, "automatic replica") - reservedBytes };
  });
  return rooms.sort((a, b) => b.roomBytes - a.roomBytes)[0];
}

/**
 * The order in which new mirrors ask for room: the smallest first, so that films never take the place of photos. A
 * directory takes the turn of those inside it if it fits beside all smaller ones, because it has their files too.
 */
export function inOrderOfClaims<T extends Mirror>(pending: readonly T[], roomBytes: number): T[] {
  const bytesOf = (some: readonly T[]) => some.reduce((sum, { found }) => sum + (found?.bytes ?? 0), 0);
  const bySize = pending.toSorted((a, b) => bytesOf([a]) - bytesOf([b]) || b.path.length - a.path.length);
  let fitting: T[] = [];
  for (const mirror of bySize) {
    const next = [...fitting.filter((one) => !contains(mirror, one)), mirror];
    if (bytesOf(next) <= roomBytes) fitting = next;
  }
  return [...fitting, ...bySize.filter((one) => !fitting.includes(one))];
}

/** A directory with more than this share of its pool must leave room for the updates of the others. */
const LARGE_SHARE = 0.1;

/** A new or a large mirror stays below the level of the alert. Another one may grow as far as a replica. */
export function purposeOf(totalBytes: number, space: PoolSpace, isNew: boolean): Purpose {
  return isNew || totalBytes > LARGE_SHARE * space.totalBytes ? "automatic replica" : "backup";
}

/** The mirror's own older versions give way first, and then the guests' restore points. Throws E_COPY_ROOM. */
export async function claimRoom(cluster: Cluster, store: Store, id: string, claim: Claim): Promise<void> {
  const { pool, purpose, bytes } = claim;
  const hasRoom = async () => {
    const space = (await readSpaces(store)).get(pool);
    return space !== undefined && bytes <= roomFor(space, purpose);
  };
  if (await hasRoom()) return;
  const request = { node: store.node.name, purpose, needs: [{ dataset: inPool(pool), bytes }] };
  const space = (await readSpaces(store)).get(pool);
  // Nothing is deleted for a claim that not even an empty pool could meet.
  const isHopeless = !space || bytes > roomFor({ ...space, freeBytes: space.totalBytes }, purpose);
  const now = await readStore(cluster, store.node);
  for (const version of isHopeless ? [] : spareVersions(id, now.volumes, clock.now())) {
    await routinely("a newer version needs the space", () =>
      deleteVolume(store.node, now.get({ id, version })),
    );
    if (await hasRoom()) return;
  }
  const [lack] = await driver.planRoom(cluster, request);
  if (lack?.decision.verdict !== "wait" && (await driver.makeRoom(cluster, request)).length === 0) return;
  throw noRoom(store, lack?.decision.shortage.missingBytes);
}

interface Claim {
  readonly pool: string;
  readonly purpose: Purpose;
  readonly bytes: number;
}

export function noRoom({ node }: Store, missingBytes?: number): UserError {
  return new UserError(
    "E_COPY_ROOM",
    `${node.name} lacks ${missingBytes ? size(missingBytes) : "space"} for it`,
    {
      likely: "a part of its pool has to stay free",
      fix: `on ${node.name}: tailmox doctor --space`,
    },
  );
}
