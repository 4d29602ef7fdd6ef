/**
 * The restore points of list.ts, for the reports that may neither log in to a node nor list its storages. They come from
 * what the probes have printed anyway, so a point has only its name, time and place.
 */

import type { GuestConfigs } from "../cluster/guests/guest-configs.ts";
import { replicaNodes } from "../placement/checks/unreplicated.ts";
import type { NodeFacts } from "../placement/node-facts.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import { storageOf } from "../pve/guests/storage.ts";
import { type FailoverRecord, isOpen, pointNameOf } from "../state/records/failovers.ts";
import { knownPointsOn } from "../storage/probed.ts";
import { propertiesOn } from "../storage/properties.ts";
import { backupName, placeOf } from "./backups.ts";

export interface KnownPoint {
  readonly kind: "scheduled" | "snapshot" | "saved" | "backup" | "deleted";
  readonly name: string;
  readonly timeMs: number;
  readonly on: string[];
  /** Whether another node than the guest's has it, or can read it. */
  readonly isElsewhere: boolean;
}

interface PointFacts extends Pick<GuestConfigs, "cluster" | "snapshots"> {
  readonly nodes: readonly NodeFacts[];
}

/** The oldest comes first. `replica` is the guest's last sync, which has brought its snapshots along. */
export function knownPoints(
  facts: PointFacts,
  records: readonly FailoverRecord[],
  guest: GuestSetup,
  replica?: { readonly node: string; readonly syncedMs: number },
): { readonly points: KnownPoint[]; readonly unknownOn: string[] } {
  const { cluster, nodes, snapshots } = facts;
  const onNodes = (point: Pick<KnownPoint, "kind" | "name" | "timeMs">, names: readonly string[]) => {
    const on = [...new Set(names)];
    return { ...point, on, isElsewhere: on.some((name) => name !== guest.home) };
  };
  const listed = nodes.map((node) => ({
    node: node.name,
    own: knownPointsOn(cluster.storages, node, guest),
  }));
  const copies = listed.flatMap(({ node, own = [] }) => own.map((point) => ({ ...point, node })));
  const scheduled = [...Map.groupBy(copies, ({ name }) => name)].map(([name, same]) =>
    onNodes(
      { kind: "scheduled", name, timeMs: Math.min(...same.map(({ timeMs }) => timeMs)) },
      same.map(({ node }) => node),
    ),
  );
  const target = propertiesOn(guest.pools).replicatesOwnSnapshots ? replica : undefined;
  const ofOwner = (snapshots?.get(guest.id) ?? []).map(({ name, timeMs }) =>
    onNodes({ kind: "snapshot", name, timeMs }, [
      guest.home,
      ...(target && target.syncedMs > timeMs ? [target.node] : []),
    ]),
  );
  const saved = records
    .filter((one) => one.guest === guest.id && !isOpen(one) && one.cause !== "deleted")
    .filter(({ savedDisks }) => savedDisks.length > 0)
    .map(({ endedMs, takenMs, savedDisks }) =>
      onNodes(
        { kind: "saved", name: pointNameOf({ takenMs }), timeMs: endedMs ?? takenMs },
        savedDisks.map(({ node }) => node),
      ),
    );
  const expected = guest.pools.length > 0 ? [guest.home, ...replicaNodes(cluster, guest)] : [];
  return {
    points: [...scheduled, ...ofOwner, ...saved, ...backupsOf(facts, guest)].sort(
      (a, b) => a.timeMs - b.timeMs,
    ),
    unknownOn: listed.flatMap(({ node, own }) => (!own && expected.includes(node) ? node : [])),
  };
}

/** By the VMIDs that are not among the `existing` ones, with the oldest point first. */
export function pointsOfDeleted(
  facts: PointFacts,
  records: readonly FailoverRecord[],
  existing: ReadonlyMap<string, string>,
): Map<string, KnownPoint[]> {
  const kept = records.filter(({ cause, savedDisks }) => cause === "deleted" && savedDisks.length > 0);
  const archives = facts.cluster.listings.flatMap(({ archives }) => archives);
  const ids = new Set([...kept, ...archives].map(({ guest }) => guest)).difference(existing);
  const pointsOf = (id: string): KnownPoint[] => [
    ...kept
      .filter(({ guest }) => guest === id)
      .map((one) => ({
        kind: "deleted" as const,
        name: pointNameOf(one, "deleted"),
        timeMs: one.copiedMs,
        on: [...new Set(one.savedDisks.map(({ node }) => node))],
        isElsewhere: true,
      })),
    ...backupsOf(facts, { id, home: "" }),
  ];
  return new Map([...ids].map((id) => [id, pointsOf(id).sort((a, b) => a.timeMs - b.timeMs)]));
}

/** A copy at another site has the time of its original. */
function backupsOf(
  { cluster: { listings, storages } }: PointFacts,
  { id, home }: Pick<GuestSetup, "id" | "home">,
): KnownPoint[] {
  const all = listings.flatMap(({ id: node, archives }) =>
    archives.flatMap(({ guest, volid, timeMs: newestMs, earlierMs = [] }) => {
      const storage = guest === id ? storageOf(storages, volid) : undefined;
      return storage
        ? [...earlierMs, newestMs].map((timeMs) => ({ timeMs, node, place: placeOf(storage, node) }))
        : [];
    }),
  );
  return [...Map.groupBy(all, ({ timeMs }) => timeMs)].map(([timeMs, same]) => ({
    kind: "backup",
    name: backupName(timeMs),
    timeMs,
    on: [...new Set(same.map(({ place }) => place))],
    isElsewhere: same.some(({ node }) => node !== home),
  }));
}
