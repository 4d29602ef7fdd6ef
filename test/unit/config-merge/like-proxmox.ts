import { expect } from "bun:test";
import { mergeFile } from "../../../src/config-merge/merge-file.ts";

/** A file before two lists of Proxmox's commands, after either list, and after both. */
type Recorded = { readonly path: string } & Partial<
  Record<"base" | "one" | "other" | "both", string | undefined>
>;

/** Secrets are random, and neither the order of entries nor that within a list has a meaning. */
function entriesOf(text = ""): string[] {
  const lines = text
    .replace(/\$\w\$[^:]+|[0-9a-f-]{36}$/gm, "SECRET")
    .replace(/[^\s:]+,[^\s:]+/g, (list) => list.split(",").sort().join())
    .replace(/^(acl:\d:[^:]+:)([^:]+)(.*)/gm, (_, path, who: string, roles) =>
      who
        .split(",")
        .map((one) => path + one + roles)
        .join("\n"),
    )
    .split("\n");
  let [block, section] = ["", ""];
  const entries = lines.filter(Boolean).map((line) => {
    if (line.startsWith("[")) block = line;
    if (!line.startsWith("\t")) section = line;
    return [...new Set([block, section, line])].join(" ");
  });
  return entries.sort();
}

export function expectMergedLikeProxmox({ path, base, one, other, both }: Recorded): void {
  for (const { text, hasConflict } of [mergeFile(path, base, one, other), mergeFile(path, base, other, one)])
    expect([path, entriesOf(text), hasConflict]).toEqual([path, entriesOf(both), false]);
}
