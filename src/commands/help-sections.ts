/** Divides the pages of the manual into sections, and their text into terms that can be compared. */

import { TOPICS } from "./help-pages.ts";

export interface Section {
  readonly topic: string;
  readonly heading: string;
  /** 1 is a whole page. */
  readonly level: number;
  /** The Markdown, with the heading and the subsections. */
  readonly text: string;
  /** The same without the subsections. */
  readonly own: string;
  /** The terms of the heading. */
  readonly terms: readonly string[];
  /** The terms of `own`, below the heading. */
  readonly body: readonly string[];
  /** What `own` has between backticks. */
  readonly code: string;
}

const FILLERS = new Set(
  "a an the and or of to for in on at is are has been do does can how what i my it".split(" "),
);

/** The words that carry meaning, without their endings, so that "Replicating guests" equals "guest replication". */
export function termsOf(text: string): string[] {
  return (text.toLowerCase().match(/\w+/g) ?? [])
    .filter((word) => !FILLERS.has(word))
    .map((word) =>
      word
        .replace(/(?<=..)ies$/, "y")
        .replace(/(?<=..[^su])s$/, "")
        .replace(/(?<=...)(?:ing|ion|(?<!e)ed|e)$/, "")
        .replace(/(?<=..)([pgnl])\1$/, "$1"),
    );
}

// Both are built on demand, because every command loads this file.
let sections: Section[] | undefined;
let links: Map<string, string[][]> | undefined;

/** Every page, each followed by its sections. */
export function allSections(): readonly Section[] {
  sections ??= Object.entries(TOPICS).flatMap(([topic, page]) => sectionsOf(topic, page));
  return sections;
}

/** What the manual itself calls a section: the terms of each link to it. */
export function labelsOf({ topic, level, heading }: Section): readonly (readonly string[])[] {
  links ??= linkLabels();
  return links.get(level === 1 ? topic : `${topic}#${anchorOf(heading)}`) ?? [];
}

function sectionsOf(topic: string, page: string): Section[] {
  // A comment in a code block looks like a heading, so the pattern consumes those blocks.
  const headings = [...page.matchAll(/^ *```[\s\S]*?^ *```|^(#+) (.+)/gm)].flatMap(
    ({ 1: marks, 2: heading = "", index: start }) => (marks ? [{ level: marks.length, heading, start }] : []),
  );
  return headings.map(({ level, heading, start }, at) => {
    const later = headings.slice(at + 1);
    const own = page.slice(start, later[0]?.start);
    return {
      topic,
      heading: heading.replace(/`/g, ""),
      level,
      text: page.slice(start, later.find((one) => one.level <= level)?.start),
      own,
      terms: termsOf(heading.replace(/^\d+\. /, "")),
      body: termsOf(own.replace(/^.*|<!--.*?-->|(?<=\])\([^)]+\)/g, "")),
      code: own.match(/```[\s\S]*?```|`[^`]+`/g)?.join() ?? "",
    };
  });
}

/** The labels of the links to each "TOPIC" and "TOPIC#ANCHOR". */
function linkLabels(): Map<string, string[][]> {
  const all = Object.entries(TOPICS).flatMap(([topic, page]) =>
    [...page.matchAll(/\[([^\]]+)\]\((?:[\w./-]*?([\w-]+)\.md)?(#[\w-]+)?\)/g)].map(
      ([, label = "", target = topic, anchor = ""]) => ({ label, place: `${target.toLowerCase()}${anchor}` }),
    ),
  );
  const byPlace = Map.groupBy(all, ({ place }) => place);
  return new Map([...byPlace].map(([place, some]) => [place, some.map(({ label }) => termsOf(label))]));
}

export function anchorOf(heading: string): string {
  return heading
    .toLowerCase()
    .replace(/[^\w -]/g, "")
    .replaceAll(" ", "-");
}
