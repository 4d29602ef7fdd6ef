import { listOf } from "../../pve/files/section-file.ts";

/** One line of user.cfg, such as "pool:shop:All of it:100,101:disks:". */
export interface Entry {
  /** "user", "token", "group", "role", "pool" or "acl". */
  readonly kind: string;
  /** What it is about; of an "acl" whether it also holds below its path. */
  readonly name: string;
  /** As they stand between the colons, the kind first. */
  readonly fields: readonly string[];
  readonly line: string;
}

/** Each role holds for each of these users, groups ("@admins") and tokens. */
interface Right {
  readonly path: string;
  /** Also on what is below it. */
  readonly spreads: boolean;
  readonly who: readonly string[];
  readonly roles: readonly string[];
}

/** Read as Proxmox does, blanks around a field included: pve-access-control `src/PVE/AccessControl.pm`. */
export function parseUserConfig(text: string): Entry[] {
  return text.split("\n").flatMap((line) => entryOf(line) ?? []);
}

export function rightOf({ fields }: Entry): Right {
  const [, spreads = "", path = "", who, roles] = fields.map((field) => field.trim());
  return {
    path: `/${path.split("/").filter(Boolean).join("/")}`,
    spreads: spreads !== "" && spreads !== "0",
    who: listOf(who),
    roles: listOf(roles),
  };
}

/** One for each of its users and roles, to be compared. */
export function singleRights({ path, spreads, who, roles }: Right): string[] {
  return who.flatMap((one) => roles.map((role) => `${path} ${spreads} ${one} ${role}`));
}

/** What a right is on: "vms" and "100", "pool" and "shop/web", "" for everything. */
export function placeOf(path: string): { readonly kind: string; readonly name: string } {
  const [, kind = "", ...names] = path.split("/");
  return { kind, name: names.join("/") };
}

/** `undefined` takes a line out; what is given back as it was keeps every byte. */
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

/** What a host takes with it: names that somebody else may have next. */
interface IsGone {
  guest(id: string): boolean;
  node(name: string): boolean;
  storage(id: string): boolean;
}

/**
 * Without rights on what is gone, and without it in pools: they would hold for the next guest of that number, as Proxmox
 * itself takes them away with a guest.
 */
export function withoutGone(text: string, isGone: IsGone): string {
  return editUserConfig(text, (entry) => {
    const { kind, fields } = entry;
    if (kind === "pool") {
      const guests = withoutSome(fields, 3, isGone.guest);
      return withoutSome(guests, 4, isGone.storage);
    }
    if (kind !== "acl") return fields;
    const place = placeOf(rightOf(entry).path);
    const [first = ""] = place.name.split("/");
    const isOnGone =
      (place.kind === "vms" && first !== "" && isGone.guest(first)) ||
      (place.kind === "nodes" && first !== "" && isGone.node(first)) ||
      (place.kind === "storage" && first !== "" && isGone.storage(first));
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
  const [kind = "", name = ""] = fields.map((field) => field.trim());
  return /^(?:user|token|group|role|pool|acl)$/.test(kind) ? { kind, name, fields, line } : undefined;
}
