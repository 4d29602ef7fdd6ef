import { trim } from "../../host/unix-text.ts";
import { parseSections, putSections, type Section } from "../../pve/files/section-file.ts";

interface MergedMappings {
  /** The cluster's file. */
  readonly text: string;
  /** The mappings that now have an entry for the joining host. */
  readonly added: readonly string[];
}

/**
 * Mappings with the same name are merged, with one entry per node. An entry that the cluster already has for this node
 * is replaced, because it is old and may describe another machine.
 */
export function mergeMappings(own: string, cluster: string, node: string): MergedMappings {
  const isOwn = ([key, value]: Section["settings"][number]) =>
    key === "map" && value.split(",").some((part) => trim(part) === `node=${node}`);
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
