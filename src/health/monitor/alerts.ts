import { z } from "zod";
import { plain } from "../../host/log.ts";
import type { Finding } from "../finding.ts";
import { leads, situationParagraphs } from "../situation/lines.ts";
import type { Situation } from "../situation/schema.ts";
import type { Message } from "./notify.ts";

/**
 * A finding under observation, as it is saved in the history database. It causes an alert once it has lasted long
 * enough, and a second one once it has stayed away long enough.
 */
const watched = z.object({
  key: z.string(),
  level: z.enum(["broken", "danger"]),
  what: z.string(),
  why: z.string(),
  fix: z.string(),
  /** The seconds for which it has been present and absent. They are durations, so a clock that jumps has no effect. */
  seenS: z.number(),
  goneS: z.number(),
  /** Whether it has lasted long enough for an alert. */
  isNoted: z.boolean(),
  /** The node that sent the alert, or null if none has. */
  toldBy: z.string().nullable(),
  /** This node would have sent the alert, but had no internet. */
  delayed: z.enum(["waiting", "mailed"]).optional(),
});
export const watchedList = z.array(watched);
export type Watched = z.infer<typeof watched>;

export interface Watch {
  readonly watched: readonly Watched[];
  /** The findings that became due for an alert in this round, and those that were resolved in it. */
  readonly came: readonly Watched[];
  readonly went: readonly Watched[];
}

/**
 * Advances the watched findings by one round. A finding that flaps stays one finding, and advice never causes an alert.
 * A finding that disappears only because its node no longer reports (`isTold`) is dropped without being called
 * resolved.
 */
export function watchFindings(
  before: readonly Watched[],
  findings: readonly Finding[],
  passedS: number,
  afterS: number,
  isTold: (id: string, names: readonly string[]) => boolean = () => true,
): Watch {
  const now = new Map(findings.map((finding) => [keyOf(finding), finding]));
  const known = before.map((one): Watched => {
    const finding = now.get(one.key);
    if (!finding || finding.level === "advice") return { ...one, goneS: one.goneS + passedS };
    const { level, what, why, fix } = finding;
    // The text is frozen after the alert, so that "resolved" quotes the problem that was reported.
    const texts = one.isNoted ? {} : { what, why, fix };
    return { ...one, level, ...texts, seenS: one.seenS + passedS, goneS: 0 };
  });
  const fresh = [...now].flatMap(([key, { level, what, why, fix }]): Watched[] =>
    level === "advice" || before.some((one) => one.key === key)
      ? []
      : [{ key, level, what, why, fix, seenS: 0, goneS: 0, isNoted: false, toldBy: null }],
  );
  const canEnd = ({ key }: Watched) => {
    const [id = "", ...names] = key.split(" ");
    return isTold(id, names);
  };
  const isOver = ({ goneS }: Watched) => goneS >= GONE_TIMES * afterS;
  const came: Watched[] = [];
  const remaining = [...known.filter((one) => !isOver(one)), ...fresh].map((one) => {
    if (one.isNoted || one.goneS > 0 || one.seenS < afterS) return one;
    const noted = { ...one, isNoted: true };
    came.push(noted);
    return noted;
  });
  return { watched: remaining, came, went: known.filter((one) => isOver(one) && one.isNoted && canEnd(one)) };
}

/** A finding may return soon, so it must stay away for longer than it had to last. */
export const GONE_TIMES = 2;

export function keyOf({ id, members, guest }: Finding): string {
  return [id, ...[...members].sort(), ...(guest ? [`guest:${guest}`] : [])].join(" ");
}

/** The reverse of watching a finding. */
export function findingOf({ key, level, what, why, fix }: Watched): Finding {
  const [about = "", guest] = key.split(" guest:");
  const [id = "", ...members] = about.split(" ");
  return { id, level, members, what, why, fix, ...(guest && { guest }) };
}

export interface Notifiers {
  readonly here: string;
  /** The nodes whose monitors respond, including this one, in the order of their IDs. */
  readonly heard: readonly string[];
  /** The number of nodes in the cluster, without those that are marked as away and do not respond. */
  readonly total: number;
  readonly quorate: boolean;
  /** Nothing on this node explains why it misses the others, so they may all have failed. */
  readonly mayBeLast?: boolean;
}

/**
 * Whether this node sends the alerts, which is the task of the first of the nodes that reach each other. A node in a
 * minority without quorum leaves it to the others only if it knows that the fault is its own.
 */
export function isNotifier({ here, heard, total, quorate, mayBeLast }: Notifiers): boolean {
  return heard[0] === here && (quorate || mayBeLast || heard.length * 2 >= total);
}

/** Returns the alerts that this node must send now, and the watched findings with that recorded. */
export function toNotify(
  { watched, went }: Watch,
  notifiers: Notifiers,
  toldByOthers: Readonly<Record<string, string>>,
  isDue: (one: Watched) => boolean = ({ isNoted }) => isNoted,
): Watch {
  const notifies = isNotifier(notifiers);
  const came: Watched[] = [];
  const after = watched.map((one) => {
    const toldBy = one.toldBy ?? toldByOthers[one.key] ?? null;
    if (toldBy !== null || !isDue(one) || !notifies) return { ...one, toldBy };
    came.push(one);
    return { ...one, toldBy: notifiers.here };
  });
  // The node that sent an alert also reports its end. If that node is unreachable, the current notifier does.
  const isMine = ({ toldBy }: Watched) =>
    toldBy !== null && (toldBy === notifiers.here || (notifies && !notifiers.heard.includes(toldBy)));
  return { watched: after, came, went: went.filter(isMine) };
}

/** Whether it is about a missing node or the quorum, which the situation describes better. */
export function isAboutOutage({ key }: Pick<Watched, "key">): boolean {
  return key.startsWith("member-away ") || key === "no-quorum";
}

/**
 * Puts all alerts into one message. The title states the first one, and the text continues from there. `answer` has the
 * situation as the sending node sees it, which replaces the alerts about an outage, and follows the message of its end.
 */
export function alertMessage(
  { came, went }: Pick<Watch, "came" | "went">,
  cluster: string,
  page: string,
  answer?: { readonly situation: Situation; readonly node: string },
): Message {
  const told = answer && leads(answer.situation) ? [answer] : [];
  const asItem = ({ situation, node }: (typeof told)[number]) => ({
    what: situation.headline.replace(/\.$/, ""),
    more: [situationParagraphs(situation, node).join("\n\n")],
  });
  const outage = came.some(isAboutOutage)
    ? told.filter(({ situation }) => situation.phase !== "returned")
    : [];
  const isStated = (one: Watched) =>
    outage.some(
      ({ situation }) =>
        one.key === "no-quorum" ||
        (one.key === "vote-silent" && came.some(({ key }) => key === "no-quorum")) ||
        situation.headline.includes(one.what.slice(1)) ||
        (isAboutOutage(one) && findingOf(one).members.every((name) => situation.nodes.includes(name))),
    );
  const items = [
    ...outage.map(asItem),
    ...distinct(came.filter((one) => !isStated(one))).map(({ what, why, fix }) => ({
      what,
      more: [why, `Fix: ${fix}`],
    })),
    ...distinct(went).map(({ what }) => ({ what: `resolved: ${what}`, more: [] })),
  ];
  const [first, ...others] = items;
  const afterwards = outage.length === 0 && went.some(isAboutOutage) ? told.map(asItem) : [];
  // That title names the missing nodes, so a count would read as further nodes.
  const more =
    others.length > 0 && outage.length === 0 && came[0]?.key !== "no-quorum"
      ? ` (and ${others.length} more)`
      : "";
  const title = plain(`${cluster}: ${first?.what ?? ""}${more}`);
  const isCut = title.length > LONGEST_TITLE;
  const parts = [...items, ...afterwards].map((one) => [
    ...(one === first && !isCut ? [] : [sentence(one.what)]),
    ...one.more,
  ]);
  return {
    title: isCut ? `${title.slice(0, LONGEST_TITLE - 3)}...` : title,
    text: plain([...parts.map((lines) => lines.join("\n")), page].filter((part) => part !== "").join("\n\n")),
    level: came.some(({ level }) => level === "broken") ? "broken" : came.length > 0 ? "danger" : "good",
  };
}

/** Several nodes may be missing for one reason. */
export function distinct(some: readonly Watched[]): Watched[] {
  return some.filter(({ what }, index) => some.findIndex((one) => one.what === what) === index);
}

const LONGEST_TITLE = 250;

function sentence(text: string): string {
  return `${text.replace(/^resolved/, "Resolved")}.`;
}
