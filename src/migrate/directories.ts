/**
 * Guests that have failed over together share the clone of a mirror (src/directories/). Its last changes can go home only
 * when none of them writes, so all are shut down before the first one migrates, and they follow each other at once.
 */

import type { Cluster } from "../cluster/cluster.ts";
import { readClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { leftOutOn } from "../cluster/guests/left-out.ts";
import { readUsers } from "../directories/clones.ts";
import { findReturns, type Return, Returning, withVirtiofs } from "../directories/return.ts";
import { readStore } from "../directories/store.ts";
import { UserError } from "../errors.ts";
import { formatGuests, size } from "../format.ts";
import { sourcesOf } from "../placement/directories.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import type { PveNode } from "../pve/nodes.ts";
import { onlineNodes } from "../quorum/splits/online.ts";
import type { AdjustmentRecord } from "../state/records/adjustments.ts";
import { mirrorName } from "../storage-tools/mirror-names.ts";
import { SET_ASIDE } from "../storage-tools/rsync/directories.ts";
import { refusal } from "./refusals.ts";

export interface DirectoryReturn {
  readonly returning: Returning;
  /** The node that has the clone, and the guests that use it there. */
  readonly holder: string;
  readonly users: readonly GuestSetup[];
  /** What the plan says about it. */
  readonly remarks: readonly string[];
}

/** Finds the directories that return with each guest. A clone that several guests use is looked at once. */
export function directoryFinder(cluster: Cluster, target: PveNode, records: readonly AdjustmentRecord[]) {
  const known = new Map<string, Promise<DirectoryReturn>>();
  return async (guest: GuestSetup): Promise<DirectoryReturn[]> => {
    const changes = withVirtiofs(guest, leftOutOn(records, guest, target.name)?.changes ?? []);
    const returns = changes.length > 0 ? await findReturns(cluster, guest, target.name, changes) : [];
    const found = returns.map((one) =>
      known.getOrInsertComputed(mirrorName(one.clone), () => planReturn(cluster, guest, one, target)),
    );
    return Promise.all(found).catch((error: unknown) => {
      throw error instanceof UserError && error.code === "E_DIRECTORY"
        ? refusal(
            guest,
            error.likely,
            `mount its disk on ${target.name}, or create the empty directory to get all files`,
          )
        : error;
    });
  };
}

async function planReturn(
  cluster: Cluster,
  guest: GuestSetup,
  what: Return,
  target: PveNode,
): Promise<DirectoryReturn> {
  const holder = await findHolder(cluster, guest, what, target);
  const [facts, residents, users] = await Promise.all([
    readClusterFacts(cluster.here),
    cluster.guests.list(target.name),
    readUsers(cluster, holder.name),
  ]);
  const overlaps = (path: string) =>
    `${path}/`.startsWith(`${what.path}/`) || what.path.startsWith(`${path}/`);
  const others = residents.filter(({ settings }) =>
    sourcesOf(facts, target.name, settings).some(({ path }) => overlaps(path)),
  );
  const returning = new Returning(cluster, what, holder, target, others.length > 0);
  const { bytes, isNew, directories } = await returning.compare();
  const extent = isNew ? "all files that it lacks" : "the files that have changed";
  const remarks = [
    `${what.path} on ${target.name} gets ${extent} (${size(bytes)}). If that replaces or deletes a file ` +
      `that only ${target.name} has, the file is kept in ${what.path}/${SET_ASIDE}.`,
  ];
  const sharers = users.get(mirrorName(what.clone)) ?? [];
  if (sharers.length > 1)
    remarks.push(
      `${what.path} is shared by ${formatGuests(sharers.map(({ id }) => id))}, which are all shut down before the first one moves.`,
    );
  if (others.length > 0 && directories.length > 0)
    remarks.push(
      `!! ${what.path} is also used by ${formatGuests(others.map(({ id }) => id))} on ${target.name}. In a subdirectory ` +
        `that has changed on both nodes, the files from ${holder.name} take the place of those.`,
    );
  return { returning, holder: holder.name, users: sharers, remarks };
}

/** A guest that has been moved without tailmox is no longer where its clone is. */
async function findHolder(cluster: Cluster, guest: GuestSetup, { clone, path }: Return, target: PveNode) {
  const nodes = guest.home === target.name ? await onlineNodes(cluster) : [await cluster.node(guest.home)];
  for (const node of nodes) if ((await readStore(cluster, node)).find(clone)) return node;
  const fix = `bring that node online. To do without those files, give the guest its original directory by hand`;
  throw refusal(guest, `no node that answers has its changes in ${path}`, fix);
}

/** Returns the guests that share a clone with a running guest that is not going to move, each with its refusal. */
export async function findSplitGroups<Migration extends Sharing>(
  cluster: Cluster,
  migrations: readonly Migration[],
): Promise<Map<Migration, UserError>> {
  const refused = new Map<Migration, UserError>();
  const isMoving = (id: string) => migrations.some((one) => one.guest.id === id && !refused.has(one));
  for (let count = -1; count < refused.size;) {
    count = refused.size;
    for (const migration of migrations.filter((one) => !refused.has(one)))
      for (const { returning, holder, users } of migration.directories ?? []) {
        const staying: string[] = [];
        for (const user of users.filter(({ id }) => !isMoving(id)))
          if (await cluster.guests.isRunning(await cluster.node(holder), user)) staying.push(user.id);
        if (staying.length === 0) continue;
        const why = `it shares ${returning.what.path} with ${formatGuests(staying)}, which would stay running on ${holder}`;
        refused.set(
          migration,
          refusal(
            migration.guest,
            why,
            `fail back these guests together, or shut down ${formatGuests(staying)}`,
          ),
        );
      }
  }
  return refused;
}

/** What matters here of a migration. */
interface Sharing {
  readonly guest: GuestSetup;
  readonly directories?: readonly DirectoryReturn[];
}

export function shares(one: Sharing, other: Sharing): boolean {
  return (one.directories ?? []).some((directory) => other.directories?.includes(directory));
}

/** The same order, except that the guests that share a directory follow the first of them. */
export function withGroupsTogether<T extends Sharing>(all: readonly T[]): T[] {
  const ordered = new Set<T>();
  const add = (one: T) => {
    ordered.add(one);
    for (const other of all) if (!ordered.has(other) && shares(one, other)) add(other);
  };
  for (const one of all) if (!ordered.has(one)) add(one);
  return [...ordered];
}
