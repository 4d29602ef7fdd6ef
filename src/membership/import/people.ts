import { listOf } from "../../pve/files/section-file.ts";
import { freeId } from "./storages.ts";
import { type Entry, parseUserConfig } from "./user-config.ts";

/** What of a host's /etc/pve says who may do what. */
export interface UserFiles {
  readonly users: string;
  readonly passwords: string;
  readonly tokens: string;
  readonly secondFactors: string;
}

export interface Joiner {
  readonly node: string;
  /** The numbers of its guests: rights and pools may still name guests that it has no more, and the cluster has. */
  readonly guests: ReadonlySet<string>;
  /** The storages that only it has, by its id for them: what they are called in the cluster. */
  readonly storages: ReadonlyMap<string, string>;
  /** Login realms that ask the same directory on both sides, and those that are something else in the cluster. */
  readonly sameRealms: ReadonlySet<string>;
  readonly otherRealms: ReadonlySet<string>;
  /** Names in its /etc/passwd: with them people log in as users of the realm "pam", on the host itself. */
  readonly accounts: ReadonlySet<string>;
  /** user.cfg of this very cluster, as it was when this host left it; undefined where it never was in it. */
  readonly before: string | undefined;
}

/** Whom the joiner's users, groups, tokens and roles are in the cluster. */
export interface People {
  /** As rights name them: "bob@pve", "bob@pve!backup", "@admins". Who is missing here is somebody else there. */
  readonly names: ReadonlyMap<string, string>;
  /** A role's name in the cluster; undefined where it would be another one there. */
  readonly roleOf: (role: string) => string | undefined;
  readonly added: readonly NewEntry[];
  /** What gets another name, and what stays behind, in words. */
  readonly renamed: readonly string[];
  readonly left: readonly string[];
}

type NewEntry = Pick<Entry, "kind" | "name" | "fields">;

export type Side = UserFiles & { readonly entries: readonly Entry[] };

/** What becomes of one entry: its name in the cluster, or why it stays behind; neither where that was said already. */
interface Verdict {
  readonly now?: string;
  readonly isNew?: boolean;
  readonly why?: string;
}

/**
 * A user of one name is the same person where both sides have a secret in common (a password's hash has a salt, and a
 * token's secret is random), ask the same directory, or were one cluster before. Everybody else gets nothing by his name,
 * and whom the cluster has deleted since this host left it does not come back.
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
  const settle = (
    kind: string,
    judge: (entry: Entry) => Verdict,
    put: (name: string, now: string) => void,
  ) => {
    for (const entry of own.entries.filter((one) => one.kind === kind)) {
      const { now, isNew, why } = judge(entry);
      if (why !== undefined) left.push(`${KINDS[kind] ?? kind} ${entry.name}: ${why}`);
      if (now === undefined) continue;
      put(entry.name, now);
      if (now !== entry.name) renamed.push(`${kind} "${entry.name}" becomes "${now}"`);
      if (isNew) added.push({ kind, name: now, fields: entry.fields.with(1, now) });
    }
  };
  settle(
    "user",
    (entry) => judgeUser(entry, sides),
    (name, now) => names.set(name, now),
  );
  settle(
    "token",
    (entry) => judgeToken(entry, sides, names),
    (name, now) => names.set(name, now),
  );
  const isStranger = (user: string) => !names.has(user);
  settle(
    "group",
    (entry) => judgeList(entry, sides, isStranger),
    (name, now) => names.set(`@${name}`, `@${now}`),
  );
  settle(
    "role",
    (entry) => judgeList(entry, sides),
    (name, now) => roles.set(name, now),
  );
  return {
    names,
    // Proxmox's own roles stand in no file.
    roleOf: (role) => roles.get(role) ?? (sides.theirs.has(`role:${role}`) ? undefined : role),
    // Rights of strangers in a group would be rights of those who have their names.
    added: added.map((entry) =>
      entry.kind === "group"
        ? {
            ...entry,
            fields: entry.fields.with(
              2,
              listOf(entry.fields[2])
                .filter((one) => names.has(one))
                .join(","),
            ),
          }
        : entry,
    ),
    renamed,
    left,
  };
}

const KINDS: Readonly<Record<string, string>> = { token: "API token" };

interface Sides {
  readonly own: Side;
  readonly cluster: Side;
  readonly joiner: Joiner;
  /** Of the cluster now, and of when this host left it, by kind and name: "user:bob@pve". */
  readonly theirs: ReadonlyMap<string, Entry>;
  readonly before: ReadonlyMap<string, Entry>;
  /** Users and tokens with the same secret on both sides. */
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

/** A group of users, or a role of privileges. Another one of the same name gets the joiner's name behind its own. */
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

/** Password hashes by "bob@pve", secrets of tokens by "bob@pve!backup". */
function secretsOf({ passwords, tokens }: UserFiles): ReadonlyMap<string, string> {
  const hashes = passwords.split("\n").map((line) => {
    const [user = "", hash = ""] = line.trim().split(":");
    return [`${user}@pve`, hash] as const;
  });
  const secrets = tokens.split("\n").map((line) => {
    const [token = "", secret = ""] = line.trim().split(" ");
    return [token, secret] as const;
  });
  return new Map([...hashes, ...secrets].filter(([, secret]) => secret !== ""));
}
