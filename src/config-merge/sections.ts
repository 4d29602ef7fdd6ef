import { isJobFile } from "../pve/files/job-files.ts";
import {
  editSections,
  isOn,
  listOf,
  parseSections,
  putSections,
  type Section,
  setting,
} from "../pve/files/section-file.ts";
import { avoidsNodes } from "../pve/ha/rules.ts";
import {
  existsInAll,
  keepCurrent,
  keepRemoval,
  mapVersions,
  mergeMaps,
  mergeSets,
  type OnConflict,
  type TextMerge,
  type Versions,
} from "./three-way.ts";

/**
 * Merges a section file by section and key. Two new sections with one ID are different things, so their keys are never
 * mixed.
 */
export function sectionMerge(path: string): TextMerge {
  // A realm lets its users log in.
  const resolve = path === "domains.cfg" || path.startsWith("priv/") ? keepRemoval : keepCurrent;
  return (texts, onConflict) => {
    const sections = mapVersions(
      texts,
      (text) => new Map(parseSections(text).map((one) => [one.id, sorted(one)])),
    );
    const merged = mergeMaps(sections, (values, id) =>
      existsInAll(values) && isSameKind(values.lost, values.current)
        ? mergeSection(values, onConflict)
        : resolve(values, id, onConflict),
    );
    const changed = [...merged.values()].filter((one) => !Bun.deepEquals(one, sections.current.get(one.id)));
    const refused = isJobFile(path) ? changed.filter((job) => hasTwin(job, [...merged.values()])) : [];
    for (const { id } of refused) onConflict(id);
    const staying = editSections(texts.current, ({ id }) => (merged.has(id) ? {} : undefined));
    return putSections(
      staying,
      changed.filter((one) => !refused.includes(one)).map((one) => asWritten(one, texts.current)),
    );
  };
}

/** The nodes of a rule mean the opposite once one side has made it negative. */
function isSameKind(one: Section, other: Section): boolean {
  return one.type === other.type && avoidsNodes(one) === avoidsNodes(other);
}

/** These are sets. Proxmox writes some of them in a different order every time. */
const LISTS = new Set(["content", "nodes", "vmid", "exclude", "resources"]);

function sorted(section: Section): Section {
  const settings = section.settings.map(
    ([key, value]) => [key, LISTS.has(key) ? listOf(value).sort().join() : value] as const,
  );
  return { ...section, settings: settings.sort(([one], [other]) => one.localeCompare(other)) };
}

/** Gives the lists that are unchanged their order from the text again. */
function asWritten(section: Section, text: string): Section {
  const written = parseSections(text).find(({ id }) => id === section.id)?.settings ?? [];
  const settings = section.settings.map(
    ([key, value]) =>
      written.find(
        ([name, list]) => name === key && LISTS.has(key) && listOf(list).sort().join() === value,
      ) ?? ([key, value] as const),
  );
  return { ...section, settings };
}

function mergeSection(sections: Versions<Section>, onConflict: OnConflict): Section {
  const { id } = sections.current;
  const keys = mapVersions(sections, ({ settings }) => Map.groupBy(settings, ([key]) => key));
  const settings = mergeMaps(keys, (values, key) => {
    // A missing list means "all", so it cannot be merged as an empty one.
    const list =
      LISTS.has(key) && existsInAll(values)
        ? mergeSets(mapVersions(values, ([one]) => listOf(one?.[1])))
        : [];
    const names = new Set(list.map((one) => (key === "nodes" ? one.replace(/:\d+$/, "") : one)));
    if (list.length > 0 && names.size === list.length) return [[key, list.join()] as const];
    return keepCurrent(values, `${key} of ${id}`, onConflict);
  });
  const merged = sorted({ ...sections.current, settings: [...settings.values()].flat() });
  return contradictsItself(merged) ? keepCurrent(sections, id, onConflict) : merged;
}

function contradictsItself(section: Section): boolean {
  if (section.type === "local" || section.type === "thin")
    return setting(section, "source") === setting(section, "target");
  const selections = [isOn(section, "all"), setting(section, "vmid"), setting(section, "pool")];
  return section.type === "vzdump" && selections.filter(Boolean).length > 1;
}

/** Proxmox refuses every later change of replication.cfg if a guest has two jobs with one target. */
function hasTwin(job: Section, jobs: readonly Section[]): boolean {
  const routeOf = (one: Section) => `${Number.parseInt(one.id, 10)} ${setting(one, "target")}`;
  return jobs.some((other) => other.id !== job.id && routeOf(other) === routeOf(job));
}
