/** Other files refer to a guest only by its VMID, so their entries would apply to any guest that has it. */

import { fieldsOf, parseJson } from "../host/json.ts";
import { isJobFile } from "../pve/files/job-files.ts";
import { editSections, listOf, type Section, type SectionEdit, setting } from "../pve/files/section-file.ts";
import { withoutGone } from "../pve/files/user-config.ts";

/** A file's text without what refers to these guests, or undefined if the whole file belongs to one of them. */
export function withoutGuests(
  path: string,
  text: string | undefined,
  ids: ReadonlySet<string>,
): string | undefined {
  if (text === undefined || ids.size === 0) return text;
  const isGone = (id: string) => ids.has(/^(?:vm:|ct:)?(\d+)/.exec(id)?.[1] ?? "");
  if (isGone(/^(?:firewall|tailmox-moves)\/(\d+)\./.exec(path)?.[1] ?? "")) return undefined;
  if (path === "user.cfg")
    return withoutGone(text, { guest: isGone, node: () => false, storage: () => false });
  if (isJobFile(path) || path === "ha/resources.cfg")
    return editSections(text, ({ id }) => (isGone(id) ? undefined : {})) || undefined;
  if (path === "jobs.cfg" || path === "ha/rules.cfg")
    return editSections(text, (one) => withoutListed(one, isGone)) || undefined;
  return /^tailmox-[\w-]+\.json$/.test(path)
    ? withoutRecords(text, (record) => isGone(`${record.get("guest")}`))
    : text;
}

/** A job or a rule is dropped with its last guest. */
function withoutListed(section: Section, isGone: (id: string) => boolean): SectionEdit {
  const edit: Record<string, string | null> = {};
  for (const key of ["vmid", "resources", "exclude"]) {
    const listed = listOf(setting(section, key));
    if (!listed.some(isGone)) continue;
    if (key !== "exclude" && listed.every(isGone)) return undefined;
    edit[key] = listed.filter((id) => !isGone(id)).join() || null;
  }
  return edit;
}

export function withoutRecords(
  text: string,
  isGone: (record: ReadonlyMap<string, unknown>) => boolean,
): string {
  const fields = [...fieldsOf(parseJson(text))];
  const stays = (record: unknown) => !isGone(fieldsOf(record));
  const rest = fields.map(([name, value]) => [name, Array.isArray(value) ? value.filter(stays) : value]);
  return Bun.deepEquals(rest, fields) ? text : `${JSON.stringify(Object.fromEntries(rest))}\n`;
}
