/** Decides which directories get a mirror, and on which node. */

import type { Cluster } from "../cluster/cluster.ts";
import { type ClusterFacts, readClusterFacts } from "../cluster/guests/cluster-facts.ts";
import { hasNoReplicaTag } from "../cluster/replicas/remembered.ts";
import { isSameSite } from "../cluster/sites/sites.ts";
import { type DirectorySource, sourcesOf } from "../placement/directories.ts";
import { needsMirror } from "../placement/needs-mirror.ts";
import { isSet, nextSettings } from "../pve/guests/config.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { jobsOf } from "../pve/replication/jobs.ts";
import { wantsBackup } from "../replica-plan/backup.ts";
import { type AdjustmentRecord, isRecordOf, readAdjustments } from "../state/records/adjustments.ts";
import { isSameMirror, MIRRORS_STATE, type Mirror } from "../state/records/mirrors.ts";
import { isTestVmid } from "../state/records/scheduled-tests.ts";
import { cloneAt, mirrorId } from "../storage-tools/mirror-names.ts";

export interface Wanted extends Mirror {
  readonly guests: readonly GuestSetup[];
  readonly sources: readonly DirectorySource[];
}

/** The mirrors for the guests of a node, each with what is on record about it. The setting is not looked at. */
export async function findWanted(cluster: Cluster, node: string): Promise<Wanted[]> {
  const [facts, guests, { members }, adjustments] = await Promise.all([
    readClusterFacts(cluster.here),
    cluster.guests.list(node),
    cluster.config(),
    readAdjustments(cluster.here),
  ]);
  const uses = guests.flatMap((guest) => {
    const sources = sourcesOf(facts, node, nextSettings(guest));
    // The order of the jobs changes with each failover, and a new target would need all files again.
    const hasMirror = (name: string) =>
      facts.mirrors.some(
        (one) =>
          one.target === name && one.last && sources.some(({ path }) => one.id === mirrorId(node, path)),
      );
    const rankOf = (name: string) =>
      sources.some(({ path }) => isOnWayHome(adjustments, guest, path, name)) ? 2 : Number(!hasMirror(name));
    const target = sources.length > 0 ? targetOf(facts, [...members.keys()], guest, rankOf) : undefined;
    if (target === undefined) return [];
    return sources
      .filter((source) => needsMirror(facts, guest, source, target))
      .filter(({ path }) => !isOnWayHome(adjustments, guest, path, target))
      .map((source) => ({ guest, source, key: { id: mirrorId(node, source.path), target } }));
  });
  return [...Map.groupBy(uses, ({ key }) => `${key.id} ${key.target}`).values()].flatMap(
    (own): Wanted | [] => {
      const [first] = own;
      if (!first) return [];
      return {
        ...{ ...first.key, node, path: first.source.path },
        ...facts.mirrors.find((one) => isSameMirror(one, first.key)),
        guests: [...new Set(own.map(({ guest }) => guest))],
        sources: own.map(({ source }) => source),
      };
    },
  );
}

/** A guest can use a mirror only on the node where it starts. Among its replicas, the lowest rank wins. */
function targetOf(
  facts: ClusterFacts,
  nodes: readonly string[],
  guest: GuestSetup,
  rankOf: (node: string) => number,
): string | undefined {
  if (isSet(guest, "template") || isTestVmid(guest.id) || guest.settings.get("lock") === "create")
    return undefined;
  const offsite = nodes.filter(
    (one) => one !== guest.home && isSameSite(facts.settings, guest.home, one) !== true,
  );
  const replicas = jobsOf(facts, guest.id)
    .filter(({ isBeingRemoved, target }) => !isBeingRemoved && target !== guest.home)
    .map(({ target }) => target)
    .sort((a, b) => rankOf(a) - rankOf(b));
  const copy = facts.backupCopies.find((one) => one.guest === guest.id && one.from === guest.home);
  const chosen = replicas.find((one) => offsite.includes(one)) ?? copy?.to ?? replicas[0];
  if (chosen !== undefined) return chosen;
  // Its files are worth keeping even if the guest itself has no protection yet.
  return offsite.length === 1 && wantsBackup(guest) && !hasNoReplicaTag(guest) ? offsite[0] : undefined;
}

/** The node from which a guest has failed over has the original of its clone, and no room for a second one. */
function isOnWayHome(records: readonly AdjustmentRecord[], guest: GuestSetup, path: string, target: string) {
  return cloneAt(path) !== undefined && records.some((one) => one.node === target && isRecordOf(one, guest));
}

/** Changes the record of a mirror, and creates it if necessary. */
export function updateMirror(cluster: Cluster, mirror: Mirror, change: (stored: Mirror) => Partial<Mirror>) {
  const { id, node, path, target } = mirror;
  return editMirrors(cluster, (all) => {
    const stored = all.find((one) => isSameMirror(one, mirror)) ?? { id, node, path, target };
    const others = all.filter((one) => one !== stored);
    return [...others, { ...stored, ...change(stored) }].sort((a, b) => a.id.localeCompare(b.id));
  });
}

export function editMirrors(cluster: Cluster, edit: (all: readonly Mirror[]) => Mirror[]): Promise<void> {
  const change = { what: "record the mirrors of directories", undo: "nothing", isDetail: true };
  return cluster.state(MIRRORS_STATE).update(change, (stored) => {
    const mirrors = edit(stored?.mirrors ?? []);
    return mirrors.length > 0 ? { mirrors } : undefined;
  });
}
