/**
 * Reads and changes settings in the text of a guest's configuration. `section` is a heading such as a snapshot's name or
 * "PENDING"; without it, the current settings are meant. A container's `lxc.*` keys may be repeated, so such a value has
 * one line for each occurrence.
 */

import { trim, unix } from "../../host/unix-text.ts";
import { parseGuestConfig, SETTING } from "./config.ts";

/** Returns undefined if there is no such section. */
export function settingsIn(text: string, section?: string): Record<string, string> | undefined {
  const body = splitSections(text).find((one) => headingOf(one) === section);
  if (body === undefined) return undefined;
  const { settings, sections } = parseGuestConfig(body);
  return Object.fromEntries(section === undefined ? settings : (sections.get(section) ?? []));
}

/** A value of undefined removes the setting. Every other byte stays, and a section that does not exist is not created. */
export function withSettings(
  text: string,
  changes: ReadonlyMap<string, string | undefined>,
  section?: string,
): string {
  return splitSections(text)
    .map((body) => (headingOf(body) === section ? [...changes].reduce(withSetting, body) : body))
    .join("");
}

/** A new key goes where Proxmox would write it: in alphabetical order, and before the `lxc.*` keys. */
function withSetting(body: string, [key, value]: readonly [string, string | undefined]): string {
  const lines: string[] = body.match(/[^\n]*\n|[^\n]+/g) ?? [];
  const keys = lines.map((line) => SETTING.exec(line)?.[1]);
  const follows = (other: string | undefined) =>
    other !== undefined && !key.startsWith("lxc.") && (other.startsWith("lxc.") || other > key);
  const index =
    [keys.indexOf(key), keys.findIndex(follows)].find((one) => one >= 0) ??
    lines.findLastIndex((line) => trim(line) !== "") + 1;
  const added = value?.split("\n").map((one) => `${key}: ${one}\n`) ?? [];
  const before = lines.slice(0, index).join("");
  const after = lines.filter((_, at) => at >= index && keys[at] !== key);
  // The last line of a file may lack its line break.
  const gap = added.length > 0 && /[^\n]$/.test(before) ? "\n" : "";
  return [before, gap, ...added, ...after].join("");
}

/** The first part has the current settings, even if it is empty. */
export function splitSections(text: string): string[] {
  return [...(text.startsWith("[") ? [""] : []), ...text.split(unix(/^(?=\[)/m))];
}

export function headingOf(body: string): string | undefined {
  return /^\[([^\]\n]*)/.exec(body)?.[1];
}

/** Removes snapshots from the text. Whatever followed one of them then follows its parent, as after `qm delsnapshot`. */
export function withoutSnapshots(text: string, names: readonly string[]): string {
  return names.reduce((rest, name) => {
    const parent = new Map([["parent", settingsIn(rest, name)?.parent]]);
    const others = splitSections(rest).filter((body) => headingOf(body) !== name);
    const relinked = others.map((body) =>
      settingsIn(body, headingOf(body))?.parent === name ? withSettings(body, parent, headingOf(body)) : body,
    );
    // The empty line before a heading goes with its section.
    return relinked.join("").replace(/\n+$/, "\n");
  }, text);
}

/** Replaces the current settings and the pending changes by `settings`. The snapshots stay, and so does the description. */
export function withOnlySettings(text: string, settings: ReadonlyMap<string, string>): string {
  const [current = "", ...sections] = splitSections(text);
  const snapshots = sections.filter((body) => /^(?!PENDING$)[\w-]+$/i.test(headingOf(body) ?? ""));
  const main = withSettings((current.match(unix(/^#.*\n/gm)) ?? []).join(""), settings);
  return [main, ...snapshots].map((body) => body.replace(/\n*$/, "\n")).join("\n");
}
