import { isSameSection, parseSections, putSections, type Section } from "../../pve/files/section-file.ts";
import { named } from "./format.ts";

interface AddedSections {
  /** The cluster's file. */
  readonly text: string;
  readonly added: readonly string[];
  /** The IDs under which the cluster has a different entry. */
  readonly others: readonly string[];
  /** What is not imported, as lines for the plan. */
  readonly left: readonly string[];
}

interface AddOptions {
  /** The noun for an entry in messages. */
  readonly what: string;
  readonly change?: (section: Section) => Section;
  readonly isSame?: (one: Section, other: Section) => boolean;
}

/** Adds the entries of the host's section file to the cluster's. If both have an ID, the cluster's entry stays. */
export function addSections(
  own: string,
  cluster: string,
  { what, change = (section) => section, isSame = isSameSection }: AddOptions,
): AddedSections {
  const there = new Map(parseSections(cluster).map((section) => [section.id, section]));
  // Every cluster has the realms "pam" and "pve", even if its file does not list them.
  const all = parseSections(own).filter(({ type }) => type !== "pam" && type !== "pve");
  const added = all.filter(({ id }) => !there.has(id));
  const others = all.filter((section) => {
    const same = there.get(section.id);
    return same !== undefined && !isSame(same, section);
  });
  return {
    text: added.length > 0 ? putSections(cluster, added.map(change)) : cluster,
    added: idsOf(added),
    others: idsOf(others),
    left: named(what, idsOf(others)).map(
      (label) => `${label}: the cluster has a different one with the same name`,
    ),
  };
}

export function idsOf(sections: readonly Section[]): string[] {
  return sections.map(({ id }) => id);
}
