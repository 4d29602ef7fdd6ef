import { UserError } from "../../errors.ts";
import { formatGuests, longTime } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import type { Cluster } from "../../pve/cluster.ts";
import { isSet } from "../../pve/guests/config.ts";
import { type GuestSetup, readSetup } from "../../pve/guests/guest.ts";
import { type Left, type Placed, placeGuests, readCapacity } from "../../pve/guests/placement.ts";
import { type ClusterConfig, ownerOf } from "../../pve/nodes.ts";
import { REPLICATION_STATE, untriedJobs } from "../../pve/replication/state.ts";
import { type Failover, isOpen } from "../../pve/state/failovers.ts";
import { readDatasets } from "../../pve/zfs/datasets.ts";
import { lastSyncMs } from "../../pve/zfs/names.ts";
import { haObstacle, isFrozen } from "./frozen.ts";
import { readFailovers } from "./records.ts";

/** The guests that the user wants to fail over from `node`. */
export interface Selection {
  readonly node: string;
  /** An empty list selects the guests that start at boot. */
  readonly guests: readonly string[];
  readonly all: boolean;
  readonly acceptRisks: readonly string[];
}

export interface Candidates {
  readonly placed: readonly Placed[];
  /** The selected guests that cannot start on any node. */
  readonly left: readonly Left[];
  readonly unchosen: readonly GuestSetup[];
  /** The guests that HA has moved or is going to move. tailmox only has to protect their unreplicated data. */
  readonly byHa: readonly Pick<Placed, "guest" | "copiedMs">[];
  /** The unfinished records of earlier runs. */
  readonly earlier: readonly Failover[];
}

/** Returns a node's guests, except its templates, which never run. */
export async function guestsOn(config: ClusterConfig, node: string): Promise<GuestSetup[]> {
  const ids = [...config.homes].filter(([, home]) => home === node).map(([id]) => id);
  const guests = await Promise.all(ids.map((id) => readSetup(config, id)));
  return guests.filter((guest) => !isSet(guest, "template"));
}

export function isChosen({ guests, all }: Selection, guest: GuestSetup): boolean {
  if (guests.length > 0) return guests.includes(guest.id);
  return (
    all || (guest.ha === undefined ? isSet(guest, "onboot") : !["stopped", "disabled"].includes(guest.ha))
  );
}

/** Returns the guests to mention as skipped. A user who names guests knows that the others stay. */
export function skippedGuests(selection: Selection, guests: readonly GuestSetup[]): GuestSetup[] {
  return selection.guests.length > 0 ? [] : guests.filter((guest) => !isChosen(selection, guest));
}

/** Throws E_COPY_GUEST if the user has named a guest that is not in `known`. */
export function assertSelectable(
  config: ClusterConfig,
  { node, guests }: Selection,
  known: readonly string[],
): void {
  const unknown = guests.find((id) => !known.includes(id));
  if (unknown === undefined) return;
  const home = ownerOf(config, unknown);
  throw new UserError(
    "E_COPY_GUEST",
    `guest ${unknown} is ${home === node ? "a template" : `on ${home}, not on ${node}`}`,
    {
      likely: "a typo",
      fix: "tailmox replicate lists all guests",
    },
  );
}

/**
 * Decides what happens to each guest of the failed node. If that node `isBack`, it keeps the guests that it still has.
 */
export async function findGuests(
  cluster: Cluster,
  remaining: readonly Reader[],
  selection: Selection,
  isBack: boolean,
): Promise<Candidates> {
  const { node } = selection;
  const config = await cluster.config();
  const [own, moved, failovers, ha] = await Promise.all([
    guestsOn(config, node),
    Promise.all(remaining.map((host) => findMovedGuests(config, host, node))).then((found) => found.flat()),
    readFailovers(cluster.here),
    cluster.ha.memory(),
  ]);
  const earlier = failovers.filter((one) => one.lost === node && (isOpen(one) || one.mustStart));
  assertSelectable(config, selection, [
    ...own.map(({ id }) => id),
    ...moved.map(({ guest }) => guest.id),
    ...earlier.map(({ guest }) => guest),
  ]);
  // An interrupted run may have left a frozen guest in HA's state "ignored".
  const stranded = (isBack ? [] : own).map((guest) => ({
    ...guest,
    ha: guest.ha ?? earlier.find((one) => one.guest === guest.id)?.haState,
  }));
  const isLeftToUs = (guest: GuestSetup) =>
    guest.ha === undefined ||
    isFrozen(guest, ha) ||
    haObstacle(guest, ha) !== undefined ||
    earlier.some((one) => one.guest === guest.id && one.haState !== undefined);
  const ofHa = stranded.filter((guest) => !isLeftToUs(guest));
  const wanted = stranded.filter((guest) => isLeftToUs(guest) && isChosen(selection, guest));
  const capacities = await Promise.all(remaining.map((host) => readCapacity(host, [...wanted, ...ofHa])));
  const overcommit = selection.acceptRisks.includes("memory");
  const blocked = wanted.flatMap((guest) => {
    const why = haObstacle(guest, ha);
    return why === undefined ? [] : [{ guest, why }];
  });
  const { placed, left } = placeGuests(
    config,
    wanted.filter((guest) => !blocked.some((one) => one.guest === guest)),
    capacities,
    overcommit,
  );
  const recoveredByHa = ofHa.map((guest) => ({
    guest,
    copiedMs: placeGuests(config, [guest], capacities, true).placed[0]?.copiedMs,
  }));
  return {
    placed,
    left: [...left, ...blocked],
    unchosen: skippedGuests(
      selection,
      stranded.filter((guest) => !ofHa.includes(guest)),
    ),
    byHa: [...moved, ...recoveredByHa],
    earlier,
  };
}

/** Finds the guests that have moved to `host`, and whose job has not yet overwritten their volumes on `node`. */
async function findMovedGuests(
  config: ClusterConfig,
  host: Reader,
  node: string,
): Promise<Candidates["byHa"]> {
  const untried = untriedJobs(
    host.name,
    config.homes,
    config.jobs,
    (await host.text(REPLICATION_STATE)) ?? "",
  );
  const guests = await Promise.all(
    untried.filter(({ target }) => target === node).map(({ guest }) => readSetup(config, guest)),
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

export function formatCandidates(
  { placed, left, unchosen, byHa }: Omit<Candidates, "earlier">,
  node: string,
): string[] {
  const age = (ms: number) => `a replica that is ${longTime(clock.now() - ms)} old`;
  return [
    ...placed.flatMap(({ guest, node: target, copiedMs: ms, remarks }) => [
      `${guest.title}: starts on ${target}${ms === undefined ? " and needs no replica" : ` from ${age(ms)}`}`,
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
