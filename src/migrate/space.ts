import { dirname } from "node:path/posix";
import type { Cluster } from "../cluster/cluster.ts";
import {
  capacityAfter,
  findShortage,
  freeUpAdvice,
  type SpaceNeed,
  snapshotNeeds,
} from "../cluster/storages/space.ts";
import { obstacleOf } from "../errors.ts";
import { size } from "../format.ts";
import type { GuestSetup } from "../pve/guests/guest.ts";
import type { PveNode } from "../pve/nodes.ts";
import { isLarge } from "../space/churn.ts";
import type { Capacity } from "../space/limits.ts";
import { bytesOf, type Replica } from "../storage/replicas.ts";
import { measureNextSyncs, type NextSync } from "../storage/thin/next-sync.ts";
import { SNAPSHOT_BYTES } from "../storage-tools/pool.ts";
import { poolOf } from "../storage-tools/volume-names.ts";
import { assertIntake, type Intake, type Wording } from "../versions/intake.ts";
import { type FullCopy, lacksFullSize } from "./full-copy.ts";
import { refusal } from "./refusals.ts";

export interface SpaceClaim {
  readonly guest: string;
  /** What replication has yet to send. */
  readonly unsent: readonly SpaceNeed[];
  /** What Proxmox copies into pools. */
  readonly copied: readonly SpaceNeed[];
  /** What the old replica and a conversion free afterwards, as negative needs: at least, and once the guest's points have given way. */
  readonly freed: Readonly<Record<"least" | "most", readonly SpaceNeed[]>>;
  /** `unsent` lacks a disk whose changes only its sync can find. */
  readonly isIncomplete: boolean;
  /** The smallest pool into which Proxmox's job sends `unsent`. That job has no limit of its own. */
  readonly jobPool: Capacity | undefined;
  readonly wording: Wording;
}

/** Returns a check for these guests, which migrate to one node. The check throws E_MOVE if a guest does not fit. */
export function spaceCheck(cluster: Cluster, target: PveNode, guests: readonly GuestSetup[]) {
  const measured = new Map<string, Promise<Map<string, NextSync>>>();
  const measure = (source: PveNode) => {
    const ids = guests.flatMap(({ id, home }) => (home === source.name ? id : []));
    const found = measured.get(source.name) ?? measureNextSyncs(source, target, ids);
    measured.set(source.name, found);
    return found;
  };
  const accepted: SpaceClaim[] = [];
  const copies: FullCopy[] = [];
  return async (guest: GuestSetup, facts: Replica | undefined, copy: FullCopy | undefined) => {
    if (facts) assertSourceRoom(guest, facts);
    const isReplicated = facts?.jobKind === "thin" && facts.job !== undefined;
    const claim = claimOf(guest, target, facts, copy, isReplicated ? await measure(facts.source) : new Map());
    const lacking = copy && lacksFullSize(target, copy, copies, ({ dataset }) => dataset === undefined);
    if (lacking) throw refusal(guest, lacking, `free up space there. Or ${copy.byHand}`);
    const intake = intakeOf(target, [...accepted, claim], "most");
    const obstacle = await obstacleOf(() => assertIntake(cluster, intake, claim.wording));
    if (obstacle?.code === "E_COPY_ROOM") throw refusal(guest, obstacle.message, obstacle.fix);
    if (obstacle) throw obstacle;
    accepted.push(claim);
    if (copy) copies.push(copy);
    return claim;
  };
}

function assertSourceRoom(guest: GuestSetup, { guest: { volumes }, source, onSource, jobKind }: Replica) {
  // transport.ts has asked a thin pool, whose points may give way.
  const shortage = jobKind === "zfs" && findShortage(onSource, snapshotNeeds(onSource, volumes), "departure");
  if (!shortage) return;
  const { parent, missing } = shortage;
  throw refusal(
    guest,
    `${parent} on ${source.name} lacks ${size(missing)} for the snapshot that a migration takes`,
    freeUpAdvice(source.name, poolOf(parent), missing),
  );
}

function claimOf(
  { id }: GuestSetup,
  target: PveNode,
  facts: Replica | undefined,
  copy: FullCopy | undefined,
  syncs: ReadonlyMap<string, NextSync>,
): SpaceClaim {
  const disks = (facts?.unsent ?? []).map((need, index) => ({
    ...need,
    sync: syncs.get(facts?.guest.volumes[index]?.dataset ?? ""),
  }));
  const freed = (bound: "least" | "most") => [
    ...disks.flatMap(({ dataset, sync }) =>
      sync?.bytes === undefined ? [] : { dataset, bytes: -Math.min(sync.bytes, sync.freed[bound]) },
    ),
    ...(copy?.needs ?? []).flatMap(({ dataset, bytes, isPassing }) =>
      dataset && isPassing ? { dataset, bytes: -bytes } : [],
    ),
  ];
  const ways = [
    ...(facts?.job
      ? [
          `delete the old replica, so that the next run sends the whole guest. It has no replica until then: tailmox replicate ${id} ${target.name} --remove`,
        ]
      : []),
    ...(copy?.reason.fix ? [`let it migrate with a restart, on top of a replica: ${copy.reason.fix}`] : []),
    ...(copy ? [copy.byHand] : []),
  ];
  const pools = (facts?.jobKind === "zfs" && !copy ? facts.unsent : []).map(({ dataset }) =>
    capacityAfter(dirname(dataset), facts?.onTarget ?? new Map(), []),
  );
  return {
    guest: id,
    jobPool: pools.sort((a, b) => a.totalBytes - b.totalBytes)[0],
    unsent: disks.map(({ dataset, bytes, sync }) => ({ dataset, bytes: sync?.bytes ?? bytes })),
    copied: (copy?.needs ?? []).flatMap(({ dataset, bytes }) => (dataset ? { dataset, bytes } : [])),
    freed: { least: freed("least"), most: freed("most") },
    isIncomplete: disks.some(({ sync }) => sync && sync.bytes === undefined),
    wording: { what: copy ? "the full size of its disks" : "the data that has yet to be sent", ways },
  };
}

/** What the pools of the last guest hold at its peak, before its old replica is deleted. */
export function intakeOf(target: PveNode, claims: readonly SpaceClaim[], bound: "least" | "most"): Intake {
  const own = claims.slice(-1).flatMap(({ unsent, copied }) => [...unsent, ...copied]);
  const before = claims
    .slice(0, -1)
    .flatMap(({ unsent, copied, freed }) => [...unsent, ...copied, ...freed[bound]])
    .filter(({ dataset }) => own.some((one) => poolOf(one.dataset) === poolOf(dataset)));
  const { jobPool } = claims.at(-1) ?? {};
  // The next scheduled run would send that little anyway, so a margin would only keep the guest from its node.
  const isLittle = jobPool
    ? !isLarge({ bytes: bytesOf([...before, ...own]) }, jobPool)
    : bytesOf(own) <= SNAPSHOT_BYTES;
  const purpose = isLittle ? "rescue" : "command";
  return {
    node: target.name,
    purpose,
    needs: [...before, ...own],
    incoming: claims.map(({ guest }) => guest),
  };
}
