/** Merges the files in which each line is an entry, and those that group such lines under headings in brackets. */

import { trim, unix } from "../host/unix-text.ts";
import { listOf } from "../pve/files/section-file.ts";
import { SETTING } from "../pve/guests/config.ts";
import {
  keepCurrent,
  keepRemoval,
  mapVersions,
  mergeMaps,
  mergeSets,
  type TextMerge,
  type Versions,
} from "./three-way.ts";

type Resolve = (values: Versions<string | undefined>, key: string) => string | undefined;

/** Lines of "key: value", as in datacenter.cfg. Proxmox reads all comments together as the notes. */
export const mergeSettings: TextMerge = (texts, onConflict) =>
  mergeLines(texts, settingKey, (values, key) => {
    if (key !== "tags") return keepCurrent(values, key, onConflict);
    const tags = mergeSets(mapVersions(values, (line) => listOf(line?.slice("tags:".length))));
    return tags.length > 0 ? `tags: ${tags.join(";")}\n` : undefined;
  });

export function settingKey(line: string): string {
  return line.startsWith("#") ? "notes" : (SETTING.exec(line)?.[1] ?? "other lines");
}

/** priv/token.cfg, and the old format of priv/tfa.cfg, in which each line has a name and its secret. */
export const mergeSecrets = secretsMerge(ownerOfSecret);
export const mergePasswords = secretsMerge(ownerOfPassword);

function secretsMerge(ownerOf: (line: string) => string): TextMerge {
  return (texts, onConflict) =>
    mergeLines(texts, ownerOf, (values, name) => keepRemoval(values, name, onConflict));
}

export function ownerOfSecret(line: string): string {
  return unix(/^\s*([^\s:]+@[^\s:]+)[ :]/).exec(line)?.[1] ?? "other lines";
}

/** priv/shadow.cfg leaves out the realm. A name may still contain an "@", as an email address does. */
export function ownerOfPassword(line: string): string {
  const name = unix(/^\s*([^\s:]+):\S+:/).exec(line)?.[1];
  return name === undefined ? "other lines" : `${name}@pve`;
}

/** A key is the same one whatever its options and its comment are. Commenting it out revokes it. */
export const mergeAuthorizedKeys: TextMerge = (texts, onConflict) =>
  mergeLines(
    texts,
    (line) => unix(/^(?!\s*#).*?\b(?:ssh|ecdsa|sk)-\S+\s+(AAAA\S*)/).exec(line)?.[1] ?? line,
    (values) => keepRemoval(values, "an SSH key", onConflict),
  );

/** For files in which the order of the lines has no meaning. */
export const mergeLineSets: TextMerge = (texts) =>
  mergeLines(
    texts,
    (line) => line,
    ({ lost, current }) => lost && current,
  );

/**
 * The order of firewall rules decides what they allow, so two edits of one list are a conflict. Nothing of the file is
 * applied then: a firewall that is enabled without the rules that were written for it could lock the owner out.
 */
export const mergeFirewall: TextMerge = (texts, onConflict) => {
  const conflicts: string[] = [];
  const note = (entry: string) => conflicts.push(entry);
  const merged = mergeBlocks(texts, (blocks, heading) => {
    // Proxmox writes this heading only while an option is set.
    if (/^options$/i.test(heading))
      return mergeSettings(
        mapVersions(blocks, (block) => block ?? `[${heading}]\n`),
        note,
      );
    return keepCurrent(blocks, `[${heading}]`, note);
  });
  return conflicts.length === 0 ? merged : keepCurrent(texts, conflicts.join(", "), onConflict);
};

/** Merges by the headings in brackets. The text before the first one has the heading "". */
export function mergeBlocks(texts: Versions<string>, resolve: Resolve): string {
  const blocks = mapVersions(texts, blocksOf);
  const merged = mergeMaps(blocks, resolve);
  return Bun.deepEquals(merged, blocks.current) ? texts.current : joinBlocks(merged);
}

/** Each block includes its heading, but not the empty lines after it, which depend on whether another block follows. */
export function blocksOf(text: string): Map<string, string> {
  const blocks = new Map([["", ""]]);
  for (const block of text.split(unix(/^(?=\[)/m))) {
    const heading = /^\[([^\]\n]*)/.exec(block)?.[1] ?? "";
    if (trim(block) !== "") blocks.set(heading, (blocks.get(heading) ?? "") + block.replace(/\n*$/, "\n"));
  }
  return blocks;
}

function joinBlocks(blocks: ReadonlyMap<string, string>): string {
  return [...blocks.values()].filter(Boolean).join("\n");
}

/** The lines with one key are one entry. Those that the merge does not change stay where they are. */
function mergeLines(texts: Versions<string>, keyOf: (line: string) => string, resolve: Resolve): string {
  const entries = mapVersions(texts, (text) => {
    const groups = Map.groupBy(
      linesOf(text).filter((line) => trim(line) !== ""),
      keyOf,
    );
    return new Map([...groups].map(([key, lines]) => [key, lines.join("")]));
  });
  const merged = mergeMaps(entries, resolve);
  const changed = new Map([...merged].filter(([key, text]) => entries.current.get(key) !== text));
  const lines = linesOf(texts.current).map((line) => {
    const key = keyOf(line);
    if (trim(line) === "" || merged.get(key) === entries.current.get(key)) return line;
    const text = changed.get(key) ?? "";
    changed.delete(key);
    return text;
  });
  return [...lines, ...changed.values()].join("");
}

/** Each line ends with a line break, also the last one. */
export function linesOf(text: string): string[] {
  return text === "" ? [] : text.replace(/\n?$/, "\n").split(/(?<=\n)/);
}
