/** Puts the alerts, reminders and resolutions of one round into one message. */

import { formatGuests, longTime } from "../format.ts";
import type { Finding } from "../health/finding.ts";
import { leads, situationParagraphs } from "../health/situation/lines.ts";
import type { Situation } from "../health/situation/schema.ts";
import { plain } from "../host/log.ts";
import { distinct, findingOf, isAboutOutage, keyOf, summaryOf, type Watched } from "./alerts.ts";
import type { Message } from "./notify.ts";

/** One finding of an alert, in its present words. */
export interface Alert extends Watched {
  readonly trend?: "worse" | "better" | undefined;
}

/** Returns one entry for each of the findings that belongs to this alert. */
export function alertsOf(alert: Watched, findings: readonly Finding[], trend?: Alert["trend"]): Alert[] {
  return findings
    .filter((one) => keyOf(one) === alert.key)
    .map((one) => ({ ...alert, ...summaryOf([one]), trend }));
}

/** What the owner calls an alert, such as "replication:pve1" or "guest-cannot-start:104". */
export function nameOf(alert: Watched): string {
  const { id, guest, members } = findingOf(alert);
  return [id, ...(guest ? [guest] : members)].join(":");
}

export interface Changes {
  readonly came: readonly Alert[];
  readonly went: readonly Watched[];
  readonly reminded?: readonly Alert[];
}

/** The situation as the sending node sees it. It replaces the alerts about an outage, and follows the message of its end. */
export interface Answer {
  readonly situation: Situation;
  readonly node: string;
  /** The keys of the alerts that it states in its own words. */
  readonly stated?: readonly string[];
  /** What an outage means for the guests on the other nodes. */
  readonly exposed?: readonly string[];
}

interface Item {
  readonly what: string;
  readonly more: readonly string[];
  /** It stands before `what`. */
  readonly label?: string | undefined;
  /** The number of further items that it sums up. */
  readonly unlisted?: number;
}

/** The title states the first item, and the text continues from there. */
export function alertMessage(changes: Changes, cluster: string, page: string, answer?: Answer): Message {
  const { came, went, reminded = [] } = changes;
  const told = answer && leads(answer.situation) ? [answer] : [];
  const hasOutage = [...came, ...reminded].some(isAboutOutage);
  const outage = hasOutage ? told.filter(({ situation }) => situation.phase !== "returned") : [];
  const isStated = (one: Watched) =>
    outage.some(
      ({ situation, stated = [] }) =>
        one.key === "no-quorum" ||
        (one.key === "vote-silent" && came.some(({ key }) => key === "no-quorum")) ||
        stated.includes(one.key) ||
        (isAboutOutage(one) && findingOf(one).members.every((name) => situation.nodes.includes(name))),
    );
  const [fresh = [], again = []] = [came, reminded].map((some) =>
    distinct(some.filter((one) => !isStated(one))),
  );
  const items: Item[] = [
    ...outage.map((one) => ({
      ...situationItem(one),
      label: came.some(isAboutOutage) ? undefined : "reminder",
    })),
    ...folded(fresh, (one) => alertItem(one, one.trend && TRENDS[one.trend])),
    ...folded(again, (one) => alertItem(one, reminderLabel(one, again))),
    ...folded(distinct(went), resolutionItem),
  ];
  const [first, ...others] = items;
  const afterwards = outage.length === 0 && went.some(isAboutOutage) ? told.map(situationItem) : [];
  // That title names the missing nodes, so a count would read as further nodes.
  const isCounted = others.length > 0 && outage.length === 0 && came[0]?.key !== "no-quorum";
  const title = plain(
    `${cluster}: ${first ? headOf(first) : ""}${isCounted ? ` (and ${others.reduce((sum, { unlisted = 0 }) => sum + 1 + unlisted, 0)} more)` : ""}`,
  );
  const isCut = title.length > LONGEST_TITLE;
  const parts = [...items, ...afterwards].map((one) =>
    [...(one === first && !isCut ? [] : [sentenceOf(one)]), ...one.more].join("\n"),
  );
  const hasAlert = came.length + reminded.length > 0;
  return {
    title: isCut ? `${title.slice(0, LONGEST_TITLE - 3)}...` : title,
    text: plain([...parts, dismissalAdvice(reminded), page].filter((part) => part !== "").join("\n\n")),
    level: came.some(({ level }) => level === "broken") ? "broken" : hasAlert ? "danger" : "good",
  };
}

const LONGEST_TITLE = 250;
const TRENDS = { worse: "worse", better: "better, but not resolved" };

function situationItem({ situation, node, exposed = [] }: Answer): Item {
  const notes = [...exposed, ...situation.notes];
  return {
    what: situation.headline.replace(/\.$/, ""),
    more: [situationParagraphs({ ...situation, notes }, node).join("\n\n")],
  };
}

/** A push notification shows only so much. */
const MOST_OF_A_KIND = 3;

/** Of many findings of one kind, the later ones are reduced to their guests. */
function folded(alerts: readonly Alert[], itemOf: (alert: Alert) => Item): Item[] {
  return [...Map.groupBy(alerts, (one) => findingOf(one).id).values()].flatMap((same) => {
    const rest = same.slice(MOST_OF_A_KIND);
    if (rest.length === 0 || !rest.every(({ guests }) => guests?.length)) return same.map(itemOf);
    const what = `The same goes for ${formatGuests(rest.flatMap(({ guests = [] }) => guests))}`;
    return [...same.slice(0, MOST_OF_A_KIND).map(itemOf), { what, more: [], unlisted: rest.length - 1 }];
  });
}

function alertItem({ what, why, fix }: Alert, label: string | undefined): Item {
  return { what, label, more: [why, `Fix: ${fix}`] };
}

/** The time is that of the whole alert, which further guests may have joined later. */
function reminderLabel(alert: Alert, all: readonly Alert[]): string {
  const isFirst = all.find(({ key }) => key === alert.key) === alert;
  return isFirst ? `unresolved for ${longTime(1_000 * (alert.followUp?.openS ?? 0))}` : "also unresolved";
}

/** It quotes the first message, to which further guests may have been added since. */
function resolutionItem({ what, followUp }: Watched): Item {
  const { named = {}, openS = 0 } = followUp ?? {};
  const guests = Object.keys(named).flatMap((mark) => /^guest:(\d+)$/.exec(mark)?.[1] ?? []);
  const more = [
    ...(openS >= LONG_S ? [`It has lasted ${longTime(1_000 * openS)}.`] : []),
    ...(guests.length > 1 ? [`It is over for ${formatGuests(guests)}.`] : []),
  ];
  return { label: "resolved", what, more };
}

/** A shorter time would consist mostly of the wait before a problem counts as resolved. */
const LONG_S = 3_600;

function dismissalAdvice(reminded: readonly Alert[]): string {
  if (reminded.length === 0) return "";
  const names = [...Map.groupBy(reminded, (one) => findingOf(one).id)]
    .flatMap(([id, same]) => {
      const own = [...new Set(same.map(nameOf))];
      return own.length > MOST_OF_A_KIND ? id : own;
    })
    .join(" ");
  return `To end these reminders, unless it gets worse:\ntailmox doctor --dismiss ${names}`;
}

function headOf({ label, what }: Item): string {
  return label === undefined ? what : `${label}: ${what}`;
}

function sentenceOf(item: Item): string {
  const head = headOf(item);
  return `${item.label === undefined ? head : head.charAt(0).toUpperCase() + head.slice(1)}.`;
}
