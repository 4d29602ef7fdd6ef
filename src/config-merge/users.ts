/** Merges user.cfg, so that whatever either side has revoked stays revoked (docs/dev/facts/proxmox.md#access-control-files). */

import { trim } from "../host/unix-text.ts";
import { listOf } from "../pve/files/section-file.ts";
import { type Entry, parseUserConfig, rightOf } from "../pve/files/user-config.ts";
import { linesOf } from "./lines.ts";
import {
  keepCurrent,
  keepRemoval,
  mapVersions,
  mergeMaps,
  mergeSets,
  mergeValue,
  type OnConflict,
  type TextMerge,
  type Versions,
} from "./three-way.ts";

/** The fields of a line, starting with its kind. A permission has one user and one role. */
type Fields = readonly string[];

/** How each field after the name is merged. The kinds are in the order in which Proxmox has to read them. */
const FORMATS: Readonly<Record<string, readonly ("text" | "list" | "enable" | "expire" | "privsep")[]>> = {
  user: ["enable", "expire", "text", "text", "text", "text", "text"],
  token: ["expire", "privsep", "text"],
  group: ["list", "text"],
  pool: ["text", "list", "list"],
  role: ["list"],
  acl: [],
};

export const mergeUsers: TextMerge = (texts, onConflict) => {
  const entries = mapVersions(texts, entriesOf);
  const merged = mergeMaps(entries, (values, key) => {
    const { base, lost, current } = values;
    if (!lost || !current) return keepRemoval(values, key, onConflict);
    // They can only differ in whether they propagate. The result is the one that allows less.
    if (current[0] === "acl") {
      onConflict(key);
      return current.with(1, current[4] === "NoAccess" ? "1" : "0");
    }
    // Uniting two new roles would give the users of each the privileges of the other.
    if (!base && current[0] === "role") return keepCurrent(values, key, onConflict);
    return mergeFields({ base: base ?? [], lost, current }, () => onConflict(key));
  });
  const isRemoved = removedIn(texts);
  for (const [key, fields] of merged) {
    const rest = withoutRemoved(fields, isRemoved);
    if (rest) merged.set(key, rest);
    else merged.delete(key);
    if (!Bun.deepEquals(rest, fields) && !Bun.deepEquals(entries.base.get(key), fields)) onConflict(key);
  }
  keepInOnePool(merged, entries.current, onConflict);
  return rewrite(texts.current, merged);
};

/** Tells whether either side has deleted an entry of user.cfg. A token is deleted with its user. */
type IsRemoved = (kind: string, name: string) => boolean;

export function removedIn(texts: Versions<string>): IsRemoved {
  const { base, lost, current } = mapVersions(texts, entriesOf);
  // root@pam exists whether the file lists it or not.
  const isGone = (key: string) =>
    key !== "user root@pam" && base.has(key) && !(lost.has(key) && current.has(key));
  return (kind, name) =>
    isGone(`${kind} ${name}`) || (kind === "token" && isGone(`user ${name.replace(/![^!@]*$/, "")}`));
}

function entriesOf(text: string): Map<string, Fields> {
  return new Map(parseUserConfig(text).flatMap(partsOf));
}

/** Proxmox regroups permissions whenever it writes the file, so their lines cannot be compared. */
function partsOf(entry: Entry): [string, Fields][] {
  const { kind, name, fields } = entry;
  if (kind !== "acl") {
    const length = Math.max((FORMATS[kind]?.length ?? 0) + 2, fields.length - 1);
    return [[`${kind} ${name}`, Array.from({ length }, (_, index) => fields[index]?.trim() ?? "")]];
  }
  const { path, spreads, who, roles } = rightOf(entry);
  return who.flatMap((one) =>
    roles.map((role): [string, Fields] => [
      `role ${role} of ${one} on ${path}`,
      [kind, spreads ? "1" : "0", path, one, role],
    ]),
  );
}

function mergeFields(entries: Versions<Fields>, onConflict: () => void): Fields {
  return entries.current.map((_, index) => {
    const format = FORMATS[entries.current[0] ?? ""]?.[index - 2];
    const values = mapVersions(entries, (fields) => fields[index] ?? "");
    return mergeValue(values, () => {
      if (format === "list") return mergeSets(mapVersions(values, listOf)).sort().join();
      onConflict();
      if (format === "enable") return "0";
      if (format === "privsep") return "1";
      const expiry = mapVersions(values, (value) => Number(value) || Number.POSITIVE_INFINITY);
      return format === "expire" && expiry.lost < expiry.current ? values.lost : values.current;
    });
  });
}

/** Proxmox keeps the permissions and memberships of a missing user, and would give them to the next one of that name. */
function withoutRemoved(fields: Fields, isRemoved: IsRemoved): Fields | undefined {
  const [kind = "", name = "", third = "", who = "", role = ""] = fields;
  if (kind === "group") return withMembers(fields, 2, (user) => !isRemoved("user", user));
  if (kind !== "acl") return isRemoved(kind, name) ? undefined : fields;
  const isOrphan =
    (who.startsWith("@") ? isRemoved("group", who.slice(1)) : isRemoved("token", who)) ||
    isRemoved("role", role) ||
    isRemoved("pool", third.replace(/^\/pool\//, ""));
  return isOrphan ? undefined : fields;
}

function withMembers(fields: Fields, index: number, stays: (member: string) => boolean): Fields {
  const members = listOf(fields[index]);
  return members.every(stays) ? fields : fields.with(index, members.filter(stays).join());
}

/** A guest can be in one pool only. If the sides chose different ones, it stays in its present pool. */
function keepInOnePool(
  merged: Map<string, Fields>,
  current: ReadonlyMap<string, Fields>,
  onConflict: OnConflict,
): void {
  const pools = [...merged].filter(([, [kind]]) => kind === "pool");
  const has = (pool: Fields | undefined, guest: string) => listOf(pool?.[3]).includes(guest);
  for (const [key, fields] of pools) {
    const rest = withMembers(
      fields,
      3,
      (guest) =>
        has(current.get(key), guest) || !pools.some(([other, pool]) => other !== key && has(pool, guest)),
    );
    if (rest !== fields) onConflict(key);
    merged.set(key, rest);
  }
}

/** Lines whose entries are unchanged keep every byte. A new line comes after everything that it may refer to. */
function rewrite(text: string, merged: ReadonlyMap<string, Fields>): string {
  const format = (fields: Fields | undefined) => (fields ? [`${fields.join(":")}:\n`] : []);
  const lines = linesOf(text).flatMap((line) => {
    const parts = [...entriesOf(line)];
    const isSame = parts.every(([key, fields]) => Bun.deepEquals(merged.get(key), fields));
    return isSame ? line : parts.flatMap(([key]) => format(merged.get(key)));
  });
  const present = entriesOf(text);
  const kinds = Object.keys(FORMATS);
  for (const [key, fields] of merged) {
    if (present.has(key)) continue;
    const earlier = kinds.slice(0, kinds.indexOf(fields[0] ?? "") + 1);
    const last = lines.findLastIndex((line) => earlier.includes(trim(line.split(":", 1).join())));
    lines.splice(last + 1, 0, ...format(fields));
  }
  return lines.join("");
}
