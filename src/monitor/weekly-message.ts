/** Puts the owner's figures (src/health/figures/) into the words of the weekly report, and of an outage's alert. */

import { formatAgo, formatOld } from "../ages.ts";
import { counted, formatGuests, listed } from "../format.ts";
import type { Figures, GuestFigures, PoolFigures } from "../health/figures/schema.ts";
import { leaveOutCommand, missingData } from "../health/figures/states.ts";
import { lastTestOf } from "../health/figures/tests.ts";
import { plain } from "../host/log.ts";
import { WEEKLY_REPORT } from "../state/settings/keys.ts";
import type { OpenAlert } from "./follow-ups.ts";
import type { Message } from "./notify.ts";

interface Report {
  readonly cluster: string;
  readonly figures: Figures;
  readonly open: readonly OpenAlert[];
  readonly page: string;
}

/** Its level is always "good", because it reports nothing that has not had its alert, and must not wake anybody. */
export function weeklyMessage({ cluster, figures, open, page }: Report, nowMs: number): Message {
  const { summary, guests } = figures;
  const paragraphs = [
    guests
      ? [...startLines(figures, nowMs), ...exceptionLines(guests, nowMs), ...testLines(guests, nowMs)]
      : summary.notes,
    poolLines(figures),
    shortened(open.map(({ what, isDismissed }) => `${isDismissed ? "Dismissed" : "Unresolved"}: ${what}.`)),
    [page, `To end these reports: tailmox config set ${WEEKLY_REPORT.key} off`].filter(Boolean),
  ];
  const { headline } = summary;
  return {
    title: plain(`${cluster}: weekly report: ${headline.charAt(0).toLowerCase()}${headline.slice(1)}`),
    text: plain(paragraphs.flatMap((lines) => (lines.length > 0 ? lines.join("\n") : [])).join("\n\n")),
    level: "good",
  };
}

/** A push notification shows only so much, and a chat message ends at 2000 characters. */
const MOST_LINES = 6;

export function shortened(lines: readonly string[]): readonly string[] {
  if (lines.length <= MOST_LINES) return lines;
  return [...lines.slice(0, MOST_LINES - 1), `${lines.length - MOST_LINES + 1} more are on the dashboard.`];
}

function startLines({ outages, summary: { oldestData } }: Figures, nowMs: number): readonly string[] {
  return shortened([
    ...outages.map(
      ({ title, starting, guests }) =>
        `If ${title} fails, ${starting} of ${counted(guests, "guest")} would start elsewhere.`,
    ),
    ...(oldestData === null
      ? []
      : [`The data of the protected guests is at most ${formatOld(1_000 * oldestData, nowMs)}.`]),
  ]);
}

/** The guests with the same verdict and the same reason share a line. */
function exceptionLines(guests: readonly GuestFigures[], nowMs: number): readonly string[] {
  const verdictOf = (one: GuestFigures) => {
    const { state, label, detail } = one;
    if (state === "target-offline") return detail;
    if (state === "partial") return `would start without ${listed(missingData(one))}`;
    return detail === "" || detail.length > LONGEST_DETAIL ? label : `${label} (${detail})`;
  };
  const groups = Map.groupBy(
    guests.filter(({ state }) => state !== "protected"),
    verdictOf,
  );
  const command = leaveOutCommand(guests);
  return [
    ...shortened([...groups].map(([verdict, some]) => `${titleOf(some)}: ${verdict}.${dataOf(some, nowMs)}`)),
    ...(command ? [`If you can do without that data in an outage: ${command}`] : []),
  ];
}

/** A longer one is an error message, which its alert has had. */
const LONGEST_DETAIL = 60;

/** Names the guests that an outage leaves without protection. `told` are those that its alert lists anyway. */
export function exposedLines(
  { guests }: Figures,
  outage: { readonly nodes: readonly string[]; readonly quorate: boolean; readonly told: readonly string[] },
  nowMs: number,
): string[] {
  const fateOf = ({ guest, node, state, target, source }: GuestFigures) => {
    if (state === "target-offline") return `not protected until ${target} is back`;
    if (outage.told.includes(guest)) return undefined;
    if (outage.nodes.includes(node)) return `on ${node}, which is missing from the cluster`;
    return !outage.quorate && source === "replica" ? "not replicated without quorum" : undefined;
  };
  return [...Map.groupBy(guests ?? [], fateOf)].flatMap(([fate, some]) =>
    fate ? `${titleOf(some)} ${some.length === 1 ? "is" : "are"} ${fate}.${dataOf(some, nowMs)}` : [],
  );
}

const MOST_NAMES = 5;

/** Such as "Guests 100 (web), 101 (mail)". */
function titleOf(guests: readonly GuestFigures[]): string {
  const hasNames = guests.length <= MOST_NAMES;
  return `G${formatGuests(guests.map(({ guest, name }) => (hasNames && name ? `${guest} (${name})` : guest))).slice(1)}`;
}

function dataOf(guests: readonly GuestFigures[], nowMs: number): string {
  const times = guests.flatMap(({ state, dataTime }) => (state === "blocked" ? [] : (dataTime ?? [])));
  if (times.length === 0) return "";
  return ` The recovery point is ${times.length > 1 ? "up to " : ""}${formatOld(1_000 * Math.min(...times), nowMs)}.`;
}

function testLines(guests: readonly GuestFigures[], nowMs: number): string[] {
  if (guests.length === 0) return [];
  const test = lastTestOf(guests);
  if (!test) return ["No guest has had a test failover yet."];
  const { time, passed, failed, skipped } = test;
  const results = [
    `${passed.length} of ${counted(passed.length + failed.length + skipped.length, "guest")} started`,
    ...(failed.length > 0 ? [`${formatGuests(failed)} failed`] : []),
    ...(skipped.length > 0 ? [`${skipped.length} ${skipped.length === 1 ? "was" : "were"} skipped`] : []),
  ];
  return [`The last test failover was ${formatAgo(1_000 * time, nowMs)}: ${listed(results)}.`];
}

function poolLines({ pools, poolsUnknownOn }: Figures): readonly string[] {
  const usedOf = ({ freeBytes, totalBytes }: PoolFigures) => Math.floor(100 * (1 - freeBytes / totalBytes));
  const lineOf = (one: PoolFigures) => {
    // They give way by themselves, which is why a pool that looks full may have caused no alert.
    const points = Math.floor((100 * one.parts.points) / one.totalBytes);
    const note = points > 0 ? ` (${points} % in restore points and sync snapshots)` : "";
    return `${one.pool} on ${one.node}: ${usedOf(one)} % full${note}, ${one.trend}.`;
  };
  return [
    ...shortened(pools.toSorted((a, b) => usedOf(b) - usedOf(a)).map(lineOf)),
    ...(poolsUnknownOn.length > 0 ? [`The space on ${listed(poolsUnknownOn)} is unknown.`] : []),
  ];
}
