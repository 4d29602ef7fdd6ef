/** The figures as `tailmox status` prints them. What is fine takes one line, so the table has only the other guests. */

import { ageOf, formatAgo } from "../../ages.ts";
import { alignColumns, counted, formatGuests, listed, size, wrap } from "../../format.ts";
import { formatTransfer } from "../transfers.ts";
import { fillPercent, PART_NAMES, shownParts } from "./parts.ts";
import type { Figures, GuestFigures, PoolFigures } from "./schema.ts";
import { isProtected, leaveOutCommand, worstFirst } from "./states.ts";

const MOST_ROWS = 20;
const MOST_LISTED = 8;
const LONGEST_TITLE = 22;

const paragraph = (text: string) => wrap(text, "", "  ");

/** Are my guests protected? */
export function protectionLines({ summary, guests }: Figures, nowMs: number): string[] {
  if (!guests) return summaryLines({ summary });
  const safe = guests.filter(isProtected);
  const ages = (["replica", "backup"] as const).flatMap((kind) => {
    const times = safe.flatMap(({ source, dataTime }) => (source === kind && dataTime) || []);
    return times.length > 0 ? `${kind}: ${formatAgo(1000 * Math.min(...times), nowMs)}` : [];
  });
  const others = worstFirst(guests.filter((one) => !isProtected(one)));
  const shown = others.slice(0, MOST_ROWS);
  const rest = others.length - shown.length;
  return [
    ...paragraph(`${summary.headline}.${ages.length > 0 ? ` Oldest ${ages.join("; ")}.` : ""}`),
    ...guestTable(shown, nowMs),
    ...(rest > 0 ? [`For ${counted(rest, "more guest")}: tailmox replicate`] : []),
    ...remarkLines([...shown, ...safe]),
    ...transferLines(safe),
    ...leftOutLines(guests),
    ...choiceLines(guests),
  ];
}

/** The same without the guests, for a report that has listed them already. */
export function summaryLines({ summary }: Pick<Figures, "summary">): string[] {
  return paragraph([`${summary.headline}.`, ...summary.notes].join(" "));
}

/** The verdict for a report whose subject is something else. */
export function verdictLines(figures: Pick<Figures, "summary" | "guests">): string[] {
  return [...summaryLines(figures), ...choiceLines(figures.guests ?? [])];
}

function choiceLines(guests: readonly GuestFigures[]): string[] {
  const command = leaveOutCommand(guests);
  return command ? paragraph(`If you can do without that data in an outage: ${command}`) : [];
}

function guestTable(guests: readonly GuestFigures[], nowMs: number): string[] {
  if (guests.length === 0) return [];
  const [head = "", ...rows] = alignColumns([
    ["guest", "node", "state", "data from", "last test"],
    ...guests.map(({ guest, name, node, level, label, dataTime, lastTest }) => [
      `${guest} ${name ?? ""}`.slice(0, LONGEST_TITLE),
      node,
      level === "danger" ? label.toUpperCase() : label,
      dataTime === null ? "-" : formatAgo(1000 * dataTime, nowMs),
      lastTest?.outcome ?? "never",
    ]),
  ]);
  return [head, ...guests.flatMap(({ transfer }, index) => [rows[index] ?? "", ...progressLines(transfer)])];
}

const BAR = 20;

function progressLines(transfer: GuestFigures["transfer"]): string[] {
  if (!transfer) return [];
  const { totalBytes, leftBytes, text } = transfer;
  if (!totalBytes) return wrap(formatTransfer(transfer), "    ", "      ");
  const done = Math.max(0, Math.floor(BAR * (1 - leftBytes / totalBytes)));
  return wrap(text, `    [${"#".repeat(done).padEnd(BAR, ".")}] `, "      ");
}

/** A protected guest has no row, and its long sync would otherwise show only as a growing age. */
function transferLines(guests: readonly GuestFigures[]): string[] {
  const all = guests.flatMap(({ guest, transfer }) =>
    transfer ? `${guest}: ${formatTransfer(transfer)}` : [],
  );
  const rest = all.length - MOST_LISTED;
  return [
    ...all.slice(0, MOST_LISTED),
    ...(rest > 0 ? [`For ${counted(rest, "more transfer")}: tailmox replicate`] : []),
  ].flatMap((line) => wrap(line, "  ", "    "));
}

/** Guests with the same reason and the same fix share a paragraph. */
function remarkLines(guests: readonly GuestFigures[]): string[] {
  const remarks = Map.groupBy(guests, (one) => {
    const reach = one.reach?.isReachable === false ? one.reach : undefined;
    const fixes = [...(isProtected(one) ? [] : one.fixes), ...(reach?.fixes ?? [])];
    return [one.detail, reach?.text, ...fixes.map((fix) => `Fix: ${fix}`)].filter(Boolean).join(". ");
  });
  return [...remarks].flatMap(([text, own]) =>
    text === "" ? [] : wrap(`${some(own.map(({ guest }) => guest))}: ${text}`, "  ", "    "),
  );
}

function leftOutLines(guests: readonly GuestFigures[]): string[] {
  const parts = guests.flatMap(({ guest, state, leftOut }) =>
    // The table has said what a guest in the state "partial" lacks.
    (leftOut ?? []).flatMap(({ name, isData }) =>
      isData && state === "partial" ? [] : `${name} of ${guest}`,
    ),
  );
  return parts.length === 0 ? [] : paragraph(`A failover leaves out ${some(parts)}.`);
}

function some(items: readonly string[]): string {
  const more = items.length - MOST_LISTED;
  return `${items.slice(0, MOST_LISTED).join(", ")}${more > 0 ? ` and ${more} more` : ""}`;
}

const DAY_MS = 86_400_000;

/** How far can I go back? */
export function historyLines({ guests }: Figures, nowMs: number): string[] {
  if (!guests?.length) return [];
  const unknownOn = [...new Set(guests.flatMap(({ pointsUnknownOn }) => pointsUnknownOn))];
  const groups = Map.groupBy(guests, ({ points: [oldest], pointsUnknownOn }) => {
    if (!oldest) return pointsUnknownOn.length > 0 ? "unknown" : "none";
    const ageMs = ageOf(1000 * oldest.time, nowMs);
    if (ageMs === undefined) return "dated in the future";
    const days = Math.floor(ageMs / DAY_MS);
    return days > 0 ? `${counted(days, "day")} back` : "less than a day";
  });
  const parts = [...groups]
    .sort(([, a], [, b]) => b.length - a.length)
    .map(([reach, own], index) => {
      if (groups.size === 1) return reach;
      const ids = own.map(({ guest }) => guest);
      return `${reach} for ${ids.length > (index === 0 ? 1 : MOST_LISTED) ? counted(ids.length, "guest") : formatGuests(ids)}`;
    });
  const unread = unknownOn.length > 0 ? ` Those on ${listed(unknownOn)} could not be read.` : "";
  return paragraph(`Restore points: ${parts.join("; ")}.${unread}`);
}

/** Is there room? */
export function spaceLines({ pools, poolsUnknownOn }: Pick<Figures, "pools" | "poolsUnknownOn">): string[] {
  return [
    ...pools.flatMap(poolLines),
    ...(poolsUnknownOn.length > 0 ? paragraph(`Space on ${listed(poolsUnknownOn)}: unknown.`) : []),
  ];
}

function poolLines(pool: PoolFigures): string[] {
  const { node, freeBytes, level, trend } = pool;
  const fill = `${pool.pool} is ${fillPercent(pool)} % full, ${size(freeBytes)} free`;
  return [
    ...paragraph(`Space on ${node}: ${fill}; ${trend}.`),
    ...(level === "good" ? [] : wrap(contentsOf(pool), "  ", "  ")),
  ];
}

function contentsOf(pool: PoolFigures): string {
  const shown = shownParts(pool);
  const known = shown.flatMap(({ part, bytes }) =>
    part === "unmeasured" ? [] : `${PART_NAMES[part]} ${size(bytes)}`,
  );
  if (known.length === 0) return "What it holds has not been measured yet.";
  const rest = shown.find(({ part }) => part === "unmeasured");
  return `It holds: ${known.join(", ")}.${rest ? ` Another ${size(rest.bytes)} has not been measured yet.` : ""}`;
}

/** What do I type in an outage, and where? */
export function outageLines({ outages }: Figures): string[] {
  return outages.flatMap(({ title, on, command }) =>
    paragraph(`If ${title} fails, run on ${on.node} (${on.address}): ${command}`),
  );
}
