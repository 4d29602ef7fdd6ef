import { trim } from "../../host/unix-text.ts";
import { listOf } from "./section-file.ts";

/** One line of user.cfg, such as "pool:shop:All of it:100,101:disks:". */
export interface Entry {
  /** "user", "token", "group", "role", "pool" or "acl". */
  readonly kind: string;
  /** The entry's name. For an "acl" this field is the propagate flag. */
  readonly name: string;
  /** The raw fields between the colons, starting with the kind. */
  readonly fields: readonly string[];
  readonly line: string;
}

/** A permission, which grants each role to each of these users, groups ("@admins") and tokens. */
interface Right {
  readonly path: string;
  /** Whether it propagates to the paths below. */
  readonly spreads: boolean;
  readonly who: readonly string[];
  readonly roles: readonly string[];
}

/** Like Proxmox, it ignores spaces around a field (pve-access-control, `src/PVE/AccessControl.pm`). */
export function parseUserConfig(text: string): Entry[] {
  return text.split("\n").flatMap((line) => entryOf(line) ?? []);
}

export function rightOf({ fields }: Entry): Right {
  const [, spreads = "", path = "", who, roles] = fields.map((field) => trim(field));
  return {
    path: `/${path.split("/").filter(Boolean).join("/")}`,
    spreads: spreads !== "" && spreads !== "0",
    who: listOf(who),
    roles: listOf(roles),
  };
}

/** Splits a permission into one comparable text per user and role. */
export function singleRights({ path, spreads, who, roles }: Right): string[] {
  return who.flatMap((one) => roles.map((role) => `${path} ${spreads} ${one} ${role}`));
}

/** Splits a permission's path, for example into "vms" and "100", or "pool" and "shop/web". Both are "" for the root. */
export function placeOf(path: string): { readonly kind: string; readonly name: string } {
  const [, kind = "", ...names] = path.split("/");
  return { kind, name: names.join("/") };
}

/** `edit` returns undefined to delete a line. A line whose fields it returns unchanged keeps every byte. */
export function editUserConfig(text: string, edit: (entry: Entry) => readonly string[] | undefined): string {
  return text
    .split("\n")
    .flatMap((line) => {
      const entry = entryOf(line);
      if (!entry) return [line];
      const fields = edit(entry);
      if (!fields) return [];
      return [fields === entry.fields ? line : fields.join(":")];
    })
    .join("\n");
}

/** Tells which guests, nodes and storages have left the cluster, so that their names may be reused. */
interface IsGone {
  guest(id: string): boolean;
  node(name: string): boolean;
  storage(id: string): boolean;
}

/**
 * Removes the permissions and pool memberships of what has left, as Proxmox does when it deletes a guest. They would
 * otherwise apply to the next object of that name.
 */
export function withoutGone(text: string, isGone: IsGone): string {
  return editUserConfig(text, (entry) => {
    const { kind, fields } = entry;
    if (kind === "pool") {
      const guests = withoutSome(fields, 3, isGone.guest);
      return withoutSome(guests, 4, isGone.storage);
    }
    if (kind !== "acl") return fields;
    const target = placeOf(rightOf(entry).path);
    const [first = ""] = target.name.split("/");
    const isOnGone =
      (target.kind === "vms" && first !== "" && isGone.guest(first)) ||
      (target.kind === "nodes" && first !== "" && isGone.node(first)) ||
      (target.kind === "storage" && first !== "" && isGone.storage(first));
    return isOnGone ? undefined : fields;
  });
}

function withoutSome(
  fields: readonly string[],
  index: number,
  isGone: (id: string) => boolean,
): readonly string[] {
  const all = listOf(fields[index]);
  const staying = all.filter((id) => !isGone(id));
  return staying.length === all.length ? fields : fields.with(index, staying.join(","));
}

function entryOf(line: string): Entry | undefined {
  const fields = line.split(":");
  const [kind = "", name = ""] = fields.map((field) => trim(field));
  return /^(?:user|token|group|role|pool|acl)$/.test(kind) ? { kind, name, fields, line } : undefined;
}
