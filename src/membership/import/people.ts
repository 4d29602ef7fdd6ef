import { trim } from "../../host/unix-text.ts";
import { listOf } from "../../pve/files/section-file.ts";
import { type Entry, parseUserConfig } from "../../pve/files/user-config.ts";
import type { PlanLines } from "./format.ts";
import { freeId } from "./storages.ts";

/** The files in /etc/pve that define users and their permissions. */
export interface UserFiles {
  readonly users: string;
  readonly passwords: string;
  readonly tokens: string;
}

export interface Joiner {
  readonly node: string;
  /**
   * The VMIDs of the host's guests. Its permissions and pools may still name deleted guests whose VMIDs the cluster
   * uses.
   */
  readonly guests: ReadonlySet<string>;
  /** Maps the storages that only the host has to their IDs in the cluster. */
  readonly storages: ReadonlyMap<string, string>;
  /** The realms that use the same directory on both sides, and those that may use a different one in the cluster. */
  readonly sameRealms: ReadonlySet<string>;
  readonly otherRealms: ReadonlySet<string>;
  /** The account names in the host's /etc/passwd, which can log in on that node through the realm "pam". */
  readonly accounts: ReadonlySet<string>;
  /** The cluster's user.cfg from when this host left it, or undefined if it never was a node of this cluster. */
  readonly before: string | undefined;
}

/** The identities of the host's users, groups, tokens and roles in the cluster. */
export interface People extends Pick<PlanLines, "renamed" | "left"> {
  /**
   * Names are written as in permissions: "bob@pve", "bob@pve!backup", "@admins". A name that is missing here is not
   * imported.
   */
  readonly names: ReadonlyMap<string, string>;
  /** A role's name in the cluster, or undefined if that name is a different role there. */
  readonly roleOf: (role: string) => string | undefined;
  readonly added: readonly NewEntry[];
}

type NewEntry = Pick<Entry, "kind" | "name" | "fields">;

export type Side = UserFiles & { readonly entries: readonly Entry[] };

/** An entry's name in the cluster, or why it is not imported. Both are absent if the reason was already reported. */
interface Verdict {
  readonly now?: string;
  readonly isNew?: boolean;
  readonly why?: string;
}

/**
 * Two users of the same name are the same person only if they share a secret (password hashes are salted, and token
 * secrets are random), use the same directory, or were in the same cluster before. Otherwise the name grants nothing. A
 * user whom the cluster has deleted since this host left is not restored.
 */
export function whoIsWho(own: Side, cluster: Side, joiner: Joiner): People {
  const sides: Sides = {
    ...{ own, cluster, joiner },
    theirs: byName(cluster.entries),
    before: byName(parseUserConfig(joiner.before ?? "")),
    shared: sharedSecrets(own, cluster),
  };
  const names = new Map<string, string>();
  const roles = new Map<string, string>();
  const added: NewEntry[] = [];
  const renamed: string[] = [];
  const left: string[] = [];
  const settle = (kind: string, into: Map<string, string>, judge: (entry: Entry) => Verdict) => {
    // Permissions write a group as "@name".
    const prefix = kind === "group" ? "@" : "";
    for (const entry of own.entries.filter((one) => one.kind === kind)) {
      const { now, isNew, why } = judge(entry);
      if (why !== undefined) left.push(`${KINDS[kind] ?? kind} ${entry.name}: ${why}`);
      if (now === undefined) continue;
      into.set(prefix + entry.name, prefix + now);
      if (now !== entry.name) renamed.push(`${kind} "${entry.name}" becomes "${now}"`);
      if (isNew) added.push({ kind, name: now, fields: entry.fields.with(1, now) });
    }
  };
  settle("user", names, (entry) => judgeUser(entry, sides));
  settle("token", names, (entry) => judgeToken(entry, sides, names));
  settle("group", names, (entry) => judgeList(entry, sides, (user) => !names.has(user)));
  settle("role", roles, (entry) => judgeList(entry, sides));
  // Users who are not imported leave their groups, or the cluster's users of those names would get the permissions.
  const withoutStrangers = (entry: NewEntry): NewEntry => {
    const users = listOf(entry.fields[2]).filter((user) => names.has(user));
    return { ...entry, fields: entry.fields.with(2, users.join(",")) };
  };
  return {
    names,
    // Proxmox's built-in roles are in no file.
    roleOf: (role) => roles.get(role) ?? (sides.theirs.has(`role:${role}`) ? undefined : role),
    added: added.map((entry) => (entry.kind === "group" ? withoutStrangers(entry) : entry)),
    renamed,
    left,
  };
}

export const KINDS: Readonly<Record<string, string>> = { token: "API token" };

interface Sides {
  readonly own: Side;
  readonly cluster: Side;
  readonly joiner: Joiner;
  /** The cluster's entries now and when this host left it, by keys such as "user:bob@pve". */
  readonly theirs: ReadonlyMap<string, Entry>;
  readonly before: ReadonlyMap<string, Entry>;
  /** The users and tokens that have the same secret on both sides. */
  readonly shared: readonly string[];
}

function judgeUser({ name }: Entry, { joiner, theirs, before, shared }: Sides): Verdict {
  const key = `user:${name}`;
  const realm = name.split("@").at(-1) ?? "";
  if (name === "root@pam") return { now: name };
  if (theirs.has(key)) {
    const isSame =
      before.has(key) ||
      joiner.sameRealms.has(realm) ||
      shared.some((one) => one === name || one.startsWith(`${name}!`));
    return isSame
      ? { now: name }
      : {
          why: "the cluster's user of this name may be a different person, and gets no permissions on this host's guests",
        };
  }
  if (before.has(key)) return { why: "the cluster has deleted this user" };
  if (joiner.otherRealms.has(realm))
    return { why: `the cluster's authentication realm "${realm}" may use a different directory` };
  return { now: name, isNew: true };
}

function judgeToken(
  { name }: Entry,
  { theirs, before, shared }: Sides,
  users: ReadonlyMap<string, string>,
): Verdict {
  const key = `token:${name}`;
  const [user = ""] = name.split("!");
  if (theirs.has(key) && (before.has(key) || shared.includes(name))) return { now: name };
  if (user === "root@pam") return { why: "it would have root access to the whole cluster" };
  if (!users.has(user))
    return theirs.has(`user:${user}`) ? { why: `it would act as the cluster's ${user}` } : {};
  if (theirs.has(key)) return { why: "the cluster has a different one with the same name" };
  return before.has(key) ? { why: "the cluster has deleted it" } : { now: name, isNew: true };
}

/** Judges a group or a role. If the cluster has a different one of that name, it gets the host's name as a suffix. */
function judgeList(
  { kind, name, fields }: Entry,
  { own, cluster, joiner, theirs, before }: Sides,
  isStranger: (one: string) => boolean = () => false,
): Verdict {
  const listed = (entry: Entry | undefined) => entry && listOf(entry.fields[2]).sort().join(",");
  const all = listOf(fields[2]);
  const mine = all.toSorted().join(",");
  const there = listed(theirs.get(`${kind}:${name}`));
  const was = listed(before.get(`${kind}:${name}`));
  if (there === undefined) return { now: name, isNew: true };
  if (was !== undefined)
    return {
      now: name,
      ...(mine !== was &&
        mine !== there && { why: "changed on this host since it left; the cluster's version applies" }),
    };
  if (mine === there && !all.some(isStranger)) return { now: name };
  const mark = `${name}-${joiner.node}`;
  if (mine === listed(theirs.get(`${kind}:${mark}`)) && !all.some(isStranger)) return { now: mark };
  const taken = new Set(
    [...cluster.entries, ...own.entries].flatMap((one) => (one.kind === kind ? [one.name] : [])),
  );
  return { now: freeId(mark, (id) => taken.has(id)), isNew: true };
}

function byName(entries: readonly Entry[]): ReadonlyMap<string, Entry> {
  return new Map(entries.map((entry) => [`${entry.kind}:${entry.name}`, entry]));
}

function sharedSecrets(own: UserFiles, cluster: UserFiles): string[] {
  const theirs = secretsOf(cluster);
  return [...secretsOf(own)].flatMap(([name, secret]) => (theirs.get(name) === secret ? [name] : []));
}

/** Maps users such as "bob@pve" to their password hashes, and tokens such as "bob@pve!backup" to their secrets. */
function secretsOf({ passwords, tokens }: UserFiles): ReadonlyMap<string, string> {
  const hashes = passwords.split("\n").map((line) => {
    const [user = "", hash = ""] = trim(line).split(":");
    return [`${user}@pve`, hash] as const;
  });
  const secrets = tokens.split("\n").map((line) => {
    const [token = "", secret = ""] = trim(line).split(" ");
    return [token, secret] as const;
  });
  return new Map([...hashes, ...secrets].filter(([, secret]) => secret !== ""));
}
