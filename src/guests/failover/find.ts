import { UserError } from "../../errors.ts";
import { formatGuests, longTime } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { Host } from "../../host/host.ts";
import { type GuestSetup, isSet, readSetup } from "../../pve/guests/guests.ts";
import { type Left, type Placed, placeGuests, readCapacity } from "../../pve/guests/placement.ts";
import { HA_MEMORY, parseHaMemory } from "../../pve/ha/stuck.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { ownerOf } from "../../pve/nodes.ts";
import { REPLICATION_STATE } from "../../pve/replication/state.ts";
import { type Failover, isOpen, untriedJobs } from "../../pve/state/failovers.ts";
import { readDatasets } from "../../pve/zfs/zfs.ts";
import { lastSyncMs } from "../replication/compare.ts";
import { haObstacle, isFrozen } from "./frozen.ts";
import { readRecords } from "./records.ts";

/** Which guests of which member. */
export interface Choice {
  readonly node: string;
  /** None: those that start at boot. */
  readonly guests: readonly string[];
  readonly all: boolean;
  readonly acceptRisks: readonly string[];
}

export interface Found {
  readonly placed: readonly Placed[];
  /** They were chosen, and cannot start anywhere. */
  readonly left: readonly Left[];
  readonly unchosen: readonly GuestSetup[];
  /** HA has moved them, or is going to: only their data is ours to look after. */
  readonly byHa: readonly Pick<Placed, "guest" | "copiedMs">[];
  /** Of earlier runs. */
  readonly earlier: readonly Failover[];
}

/** The guests of a member but its templates, which never run. */
export async function guestsOn(cluster: ClusterConfig, node: string): Promise<GuestSetup[]> {
  const ids = [...cluster.homes].filter(([, home]) => home === node).map(([id]) => id);
  const guests = await Promise.all(ids.map((id) => readSetup(cluster, id)));
  return guests.filter((guest) => !isSet(guest, "template"));
}

export function isChosen({ guests, all }: Choice, guest: GuestSetup): boolean {
  if (guests.length > 0) return guests.includes(guest.id);
  return (
    all || (guest.ha === undefined ? isSet(guest, "onboot") : !["stopped", "disabled"].includes(guest.ha))
  );
}

/** Whoever names guests knows that the others stay. */
export function leftOut(choice: Choice, guests: readonly GuestSetup[]): GuestSetup[] {
  return choice.guests.length > 0 ? [] : guests.filter((guest) => !isChosen(choice, guest));
}

/** Throws E_COPY_GUEST for a guest that was named, and is none of these. */
export function assertAmong(
  cluster: ClusterConfig,
  { node, guests }: Choice,
  known: readonly string[],
): void {
  const stray = guests.find((id) => !known.includes(id));
  if (stray === undefined) return;
  const home = ownerOf(cluster, stray);
  throw new UserError(
    "E_COPY_GUEST",
    `guest ${stray} is ${home === node ? "a template" : `on ${home}, not on ${node}`}`,
    {
      likely: "a typo",
      fix: "tailmox replicate lists all guests",
    },
  );
}

/** Changes nothing. A member that `isBack` keeps the guests that it still has. */
export async function findGuests(
  cluster: ClusterConfig,
  living: readonly Host[],
  choice: Choice,
  isBack: boolean,
): Promise<Found> {
  const { node } = choice;
  const [own, gone, { takeovers }, memory = ""] = await Promise.all([
    guestsOn(cluster, node),
    Promise.all(living.map((host) => takenAlready(cluster, host, node))).then((found) => found.flat()),
    readRecords(cluster.here),
    cluster.here.text(HA_MEMORY),
  ]);
  const earlier = takeovers.filter((one) => one.lost === node && (isOpen(one) || one.mustStart));
  assertAmong(cluster, choice, [
    ...own.map(({ id }) => id),
    ...gone.map(({ guest }) => guest.id),
    ...earlier.map(({ guest }) => guest),
  ]);
  // An interrupted run may have left a frozen guest in HA's state "ignored".
  const stranded = (isBack ? [] : own).map((guest) => ({
    ...guest,
    ha: guest.ha ?? earlier.find((one) => one.guest === guest.id)?.haState,
  }));
  const ha = parseHaMemory(memory);
  const isOurs = (guest: GuestSetup) =>
    guest.ha === undefined ||
    isFrozen(guest, ha) ||
    haObstacle(guest, ha) !== undefined ||
    earlier.some((one) => one.guest === guest.id && one.haState !== undefined);
  const ofHa = stranded.filter((guest) => !isOurs(guest));
  const wanted = stranded.filter((guest) => isOurs(guest) && isChosen(choice, guest));
  const rooms = await Promise.all(living.map((host) => readCapacity(host, [...wanted, ...ofHa])));
  const overcommit = choice.acceptRisks.includes("memory");
  const blocked = wanted.flatMap((guest) => {
    const why = haObstacle(guest, ha);
    return why === undefined ? [] : [{ guest, why }];
  });
  const { placed, left } = placeGuests(
    cluster,
    wanted.filter((guest) => !blocked.some((one) => one.guest === guest)),
    rooms,
    overcommit,
  );
  const coming = ofHa.map((guest) => ({
    guest,
    copiedMs: placeGuests(cluster, [guest], rooms, true).placed[0]?.copiedMs,
  }));
  return {
    placed,
    left: [...left, ...blocked],
    unchosen: leftOut(
      choice,
      stranded.filter((guest) => !ofHa.includes(guest)),
    ),
    byHa: [...gone, ...coming],
    earlier,
  };
}

/** Guests that run from a copy on `host`, and whose job has not rolled `node` back yet. */
async function takenAlready(cluster: ClusterConfig, host: Host, node: string): Promise<Found["byHa"]> {
  const untried = untriedJobs(
    host.name,
    cluster.homes,
    cluster.jobs,
    (await host.text(REPLICATION_STATE)) ?? "",
  );
  const guests = await Promise.all(
    untried.filter(({ target }) => target === node).map(({ guest }) => readSetup(cluster, guest)),
  );
  const namesOf = ({ disks }: GuestSetup) => disks.flatMap(({ dataset }) => dataset ?? []);
  const datasets = await readDatasets(host, guests.flatMap(namesOf));
  return guests
    .map((guest) => ({
      guest,
      copiedMs: Math.max(0, ...namesOf(guest).map((name) => lastSyncMs(datasets.get(name)))),
    }))
    .filter((one) => one.copiedMs > 0);
}

/** A line for each guest. */
export function foundLines({ placed, left, unchosen, byHa }: Omit<Found, "earlier">, node: string): string[] {
  const age = (ms: number) => `a replica that is ${longTime(clock.now() - ms)} old`;
  return [
    ...placed.flatMap(({ guest, room, copiedMs: ms, remarks }) => [
      `${guest.title}: starts on ${room.name}${ms === undefined ? " and needs no replica" : ` from ${age(ms)}`}`,
      ...(guest.ha === undefined
        ? []
        : [`${guest.title}: HA has frozen this guest and will not recover it, so tailmox starts it`]),
      ...remarks.map((remark) => `!! ${guest.title}: ${remark}`),
    ]),
    ...byHa.map(({ guest: { title, home, ha }, copiedMs: ms }) =>
      home === node
        ? `${title}: HA recovers it automatically within 4 min${ms === undefined ? "" : `; there is ${age(ms)}`}`
        : `${title}: already moved to ${home}${ha ? " by HA" : ""}`,
    ),
    ...left.map(({ guest, why }) => `!! ${guest.title} cannot start: ${why}`),
    ...(unchosen.length === 0
      ? []
      : [
          `Skipped because "Start at boot" is off: ${formatGuests(unchosen.map(({ id }) => id))}. ` +
            "Add --all, or name the guests that you need.",
        ]),
  ];
}
