import { isSameSection, parseSections, putSections, type Section } from "../../pve/files/section-file.ts";
import { named, type PlanLines } from "./format.ts";

interface AddedSections extends Pick<PlanLines, "comes" | "left"> {
  /** The cluster's file. */
  readonly text: string;
  readonly added: readonly string[];
  /** The IDs under which the cluster has a different entry. */
  readonly others: readonly string[];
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
  // Every cluster has the built-in IPAM "pve", even if its file does not list it.
  const all = parseSections(own).filter(({ type }) => type !== "pve");
  const added = all.filter(({ id }) => !there.has(id));
  const others = all.filter((section) => {
    const same = there.get(section.id);
    return same !== undefined && !isSame(same, section);
  });
  return {
    text: added.length > 0 ? putSections(cluster, added.map(change)) : cluster,
    added: idsOf(added),
    comes: named(what, idsOf(added)),
    others: idsOf(others),
    left: named(what, idsOf(others)).map(
      (label) => `${label}: the cluster has a different one with the same name`,
    ),
  };
}

export function idsOf(sections: readonly Section[]): string[] {
  return sections.map(({ id }) => id);
}
