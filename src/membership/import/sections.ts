import { isSameSection, parseSections, putSections, type Section } from "../../pve/files/section-file.ts";
import { named } from "./format.ts";

interface AddedSections {
  /** The cluster's file. */
  readonly text: string;
  readonly added: readonly string[];
  /** Ids under which the cluster has something else. */
  readonly others: readonly string[];
  /** What stays behind, in words. */
  readonly left: readonly string[];
}

interface How {
  /** What an entry is called. */
  readonly what: string;
  readonly change?: (section: Section) => Section;
  readonly isSame?: (one: Section, other: Section) => boolean;
}

/** Adds whole entries of a joiner's section file to the cluster's; one of the same name stays the cluster's. */
export function addSections(
  own: string,
  cluster: string,
  { what, change = (section) => section, isSame = isSameSection }: How,
): AddedSections {
  const there = new Map(parseSections(cluster).map((section) => [section.id, section]));
  // Every cluster has the two realms of Proxmox itself, also where its file does not name them.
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
      (words) => `${words}: the cluster has a different one with the same name`,
    ),
  };
}

export function idsOf(sections: readonly Section[]): string[] {
  return sections.map(({ id }) => id);
}
