import { size } from "../../format.ts";
import { jobsOf } from "../../guests/failover/records.ts";
import { lastSyncMs } from "../../guests/replication/compare.ts";
import type { Reader } from "../../host/host.ts";
import { isFor, lister } from "../../membership/remove/stranded-guests.ts";
import { setting } from "../files/section-file.ts";
import type { ClusterConfig } from "../nodes.ts";
import { targetOf } from "../state/failovers.ts";
import { type Datasets, readDatasets } from "../zfs/zfs.ts";
import { byBootOrder, type GuestSetup, isSet } from "./guests.ts";

/** What a member has for the guests that it was asked about. */
export interface Capacity {
  readonly name: string;
  readonly freeBytes: number;
  readonly interfaces: readonly string[];
  readonly datasets: Datasets;
  /** Disks on shared storages, and images of CDs. */
  readonly volumes: ReadonlySet<string>;
}

export async function readCapacity(host: Reader, guests: readonly GuestSetup[]): Promise<Capacity> {
  const disks = guests.flatMap((guest) => guest.disks);
  const list = lister(new Map([[host.name, host]]));
  const wanted = [
    ...disks.filter(({ isShared }) => isShared).map(({ volid }) => volid),
    ...guests.flatMap((guest) => [...cdsOf(guest).values()]),
  ];
  const [memory = "", arc = "", interfaces, datasets, listed] = await Promise.all([
    host.text("/proc/meminfo"),
    host.text("/proc/spl/kstat/zfs/arcstats"),
    host.list("/sys/class/net"),
    readDatasets(
      host,
      disks.flatMap(({ dataset }) => dataset ?? []),
    ),
    Promise.all(wanted.map((volid) => list(host.name, volid.split(":")[0] ?? ""))),
  ]);
  const volumes = new Set(listed.flatMap((some) => (typeof some === "string" ? [] : [...some])));
  return { name: host.name, freeBytes: freeMemory(memory, arc), interfaces, datasets, volumes };
}

/** Linux counts ZFS's cache as used, though it shrinks to `c_min` when guests need the memory. */
export function freeMemory(meminfo: string, arcstats: string): number {
  const arc = (name: string) => Number(new RegExp(`^${name} +\\d +(\\d+)`, "m").exec(arcstats)?.[1] ?? 0);
  return (
    Number(/^MemAvailable: +(\d+)/m.exec(meminfo)?.[1] ?? 0) * 1024 + Math.max(0, arc("size") - arc("c_min"))
  );
}

/** Images by slot. */
function cdsOf({ settings }: GuestSetup): Map<string, string> {
  const found = [...settings].map(
    ([slot, value]) => [slot, /^(?:file=)?([\w.-]+:iso\/[^,]+).*media=cdrom/.exec(value)?.[1] ?? ""] as const,
  );
  return new Map(found.filter(([, volid]) => volid !== ""));
}

/** Slots whose image the member lacks: with that in its drive a VM does not start. */
export function missingCds(guest: GuestSetup, { volumes }: Capacity): string[] {
  return [...cdsOf(guest)].filter(([, volid]) => !volumes.has(volid)).map(([slot]) => slot);
}

/** Why a guest cannot run on a member, whatever its disks. */
export function obstacle(guest: GuestSetup, room: Capacity): string | undefined {
  for (const [key, value] of guest.settings) {
    const bridge = /^net\d+$/.test(key) ? /(?:^|,)bridge=([^,]+)/.exec(value)?.[1] : undefined;
    if (bridge !== undefined && !room.interfaces.includes(bridge))
      return `${room.name} has no bridge ${bridge}`;
    // At the same address another host may have its network card, or its disks.
    if (/^(?:hostpci|usb|dev)\d+$/.test(key) && !/mapping=|spice/.test(value))
      return `${key} is a local device of ${guest.home}`;
  }
  if (guest.memoryBytes <= room.freeBytes) return undefined;
  return (
    `it needs ${size(guest.memoryBytes)} of memory, ` +
    `but ${room.name} has only ${size(Math.max(0, room.freeBytes))} free (override with --accept-risk memory)`
  );
}

export interface Placed {
  readonly guest: GuestSetup;
  readonly room: Capacity;
  /** Of the disk that is furthest behind; undefined where it needs no copy. */
  readonly copiedMs: number | undefined;
  /** What whoever agrees has to know. */
  readonly remarks: readonly string[];
}

export interface Left {
  readonly guest: GuestSetup;
  readonly why: string;
}

/** Each guest goes to its newest copy that has room. Those that start at boot choose first, in their order. */
export function placeGuests(
  cluster: Pick<ClusterConfig, "jobs">,
  guests: readonly GuestSetup[],
  given: readonly Capacity[],
  overcommit: boolean,
): { readonly placed: Placed[]; readonly left: Left[] } {
  const rooms = given.map((room) => ({ ...room }));
  const placed: Placed[] = [];
  const left: Left[] = [];
  const first = (guest: GuestSetup) => Number(isSet(guest, "onboot"));
  for (const guest of guests.toSorted((a, b) => first(b) - first(a) || byBootOrder(a, b))) {
    const targets = jobsOf(cluster, guest.id)
      .filter((job) => setting(job, "remove_job") === undefined)
      .map((job) => targetOf(job, guest.home));
    const offers = rooms
      .map((room) => ({ room, ...copyIn(room, guest, targets.includes(room.name)) }))
      .sort(
        (a, b) =>
          a.missing.length - b.missing.length ||
          (b.oldestMs ?? 0) - (a.oldestMs ?? 0) ||
          b.room.freeBytes - a.room.freeBytes,
      );
    const whyNot = ({ room, missing }: (typeof offers)[number]) =>
      missing.length > 0
        ? `no reachable node has a replica of ${missing.join(", ")}`
        : obstacle(guest, overcommit ? { ...room, freeBytes: guest.memoryBytes } : room);
    const [best] = offers;
    const chosen = offers.find((offer) => whyNot(offer) === undefined);
    if (!best || !chosen) {
      left.push({ guest, why: (best && whyNot(best)) ?? "no other node is reachable" });
      continue;
    }
    const { room, oldestMs, isMixed } = chosen;
    const silent = targets.filter((target) => !rooms.some(({ name }) => name === target));
    const remarks = [
      ...(best.oldestMs === oldestMs ? [] : [`${best.room.name} has a newer replica, but ${whyNot(best)}`]),
      ...silent.map((name) => `${name} may have a newer replica, but is unreachable`),
      ...(isMixed
        ? ["its last replication run was interrupted, so its disks are from different points in time"]
        : []),
      ...missingCds(guest, room).map(
        (slot) => `the CD in ${slot} will be ejected, because ${room.name} does not have the ISO image`,
      ),
    ];
    room.freeBytes -= guest.memoryBytes;
    placed.push({ guest, room, copiedMs: oldestMs, remarks });
  }
  return { placed: placed.sort((a, b) => byBootOrder(a.guest, b.guest)), left };
}

/** Without a job a volume of that name may be a leftover of another time. */
function copyIn(room: Capacity, { disks }: GuestSetup, hasJob: boolean) {
  const times: number[] = [];
  const missing: string[] = [];
  for (const { volid, storage, isShared, dataset = "" } of disks) {
    const ms = hasJob ? lastSyncMs(room.datasets.get(dataset)) : 0;
    if (!storage || !isFor(room.name, storage) || (isShared ? !room.volumes.has(volid) : ms === 0))
      missing.push(volid);
    else if (!isShared) times.push(ms);
  }
  return {
    missing,
    oldestMs: times.length > 0 ? Math.min(...times) : undefined,
    isMixed: new Set(times).size > 1,
  };
}
