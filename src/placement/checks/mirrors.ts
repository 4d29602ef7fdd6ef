/** Gives a guest the mirrors of the directories that it would otherwise start without. */

import { listed, longTime } from "../../format.ts";
import { unix } from "../../host/unix-text.ts";
import { needOf } from "../../pve/traits/config-keys.ts";
import { REPLICATE_DIRECTORIES } from "../../state/settings/keys.ts";
import { cloneAt } from "../../storage-tools/mirror-names.ts";
import { type Adjustment, dataTimeOf, type OriginalDirectory, type Source } from "../assessment.ts";
import {
  BEHIND_MS,
  type DirectorySource,
  findMirror,
  type MirrorUse,
  mappedEntry,
  redirected,
  sourcesOf,
} from "../directories.ts";
import { isLeftOutByChoice } from "../left-out.ts";
import type { Context } from "./context.ts";

/** Call this after all other checks, because it replaces their adjustments. */
export function useMirrors(context: Context, source: Source): void {
  const { cluster, guest, node, adjustments, settings } = context;
  if (context.isPlanned) return;
  const route = { node: context.origin, target: node.name };
  for (const [key, sources] of Map.groupBy(sourcesOf(cluster, route.node, settings), ({ key }) => key)) {
    const omission = adjustments.get(key);
    const cannotShare = needOf(key) === "virtiofs" && node.hardware?.features.has("virtiofsd") === false;
    if (omission?.kind !== "data" || cannotShare) continue;
    const kept = omission.value?.split("\n") ?? [];
    const uses = sources
      .filter(({ line, id }) => !kept.includes(line) && !isLeftOutByChoice(cluster, guest, id))
      .filter((one) => !hasOwnersEntry(context, one))
      .flatMap((one) => findMirror(cluster, route, node.mirrors ?? [], one) ?? []);
    const lines = (settings.get(key) ?? "").split("\n");
    const original = context.options.originals?.find(
      (one) => one.guest === guest.id && one.node === node.name && one.key === key,
    );
    if (uses.length > 0)
      adjustments.set(key, withMirrors(context, omission, lines, uses, dataTimeOf(source) ?? 0));
    else if (original) adjustments.set(key, withOriginal(context, omission, original));
    else adjustments.set(key, withoutClones(context, omission, sources));
  }
}

/** The entry for a clone never replaces one that the owner has made in a mapping. */
function hasOwnersEntry({ cluster, node }: Context, { key, id }: DirectorySource): boolean {
  const path = mappedEntry(cluster.mappings.dir, id, node.name)?.get("path");
  return needOf(key) === "virtiofs" && path !== undefined && !cloneAt(path);
}

/** The owner has to accept these files under the same condition as those of a mirror that is behind. */
function withOriginal(
  { node, origin, remarks }: Context,
  omission: Adjustment,
  { value, ageMs, isMixed, ...original }: OriginalDirectory,
): Adjustment {
  const paths = listed(original.paths);
  const mixed = isMixed ? ", an interrupted failback has replaced some of them" : "";
  const why = `the files in ${paths} on ${node.name} are from before its failover ${longTime(ageMs)} ago${mixed}, and the latest ones are only on ${origin}`;
  const changed = { ...omission, value, why, fix: `tailmox failback ${node.name}` };
  if (isMixed || ageMs > BEHIND_MS) {
    const summary = { without: `the latest files in ${paths}` };
    return { ...changed, code: "not-synced", summary, until: "it has failed back" };
  }
  remarks.add(why);
  return { ...changed, code: undefined, kind: "directory", summary: { with: `its original ${paths}` } };
}

/** The node from which a guest has failed over gets the files of its clones only in the failback. */
function withoutClones(
  { cluster, node, origin }: Context,
  omission: Adjustment,
  sources: DirectorySource[],
): Adjustment {
  const paths = sources.flatMap(({ path }) => {
    const inside = cloneAt(path);
    const mirror = cluster.mirrors.find((one) => one.id === inside?.clone.id && one.node === node.name);
    return mirror ? mirror.path + inside?.rest : [];
  });
  if (paths.length < sources.length) return omission;
  const why = `the latest files of ${listed(paths)} are only on ${origin}`;
  const lack = { summary: { without: listed(paths) }, until: "it has failed back" };
  return { ...omission, ...lack, code: "not-synced", why, fix: `tailmox failback ${node.name}` };
}

function withMirrors(
  { cluster, origin }: Context,
  omission: Adjustment,
  lines: readonly string[],
  uses: MirrorUse[],
  disksMs: number,
): Adjustment {
  const kept = omission.value?.split("\n") ?? [];
  const useOf = (line: string) => uses.find(({ source }) => source.line === line);
  const value = lines
    .flatMap((line) => {
      const use = useOf(line);
      return use ? redirected(use) : kept.includes(line) ? line : [];
    })
    .join("\n");
  const paths = listed(uses.map(({ source }) => source.path));
  const changed = { ...omission, value, mirrors: uses };
  const behindMs = disksMs - Math.min(...uses.map(({ timeMs }) => timeMs));
  if (behindMs > BEHIND_MS) {
    const why = `the mirror of ${paths} is ${longTime(behindMs)} older than the guest's disks`;
    const summary = { without: `the latest files in ${paths}` };
    const fix = cluster.settings.peek(REPLICATE_DIRECTORIES)
      ? "tailmox doctor says why it is not updated"
      : `tailmox config set ${REPLICATE_DIRECTORIES.key} on`;
    return { ...changed, code: "not-synced", summary, why, fix, until: "the mirror is updated" };
  }
  const lacking = lines.filter((line) => !kept.includes(line) && !useOf(line));
  const without = lacking.map((line) => line.split(unix(/\s/))[0]).join(", ");
  // The reason for the omission would also name the directories that come along.
  if (lacking.length > 0) return { ...changed, summary: { without }, why: `only ${origin} has ${without}` };
  const why = "a failback brings its changes home";
  return { ...changed, code: undefined, kind: "directory", summary: { with: `the mirror of ${paths}` }, why };
}
