/**
 * LXC maps only those IDs of a node into a container that /etc/subuid and /etc/subgid give to root, and a new node has
 * only the default range (docs/dev/facts/proxmox.md#id-mappings). tailmox adds the missing ranges just before it starts such a
 * container on another node. They stay, because the container needs them at every start.
 */

import type { Host } from "../../host/host.ts";
import { unix } from "../../host/unix-text.ts";
import type { Settings } from "../../pve/guests/config.ts";

/** User ("u") or group ("g") IDs of a node. */
export interface IdRange {
  readonly kind: string;
  readonly first: number;
  readonly count: number;
}

const FILES = { u: "/etc/subuid", g: "/etc/subgid" } as const;

/** For a plan that does not know the ranges yet. */
export const ADDS_ID_RANGES =
  "tailmox adds the ranges that lxc.idmap needs to /etc/subuid and /etc/subgid there";

/** The lines that each file lacks for `lxc.idmap`, whose lines are "u|g FIRST-INSIDE FIRST-ON-NODE COUNT". */
export function missingIdLines(settings: Settings, allowed: readonly IdRange[]): Map<string, string[]> {
  const mapped = [...(settings.get("lxc.idmap") ?? "").matchAll(unix(/^([ug])\s+\d+\s+(\d+)\s+(\d+)/gm))];
  const missing = new Map<string, string[]>();
  for (const [kind, path] of Object.entries(FILES)) {
    const known = allowed.filter((range) => range.kind === kind);
    const lines = mapped
      .filter(([, own]) => own === kind)
      .map(([, , first, count]) => ({ kind, first: Number(first), count: Number(count) }))
      .filter((range) => range.count > 0 && !isCovered(range, known))
      .map(({ first, count }) => `root:${first}:${count}`);
    if (lines.length > 0) missing.set(path, lines);
  }
  return missing;
}

/** Ranges that touch or overlap count as one. */
function isCovered({ first, count }: IdRange, ranges: readonly IdRange[]): boolean {
  const end = ranges
    .toSorted((a, b) => a.first - b.first)
    .reduce((at, range) => (range.first <= at ? Math.max(at, range.first + range.count) : at), first);
  return end >= first + count;
}

/** It reads nothing for a guest without `lxc.idmap`, and can be repeated. Two calls for one node must not overlap. */
export async function allowIdMap(node: Host, { settings }: { readonly settings: Settings }): Promise<void> {
  if (!settings.has("lxc.idmap")) return;
  for (const [kind, path] of Object.entries(FILES)) {
    const text = (await node.text(path)) ?? "";
    const allowed = [...text.matchAll(unix(/^(?:root|0):(\d+):(\d+)$/gm))].map(([, first, count]) => ({
      kind,
      first: Number(first),
      count: Number(count),
    }));
    const lines = missingIdLines(settings, allowed).get(path);
    if (!lines) continue;
    const added = lines.join(" and ");
    await node.change({ what: `add ${added} to ${path}`, undo: `remove ${added} from ${path}` }, (writer) =>
      writer.write(path, `${text.replace(/[^\n]$/, "$&\n")}${lines.join("\n")}\n`, 0o644),
    );
  }
}
