/** Which page or section a name stands for: a topic, a command, a synonym, or a topic and words of a heading. */

import { TOPICS } from "./help-pages.ts";
import { allSections, type Section, termsOf } from "./help-sections.ts";
import { COMMAND_TOPICS, SECTION_TOPICS, SYNONYMS } from "./help-synonyms.ts";

/** "Split-Brain", "split brain" and "splitbrain" are the same word. */
function squeezed(words: string): string {
  return words.toLowerCase().replace(/[\s_-]+/g, "");
}

export function isSameWord(singular: string, word: string): boolean {
  return [squeezed(singular), `${squeezed(singular)}s`].includes(squeezed(word));
}

/** A topic may be typed in the singular. */
export function topicOf(words: string): string | undefined {
  return Object.keys(TOPICS).find((topic) => isSameWord(words, topic));
}

function partNamed(words: string): string | undefined {
  const section = Object.keys(SECTION_TOPICS).find((topic) => isSameWord(words, topic));
  return section ?? Object.entries(COMMAND_TOPICS).find(([name]) => squeezed(name) === squeezed(words))?.[1];
}

/** The page that a topic or a command names. */
export function pageOf(words: string): string | undefined {
  const place = topicOf(words) ?? partNamed(words);
  return place === undefined ? undefined : TOPICS[sectionAt(place)?.topic ?? ""];
}

export function sectionNamed(words: string): Section | undefined {
  const synonym = Object.entries(SYNONYMS).find(([, all]) =>
    all.split(", ").some((one) => isSameWord(one, words)),
  );
  return sectionAt(topicOf(words) ?? partNamed(words) ?? synonym?.[0] ?? words);
}

/** The page of "TOPIC". For "TOPIC WORDS", the heading of just those words, or else the first that has them. */
export function sectionAt(place: string): Section | undefined {
  const [first = "", ...words] = place.toLowerCase().split(" ");
  const part = Object.hasOwn(SECTION_TOPICS, first) ? sectionAt(SECTION_TOPICS[first] ?? "") : undefined;
  if (part && words.length === 0) return part;
  const topic = part?.topic ?? first;
  const wanted = termsOf(words.join(" "));
  const found = allSections().filter(
    (section) => section.topic === topic && wanted.every((term) => section.terms.includes(term)),
  );
  const inside = found.filter(({ text }) => part?.text.includes(text));
  const best = inside.length > 0 ? inside : found;
  return best.find(({ terms }) => terms.join() === wanted.join()) ?? best[0];
}

/** After one of these topics, a single word may be a subcommand, as in `tailmox help qdevice add`. */
const WITH_SUBCOMMANDS = ["tailnet"];

/** What to type after `tailmox help` for a section, with the rarest word of its heading if that is enough. It needs no quotes. */
export function placeOf(section: Section): string {
  const { topic, heading, level } = section;
  if (level === 1) return topic;
  const all =
    heading
      .toLowerCase()
      .replace(/^\d+\. /, "")
      .match(/\w+/g) ?? [];
  const words = all.filter((word) => termsOf(word).length > 0);
  const rarest = WITH_SUBCOMMANDS.includes(topic) ? [] : words.toSorted((a, b) => uses(a) - uses(b));
  const places = [...rarest, words.join(" ")].map((some) => `${topic} ${some}`);
  return places.find((place) => sectionNamed(place) === section) ?? topic;
}

/** The number of headings with this word. */
function uses(word: string): number {
  const [term = ""] = termsOf(word);
  return allSections().filter(({ terms }) => terms.includes(term)).length;
}
