/** What `tailmox restore` prints when it only lists. */

import { alignColumns, inLocalZone, localTime, size, wrap } from "../format.ts";
import { clock } from "../host/clock.ts";
import { plain } from "../host/log.ts";
import { isSet, parseGuestConfig } from "../pve/guests/config.ts";
import { snapshotsIn } from "../pve/guests/snapshots.ts";
import type { Costs } from "../versions/cost.ts";
import { dayOf } from "../versions/times.ts";
import type { Version, Versions } from "../versions/version.ts";
import { circumstancesOf, whyNoPoints } from "./scheduled/eligible.ts";

const KINDS: Readonly<Record<Version["kind"], string>> = {
  replica: "replica",
  snapshot: "your snapshot",
  scheduled: "scheduled",
  unreplicated: "unreplicated",
  saved: "saved state",
  deleted: "deleted guest",
  backup: "backup",
};

/** Until when a point is kept as the one from before an unusual change. One node that keeps it is enough. */
function keptUntilMs(point: Version): number | undefined {
  const copies = point.kind === "scheduled" ? point.disks.flatMap((disk) => disk.copies) : [];
  const untilMs = Math.max(0, ...copies.map(({ snapshot }) => snapshot?.keptUntilMs ?? 0));
  return untilMs > clock.now() ? untilMs : undefined;
}

/** A point in --json. The times are in seconds since 1970. */
export function pointJson(point: Version, costs: Costs) {
  const { guest, name, kind, timeMs, on, bytes, isOfDeleted, ...rest } = point;
  const taken = Math.floor(timeMs / 1000);
  const keptMs = keptUntilMs(point);
  return {
    guest,
    name,
    kind,
    taken,
    on,
    bytes: bytes ?? null,
    freedBytes: costs.freed.get(point) ?? null,
    keptUntil: keptMs === undefined ? null : Math.floor(keptMs / 1000),
    ofDeletedGuest: isOfDeleted,
    backup: "backup" in rest ? rest.backup.volid : null,
  };
}

function shortTime(ms: number): string {
  return localTime(ms).replace(dayOf("today"), "today").replace(dayOf("yesterday"), "yesterday");
}

/** Such as "taken (UTC+01:00)". */
function withZone(heading: string): string {
  const { offset } = inLocalZone(clock.now());
  return `${heading} (UTC${offset === "+00:00" ? "" : offset})`;
}

function formatUnknown({ unknown }: Versions): string[] {
  return [...unknown].flatMap(([name, why]) =>
    wrap(`!! The points that only ${name} has may be missing: ${plain(why)}`, "", "   "),
  );
}

/** The guests for which no restore point can be scheduled. */
export function listUnsuited({ guests, config }: Versions) {
  return [...guests.values()].flatMap((guest) => {
    const obstacle = isSet(guest, "template")
      ? undefined
      : whyNoPoints({ ...guest, ...circumstancesOf(config, guest, snapshotsIn(guest.text)) });
    return obstacle ? { guest: guest.id, ...obstacle } : [];
  });
}

function formatUnsuited(found: Versions): string[] {
  return listUnsuited(found).flatMap(({ guest, why, instead }) =>
    wrap(`Guest ${guest} gets no scheduled points: ${why}. Instead: ${instead}`, "", "  "),
  );
}

function formatSpace(point: Version, { freed }: Costs): string {
  // A backup has its size. What else was not measured may have grown to any size.
  const bytes = point.kind === "backup" ? point.bytes : freed.get(point);
  return bytes === undefined ? "-" : size(bytes);
}

function formatCosts({ scheduled, unknown }: Costs): string[] {
  const amounts = scheduled.map(({ node, bytes }) => `${size(bytes)} on ${node}`);
  return [
    ...(amounts.length > 0
      ? [
          `The space is what deleting one point frees. Together, the scheduled points take ${amounts.join(" and ")}.`,
        ]
      : []),
    ...[...unknown].map(([node, why]) => `The space on ${node} could not be measured: ${plain(why)}`),
  ].flatMap((line) => wrap(line, "", ""));
}

function formatKept(point: Version): string[] {
  const untilMs = keptUntilMs(point);
  if (untilMs === undefined) return [];
  return wrap(
    `* ${point.name} is from before an unusual change, and is kept until ${localTime(untilMs)}. ` +
      "If you cannot explain that change, check the guest before then.",
    "",
    "  ",
  );
}

export function formatPoints(found: Versions, guest: string, costs: Costs): string[] {
  const { points } = found;
  const notes = [
    ...points.flatMap(formatKept),
    ...formatCosts(costs),
    ...formatUnknown(found),
    ...formatUnsuited(found),
  ];
  if (points.length === 0) return [`Guest ${guest} has no restore points.`, ...notes];
  const row = (point: Version) => [
    point.name,
    shortTime(point.timeMs),
    point.saved?.cause === "differed"
      ? "differing replica"
      : KINDS[point.kind] + (keptUntilMs(point) ? " *" : ""),
    point.on.join(", ") || "-",
    formatSpace(point, costs),
  ];
  const isTaken = found.guests.has(guest);
  const [own, ofDeleted] = [false, true].map((is) => points.filter(({ isOfDeleted }) => isOfDeleted === is));
  const [heading = "", ...rows] = alignColumns([
    ["point", withZone("taken"), "kind", "on", "space"],
    ...[own ?? [], ofDeleted ?? []].flat().map(row),
  ]);
  if (isTaken && ofDeleted?.length)
    rows.splice(own?.length ?? 0, 0, "", `Of a deleted guest that had the VMID ${guest}:`);
  const example = own?.find(({ snapshot }) => snapshot !== undefined) ?? own?.[0];
  const deleted = ofDeleted?.find(({ kind }) => kind === "deleted") ?? ofDeleted?.[0];
  const command = (point: Version) => `  tailmox restore ${guest} ${point.name}`;
  return [
    heading,
    ...rows,
    ...(notes.length > 0 ? ["", ...notes] : []),
    "",
    ...(example
      ? [
          "To go back, keeping the present state:",
          command(example),
          "Add --as NEWID to start it beside the guest, or --mount to see its files.",
        ]
      : []),
    ...(deleted
      ? ["To bring the deleted guest back:", `${command(deleted)}${isTaken ? " --as NEWID" : ""}`]
      : []),
  ];
}

/** `schedule` is the setting restore-points, or undefined while that is off. */
export function formatGuestsWithPoints(found: Versions, schedule: string | undefined): string[] {
  const byGuest = Map.groupBy(found.points, ({ guest, isOfDeleted }) => `${guest} ${isOfDeleted}`);
  const rows = [...byGuest.values()]
    .flatMap(([newest, ...older]) => (newest ? { newest, older } : []))
    .sort((a, b) => Number(a.newest.guest) - Number(b.newest.guest))
    .map(({ newest, older }) => {
      const present = newest.isOfDeleted ? undefined : found.guests.get(newest.guest);
      const name =
        present?.name ??
        [newest, ...older]
          .map((one) => (one.kind === "backup" ? undefined : parseGuestConfig(one.text).name))
          .find(Boolean);
      return [
        `${newest.guest} ${name ?? ""}`,
        present?.home ?? "DELETED",
        String(older.length + 1),
        shortTime(newest.timeMs),
        shortTime((older.at(-1) ?? newest).timeMs),
      ];
    });
  return [
    ...(rows.length > 0
      ? alignColumns([["guest", "node", "points", withZone("newest"), "oldest"], ...rows])
      : ["No guest has a restore point."]),
    "",
    ...formatUnknown(found),
    ...(schedule === undefined
      ? [
          "No points are scheduled. To take one every day:",
          "  tailmox config set restore-points keep-daily=7,keep-weekly=4",
        ]
      : [`Scheduled points: ${schedule}`, ...formatUnsuited(found)]),
    ...(rows.length > 0 ? ["To see the points of one guest: tailmox restore VMID --list"] : []),
  ];
}
