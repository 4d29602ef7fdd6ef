import { parseSections, putSections, type Section } from "../../pve/files/section-file.ts";

interface MergedMappings {
  /** The cluster's file. */
  readonly text: string;
  /** Devices that have a line for the joiner now. */
  readonly added: readonly string[];
}

/**
 * A device that both know by one name is one mapping, with a line for each host. Lines for this host are the joiner's
 * alone: one that stands in the cluster already is from another time, maybe of another machine.
 */
export function mergeMappings(own: string, cluster: string, node: string): MergedMappings {
  const isOwn = ([key, value]: Section["settings"][number]) =>
    key === "map" && value.split(",").some((part) => part.trim() === `node=${node}`);
  const there = new Map(parseSections(cluster).map((section) => [section.id, section]));
  const moved = parseSections(own).flatMap((section): Section[] => {
    const lines = section.settings.filter(isOwn);
    if (lines.length === 0) return [];
    const same = there.get(section.id);
    const rest = (same ?? section).settings.filter(([key, value]) =>
      same ? !isOwn([key, value]) : key !== "map",
    );
    if (same && lines.every(([, value]) => same.settings.some(([, known]) => known === value))) return [];
    return [{ ...(same ?? section), settings: [...rest, ...lines] }];
  });
  return { text: putSections(cluster, moved), added: moved.map(({ id }) => id) };
}
