import { z } from "zod";
import { plain } from "../../host/log.ts";
import type { Finding } from "../finding.ts";
import type { Message } from "./notify.ts";

/** A finding that is watched: told when it has lasted, and again when it is over for good. */
const watched = z.object({
  key: z.string(),
  level: z.enum(["broken", "danger"]),
  what: z.string(),
  why: z.string(),
  fix: z.string(),
  /** For how long it was seen, and for how long it is gone now, in s: no clock that jumps has a say in it. */
  seenS: z.number(),
  goneS: z.number(),
  /** It has lasted. */
  isNoted: z.boolean(),
  /** The member that told somebody; null where nobody did yet. */
  toldBy: z.string().nullable(),
});
export const watchedList = z.array(watched);
export type Watched = z.infer<typeof watched>;

interface Watch {
  readonly watched: readonly Watched[];
  /** What has lasted since this round, and what is over since. */
  readonly came: readonly Watched[];
  readonly went: readonly Watched[];
}

/**
 * One round: what comes and goes again and again stays one finding until it is gone for long. Advice is for the page
 * alone. What is gone because nobody tells of it any more (`isTold`) is forgotten, and nobody hears that it is over.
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
    // Whoever was told of a host that is off is not told that it is over that it was just booted.
    const words = one.isNoted ? {} : { what, why, fix };
    return { ...one, level, ...words, seenS: one.seenS + passedS, goneS: 0 };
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
  const kept = [...known.filter((one) => !isOver(one)), ...fresh].map((one) => {
    if (one.isNoted || one.goneS > 0 || one.seenS < afterS) return one;
    const noted = { ...one, isNoted: true };
    came.push(noted);
    return noted;
  });
  return { watched: kept, came, went: known.filter((one) => isOver(one) && one.isNoted && canEnd(one)) };
}

/** What is over may come again soon: it has to stay away for longer than it took to be told. */
const GONE_TIMES = 2;

function keyOf({ id, members }: Finding): string {
  return [id, ...[...members].sort()].join(" ");
}

interface Speakers {
  readonly here: string;
  /** Members whose monitors answer, this one included, by node id. */
  readonly heard: readonly string[];
  /** All that there are. */
  readonly total: number;
  readonly quorate: boolean;
}

/**
 * Whether this member speaks for all: the first of those that hear each other. One that is cut off from more than half
 * of the others leaves it to them, who most likely have a quorum.
 */
export function isSpeaker({ here, heard, total, quorate }: Speakers): boolean {
  return heard[0] === here && (quorate || heard.length * 2 >= total);
}

/** What is to be told now by this member, and the list with that noted. */
export function toTell(
  { watched, went }: Watch,
  speakers: Speakers,
  toldByOthers: Readonly<Record<string, string>>,
): {
  readonly watched: readonly Watched[];
  readonly came: readonly Watched[];
  readonly went: readonly Watched[];
} {
  const speaks = isSpeaker(speakers);
  const came: Watched[] = [];
  const after = watched.map((one) => {
    const toldBy = one.toldBy ?? toldByOthers[one.key] ?? null;
    if (toldBy !== null || !one.isNoted || !speaks) return { ...one, toldBy };
    came.push(one);
    return { ...one, toldBy: speakers.here };
  });
  // Whoever said that it came says that it went; where that member is away now, the one that speaks.
  const isMine = ({ toldBy }: Watched) =>
    toldBy !== null && (toldBy === speakers.here || (speaks && !speakers.heard.includes(toldBy)));
  return { watched: after, came, went: went.filter(isMine) };
}

/** All that is new, in one message. The title says the first thing, and the text goes on from there. */
export function messageOf(
  { came, went }: Pick<Watch, "came" | "went">,
  cluster: string,
  page: string,
): Message {
  const said = [
    ...came.map(({ what, why, fix }) => ({ what, more: [why, `Fix: ${fix}`] })),
    ...went.map(({ what }) => ({ what: `resolved: ${what}`, more: [] })),
  ];
  const [first, ...others] = said;
  const more = others.length > 0 ? ` (and ${others.length} more)` : "";
  const title = plain(`${cluster}: ${first?.what ?? ""}${more}`);
  const isCut = title.length > LONGEST_TITLE;
  const parts = said.map((one) => [...(one === first && !isCut ? [] : [sentence(one.what)]), ...one.more]);
  return {
    title: isCut ? `${title.slice(0, LONGEST_TITLE - 3)}...` : title,
    text: plain([...parts.map((lines) => lines.join("\n")), page].filter((part) => part !== "").join("\n\n")),
    level: came.some(({ level }) => level === "broken") ? "broken" : came.length > 0 ? "danger" : "good",
  };
}

const LONGEST_TITLE = 250;

function sentence(words: string): string {
  return `${words.replace(/^resolved/, "Resolved")}.`;
}
