/** Ranks the sections of the manual for some words, by its headings, its links and its text. */

import { GROUPS } from "./help-pages.ts";
import { allSections, labelsOf, type Section, termsOf } from "./help-sections.ts";

/**
 * Where the words are, best first: in the heading, side by side in the text, partly in the heading or the topic, or
 * scattered over the text, where they may have nothing to do with each other.
 */
const KINDS = ["heading", "phrase", "related", "scattered"] as const;

export interface Match {
  readonly section: Section;
  readonly kind: (typeof KINDS)[number];
}

type Scored = Match & { readonly score: number };

/** The headings of these pages are those of other pages, or commands. */
const GENERATED = ["commands", "errors"];
/** These pages repeat what others say, so they are the last resort. */
const DIGESTS = [...GENERATED, "glossary", "settings", "host-changes", "unattended"];
const GUIDE = Object.keys(Object.values(GROUPS)[0] ?? {});

/** The sections that have all of the words, best first. */
export function search(words: string): Match[] {
  const wanted = termsOf(words);
  if (wanted.length === 0) return [];
  // A name such as "transfer-limit" means only itself, and not each of its words.
  const isName = /^\w+(?:[-_.]\w+)+$/.test(words);
  const exact = allSections().filter(({ code }) => isName && code.includes(words));
  const found =
    exact.length > 0
      ? exact.flatMap((section) => inText(section, wanted) ?? [])
      : allSections().flatMap((section) => inHeading(section, wanted) ?? inText(section, wanted) ?? []);
  return found.toSorted((a, b) => KINDS.indexOf(a.kind) - KINDS.indexOf(b.kind) || b.score - a.score);
}

/** The more of a heading the words cover, the better. */
function inHeading(section: Section, wanted: readonly string[]): Scored | undefined {
  const isEligible = ({ topic, level }: Section) => level === 1 || !GENERATED.includes(topic);
  const { heading, terms } = section;
  if (!isEligible(section) || !wanted.every((term) => terms.includes(term))) return undefined;
  // A heading that several pages have, such as "Limits", means little without its page.
  const isCommon = allSections().some((one) => one !== section && one.heading === heading && isEligible(one));
  const covered = isCommon ? 0 : Math.min(1, wanted.length / terms.length);
  return { section, kind: "heading", score: 4 * covered + weightOf(section, wanted) };
}

function inText(section: Section, wanted: readonly string[]): Scored | undefined {
  const { topic, terms, body } = section;
  if (countPhrase(body, wanted) > 0) return { section, kind: "phrase", score: weightOf(section, wanted) };
  const names = [...terms, ...termsOf(topic)];
  const rest = wanted.filter((term) => !names.includes(term));
  // The topic alone would match every section of its page.
  const isOnlyTopic = rest.length === 0 && !wanted.some((term) => terms.includes(term));
  if (isOnlyTopic || !rest.every((term) => body.includes(term))) return undefined;
  const named = wanted.length - rest.length;
  const weight = Math.min(...wanted.map((term) => weightOf(section, [term])));
  return { section, kind: named > 0 ? "related" : "scattered", score: 2 * named + weight };
}

/** How much a section is about a phrase, from its text and from the links that lead to it. */
function weightOf(section: Section, phrase: readonly string[]): number {
  const { topic, body } = section;
  const labels = labelsOf(section);
  const mentions = countPhrase(body, phrase);
  return (
    // Further mentions count less and less, and less in a long section.
    (4 * mentions) / (mentions + 1 + body.length / 200) +
    Math.min(2, labels.filter((label) => countPhrase(label, phrase) > 0).length) +
    Math.min(0.5, labels.length / 10) +
    (GUIDE.includes(topic) ? 0.7 : 0) -
    (DIGESTS.includes(topic) ? 3 : 0)
  );
}

/** A section whose long tables have only the rows with these words, if there are any. */
export function withMatchingRows(text: string, words: string): string {
  const wanted = termsOf(words);
  return text.replace(/^(\|.*\n\|[-|: ]+\n)((?:\|.*\n){6,})/gm, (table, head: string, rows: string) => {
    const matching = rows.split("\n").filter((row) => countPhrase(termsOf(row), wanted) > 0);
    return matching.length === 0
      ? table
      : `${head}${matching.join("\n")}\n\n(The other entries are left out here.)\n`;
  });
}

function countPhrase(terms: readonly string[], phrase: readonly string[]): number {
  const [first = ""] = phrase;
  let count = 0;
  for (let at = terms.indexOf(first); at >= 0; at = terms.indexOf(first, at + 1))
    if (phrase.every((term, offset) => terms[at + offset] === term)) count++;
  return count;
}
