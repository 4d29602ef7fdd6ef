/**
 * One entry of Proxmox's section files (storage.cfg, jobs.cfg, domains.cfg, ...): a line such as "nfs: nas", and
 * indented lines below it. A resource mapping has no type.
 */
export interface Section {
  readonly type: string | undefined;
  readonly id: string;
  readonly settings: readonly Setting[];
}

/** A key may be there several times, as "map" is in a resource mapping. */
type Setting = readonly [key: string, value: string];

export function parseSections(text: string): Section[] {
  return blocksOf(text).flatMap(({ section }) => section ?? []);
}

export function setting({ settings }: Section, key: string): string | undefined {
  return settings.find(([name]) => name === key)?.[1];
}

/** Whether a switch is set, in the words that Proxmox takes for it; `disable` it writes without any. */
export function isOn(section: Section, key: string): boolean {
  return /^(?:1|on|yes|true)?$/i.test(setting(section, key) ?? "0");
}

/** With this value, in its place where the key is there already; undefined removes it. */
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

/** Puts these sections into the text: in the place of those of the same id, else at its end. The rest stays as it is. */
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

/** What becomes of a section: undefined takes it out, keys that are null go, others are set. */
export type SectionEdit = { readonly [key: string]: string | null } | undefined;

/** The text with some sections changed; all others stay byte for byte. */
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

/** The sections that one text has otherwise than the other, or not at all. */
export function changedSections(before: string, after: string): Section[] {
  const kept = new Set(parseSections(after).map(format));
  return parseSections(before).filter((section) => !kept.has(format(section)));
}

/** A list such as "pve1,pve2" or "pve1:2,pve2". */
export function listOf(value: string | undefined): string[] {
  return (value ?? "").split(/[,;\s]+/).filter(Boolean);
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

/** The lines of a section with its new settings; comments, and lines that stay as they are, keep each byte. */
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
  // The last line of a file may have no end.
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
  return `\t${`${key} ${value}`.trimEnd()}\n`;
}

/** A section as it is written, and what stands behind it until the next; without one what stands before the first. */
interface Block {
  readonly section: (Section & { readonly settings: Setting[] }) | undefined;
  readonly head: string;
  readonly lines: { readonly text: string; readonly setting?: Setting }[];
  rest: string;
}

/**
 * As Proxmox reads them (PVE::SectionConfig): an empty line ends a section, comments are passed over wherever they stand,
 * and so is a line that says nothing.
 */
function blocksOf(text: string): readonly Block[] {
  const blocks: Block[] = [{ section: undefined, head: "", lines: [], rest: "" }];
  for (const line of text.match(/[^\n]*\n|[^\n]+$/g) ?? []) {
    const last = blocks.at(-1);
    const words = line.trim();
    const isOpen = last?.section !== undefined && last.rest === "" && line !== "\n";
    if (isOpen) {
      const [, key, value = ""] = /^[ \t]+([^\s#]\S*)\s*(.*)$/.exec(line.trimEnd()) ?? [];
      const setting: Setting | undefined = key === undefined ? undefined : [key, value];
      last.lines.push({ text: line, ...(setting && { setting }) });
      if (setting) last.section?.settings.push(setting);
      continue;
    }
    const [, type, id] = /^(?:([\w-]+):\s*)?([^\s#]\S*)$/.exec(words) ?? [];
    if (id !== undefined && !/^\s/.test(line))
      blocks.push({ section: { type, id, settings: [] }, head: line, lines: [], rest: "" });
    else if (last) last.rest += line;
  }
  return blocks;
}
