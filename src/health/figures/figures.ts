/** Puts the owner's figures together (schema.ts). It is pure, and reads nothing that the health checks have not read. */

import { failoversOf, type InspectedCluster } from "../../cluster/inspection/inspected.ts";
import { inspectedSites } from "../../cluster/inspection/sites.ts";
import type { Sites } from "../../cluster/sites/sites.ts";
import { counted, listed } from "../../format.ts";
import { isTestVmid } from "../../state/records/scheduled-tests.ts";
import { pointsOfDeleted } from "../../versions/known-points.ts";
import { assessProtection, type GuestProtection } from "../guest-protection.ts";
import { type GuestFacts, ifSitesAreLost } from "../site-loss.ts";
import { type KnownGuests, locateGuests, withPresentOwners } from "../situation/guests.ts";
import { guestFiguresOf, type Prospect, pointFigures } from "./guests.ts";
import { outagePlansOf } from "./outages.ts";
import { backupStoragesOf, poolFiguresOf } from "./pools.ts";
import type { FigureLevel, Figures, GuestFigures } from "./schema.ts";
import { GUEST_STATES, type GuestState, isProtected, missingData } from "./states.ts";

/** `given` is undefined if the guests could not be read. Assessing them costs the most, so call this only on demand. */
export function figuresOf(facts: InspectedCluster, given: KnownGuests | undefined, nowMs: number): Figures {
  const guests = given ? allGuests(facts, given, nowMs) : null;
  return {
    summary: summaryOf(guests),
    guests,
    deletedGuests: given ? deletedGuests(facts, given) : [],
    backupStorages: given ? backupStoragesOf(facts, given) : [],
    ...poolFiguresOf(facts, given, nowMs),
    outages: outagePlansOf(facts, guests ?? []),
  };
}

function allGuests(facts: InspectedCluster, given: KnownGuests, nowMs: number): GuestFigures[] {
  const known = withPresentOwners(facts, given);
  const prospects = prospectsOf(facts, given, known);
  const figures = guestFiguresOf(facts, known, nowMs);
  const checked = new Set(given.guests.map(({ id }) => id));
  // The monitor reads the list of guests more often than their configurations.
  const added = [...(facts.members.find(({ here }) => here)?.owners ?? [])]
    .filter(([id]) => !checked.has(id) && !isTestVmid(id))
    .map(([guest, node]) => ({ guest, node, name: null, running: null }));
  return [...locateGuests(facts, known), ...added]
    .map((one) => figures(one, prospects.get(one.guest)))
    .sort((a, b) => Number(a.guest) - Number(b.guest));
}

function deletedGuests({ members }: InspectedCluster, known: KnownGuests): Figures["deletedGuests"] {
  const owners = members.find(({ here }) => here)?.owners ?? known.cluster.homes;
  return [...pointsOfDeleted(known, failoversOf(members), owners)]
    .map(([guest, points]) => ({ guest, points: points.map(pointFigures) }))
    .sort((a, b) => Number(a.guest) - Number(b.guest));
}

/** The monitor has the same facts about the guests for 20 rounds. */
const assessed = new WeakMap<KnownGuests, { readonly key: string; readonly all: Map<string, Prospect> }>();

function prospectsOf(facts: InspectedCluster, given: KnownGuests, known: KnownGuests): Map<string, Prospect> {
  const sites = inspectedSites(facts);
  const key = JSON.stringify([sites.all, known.guests.map(({ home }) => home)]);
  const last = assessed.get(given);
  if (last?.key === key) return last.all;
  const all = prospectsOn(sites, known);
  assessed.set(given, { key, all });
  return all;
}

/** What the verdict about each guest rests on, by VMID. */
export function prospectsOn(sites: Sites, known: GuestFacts): Map<string, Prospect> {
  const { cluster, guests, nodes, backups } = known;
  const byId = (all: readonly GuestProtection[]) => new Map(all.map((one) => [one.guest.id, one.assessment]));
  const withoutSite = byId(ifSitesAreLost(sites, known));
  let withoutNode: typeof withoutSite | undefined;
  const ofNode = (id: string) => {
    withoutNode ??= byId(assessProtection(cluster, guests, nodes, backups && { backups }));
    return withoutNode.get(id);
  };
  // A backup on the NAS beside a lone node is no protection worth a state of its own.
  const hasNeighbour = (home: string) =>
    sites.all.some(({ nodes }) => nodes.includes(home) && nodes.length > 1);
  return new Map(
    guests.flatMap((guest) => {
      const assessment = withoutSite.get(guest.id) ?? ofNode(guest.id);
      const near = () => (hasNeighbour(guest.home) ? ofNode(guest.id) : undefined);
      return assessment ? [[guest.id, { guest, assessment, ofNode: near }] as const] : [];
    }),
  );
}

const LEVELS: readonly FigureLevel[] = ["danger", "unknown", "advice", "good"];

/** Each follows a count, in the singular and in the plural. */
const NOTES: Readonly<Partial<Record<GuestState, readonly [string, string]>>> = {
  unprotected: ["is not protected", "are not protected"],
  blocked: ["cannot start elsewhere", "cannot start elsewhere"],
  down: ["is down, and can start elsewhere", "are down, and can start elsewhere"],
  "test-failed": ["has failed its last test", "have failed their last test"],
  behind: ["is not kept up to date", "are not kept up to date"],
  "target-offline": ["waits for a node that is offline", "wait for a node that is offline"],
  "same-site": ["is protected only within its site", "are protected only within their site"],
  unknown: ["could not be checked", "could not be checked"],
  "first-sync": ["is on its way to being protected", "are on their way to being protected"],
  excluded: ["is excluded by its tag", "are excluded by their tags"],
  partial: ["would start incomplete", "would start without a disk, a directory or a script"],
  "by-name": ["fails over only if you name it", "fail over only if you name them"],
};

function summaryOf(guests: readonly GuestFigures[] | null): Figures["summary"] {
  if (!guests) {
    const headline = "Whether the guests are protected is unknown";
    const notes = ["Their configurations could not be read."];
    return { level: "unknown", headline, notes, total: null, protected: null, oldestData: null };
  }
  const safe = guests.filter(isProtected);
  const times = safe.flatMap(({ dataTime }) => dataTime ?? []);
  return {
    level: LEVELS.find((level) => guests.some((one) => one.level === level)) ?? "good",
    headline: headlineOf(safe.length, guests.length),
    notes: GUEST_STATES.flatMap((state) =>
      notesOn(
        state,
        guests.filter((one) => one.state === state),
      ),
    ),
    total: guests.length,
    protected: safe.length,
    oldestData: times.length > 0 ? Math.min(...times) : null,
  };
}

/** More guests than this are only counted. */
const MOST_NAMED = 2;

function notesOn(state: GuestState, guests: readonly GuestFigures[]): string[] {
  const note = NOTES[state]?.[guests.length === 1 ? 0 : 1];
  if (!note || guests.length === 0) return [];
  if (guests.length > MOST_NAMED) return [`${counted(guests.length, "guest")} ${note}.`];
  const titleOf = ({ guest, name }: GuestFigures) => (name === null ? guest : `${guest} (${name})`);
  if (state !== "partial")
    return [`${guests.length === 1 ? "Guest" : "Guests"} ${listed(guests.map(titleOf))} ${note}.`];
  return guests.map((one) => `Guest ${titleOf(one)} would start without ${listed(missingData(one))}.`);
}

function headlineOf(safe: number, total: number): string {
  if (total === 0) return "There are no guests";
  if (safe === total && total > 1) return `${total === 2 ? "Both" : `All ${total}`} guests are protected`;
  return `${safe} of ${counted(total, "guest")} ${safe === 1 || total === 1 ? "is" : "are"} protected`;
}
