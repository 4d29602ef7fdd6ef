import { rememberLast } from "../../host/remember-last.ts";
import { trim, trimEnd, unix } from "../../host/unix-text.ts";

/**
 * One entry of Proxmox's section files (storage.cfg, jobs.cfg, domains.cfg, ...): a line such as "nfs: nas", and
 * indented lines below it. A resource mapping has no type.
 */
export interface Section {
  readonly type: string | undefined;
  readonly id: string;
  readonly settings: readonly Setting[];
}

/** A key may appear several times, as "map" does in a resource mapping. */
type Setting = readonly [key: string, value: string];

export function parseSections(text: string): Section[] {
  return [...sectionsIn(text)];
}

const sectionsIn = rememberLast((text: string) => blocksOf(text).flatMap(({ section }) => section ?? []), 16);

export function setting({ settings }: Section, key: string): string | undefined {
  return settings.find((one) => one[0] === key)?.[1];
}

/** Whether a boolean is true, in any spelling that Proxmox accepts. It writes `disable` without a value. */
export function isOn(section: Section, key: string): boolean {
  return /^(?:1|on|yes|true)?$/i.test(setting(section, key) ?? "0");
}

/** Sets a key, which keeps its position if it exists already. Undefined removes it. */
export function withSetting(section: Section, key: string, value: string | undefined): Section {
  const isThere = section.settings.some(([name]) => name === key);
  const settings = section.settings.flatMap((one): Setting[] => {
    if (one[0] !== key) return [one];
    return value === undefined ? [] : [[key, value]];
  });
  return { ...section, settings: isThere || value === undefined ? settings : [...settings, [key, value]] };
}

export function isSameSection(one: Section, other: Section): boolean {
  return format(one) === format(other);
}

/** Replaces the sections that have the same IDs, and appends the others. The rest of the text stays as it is. */
export function putSections(text: string, sections: readonly Section[]): string {
  const left = new Map(sections.map((section) => [section.id, section]));
  const before = editBlocks(text, (section) => {
    const changed = left.get(section.id);
    left.delete(section.id);
    return changed ?? section;
  });
  if (left.size === 0) return before;
  const gap = before === "" || before.endsWith("\n\n") ? "" : before.endsWith("\n") ? "\n" : "\n\n";
  return `${before}${gap}${[...left.values()].map(format).join("\n")}`;
}

/** The change to a section. Undefined deletes the section, and null deletes a key. */
export type SectionEdit = { readonly [key: string]: string | null } | undefined;

/** Changes some sections. All others stay byte for byte. */
export function editSections(text: string, edit: (section: Section) => SectionEdit): string {
  return editBlocks(text, (section) => {
    const changes = edit(section);
    if (changes === undefined) return undefined;
    return Object.entries(changes).reduce(
      (changed, [key, value]) => withSetting(changed, key, value ?? undefined),
      section,
    );
  });
}

/** Returns the sections of `before` that are different or missing in `after`. */
export function changedSections(before: string, after: string): Section[] {
  const kept = new Set(parseSections(after).map(format));
  return parseSections(before).filter((section) => !kept.has(format(section)));
}

/** A list such as "pve1,pve2" or "pve1:2,pve2". */
export function listOf(value: string | undefined): string[] {
  return (value ?? "").split(unix(/[,;\s]+/)).filter(Boolean);
}

function editBlocks(text: string, edit: (section: Section) => Section | undefined): string {
  return blocksOf(text)
    .map((block) => {
      if (!block.section) return block.rest;
      const changed = edit(block.section);
      return changed ? `${rewritten(block, changed)}${block.rest}` : "";
    })
    .join("");
}

/** Formats a section with its new settings. Comments and unchanged lines stay byte for byte. */
function rewritten({ section, head, lines }: Block, changed: Section): string {
  const left = [...changed.settings];
  const take = (found: number) => left.splice(found, 1)[0];
  const kept = lines.flatMap(({ text, setting }) => {
    if (!setting) return [text];
    const [key, value] = setting;
    const same = left.findIndex(([name, now]) => name === key && now === value);
    if (same >= 0) return take(same) ? [text] : [];
    const other = left.findIndex(([name]) => name === key);
    const now = other >= 0 ? take(other) : undefined;
    return now ? [lineOf(now)] : [];
  });
  const isNamedSame = section?.id === changed.id && section.type === changed.type;
  const before = [isNamedSame ? head : headOf(changed), ...kept].join("");
  // The last line of a file may have no line break.
  const gap = left.length === 0 || before.endsWith("\n") ? "" : "\n";
  return `${before}${gap}${left.map(lineOf).join("")}`;
}

function format(section: Section): string {
  return `${headOf(section)}${section.settings.map(lineOf).join("")}`;
}

function headOf({ type, id }: Section): string {
  return `${type === undefined ? id : `${type}: ${id}`}\n`;
}

function lineOf([key, value]: Setting): string {
  return `\t${trimEnd(`${key} ${value}`)}\n`;
}

/** The text of a section, and the `rest` up to the next one. The first block has only the text before all sections. */
interface Block {
  readonly section: (Section & { readonly settings: Setting[] }) | undefined;
  readonly head: string;
  readonly lines: { readonly text: string; readonly setting?: Setting }[];
  rest: string;
}

/**
 * Splits the text as Proxmox does (PVE::SectionConfig). An empty line ends a section. Comments are skipped wherever they
 * are, and so are lines with only white space.
 */
function blocksOf(text: string): readonly Block[] {
  const blocks: Block[] = [{ section: undefined, head: "", lines: [], rest: "" }];
  for (const line of text.match(/[^\n]*\n|[^\n]+$/g) ?? []) {
    const last = blocks.at(-1);
    const isOpen = last?.section !== undefined && last.rest === "" && line !== "\n";
    if (isOpen) {
      const [, key, value = ""] = unix(/^[ \t]+([^\s#]\S*)\s*(.*)$/).exec(trimEnd(line)) ?? [];
      const setting: Setting | undefined = key === undefined ? undefined : [key, value];
      last.lines.push({ text: line, ...(setting && { setting }) });
      if (setting) last.section?.settings.push(setting);
      continue;
    }
    const [, type, id] = unix(/^(?:([\w-]+):\s*)?([^\s#]\S*)$/).exec(trim(line)) ?? [];
    if (id !== undefined && !unix(/^\s/).test(line))
      blocks.push({ section: { type, id, settings: [] }, head: line, lines: [], rest: "" });
    else if (last) last.rest += line;
  }
  return blocks;
}
