import {
  editSections,
  listOf,
  parseSections,
  putSections,
  type SectionEdit,
  setting,
} from "../../pve/files/section-file.ts";
import { oldJobs } from "../import/old-jobs.ts";
import { storagesNamedIn } from "../import/storage-names.ts";
import { isFor, storageOfSecret } from "../import/storages.ts";
import { editUserConfig, parseUserConfig, placeOf, rightOf, withoutGone } from "../import/user-config.ts";
import { keyIn } from "../root-keys.ts";

/** A file of /etc/pve as its database has it: the path without the folder, and the text where it was asked for. */
interface PveFile {
  readonly path: string;
  readonly text: string | null;
}

/** What of a cluster's /etc/pve stays with a host that leaves it. */
interface OwnPart {
  readonly drop: ReadonlySet<string>;
  /** New texts, by path. */
  readonly change: ReadonlyMap<string, string>;
}

/** The files whose text decides, or is changed. */
export const READ_FILES = [
  "storage.cfg",
  "jobs.cfg",
  "vzdump.cron",
  "user.cfg",
  "priv/authorized_keys",
] as const;

/**
 * Keeps what is the host's own, and what all members shared and it may need: its guests, storages, users, tokens. The
 * others' guests and keys go, and so does all that would bind it to them: HA that still knew their guests started one of
 * them on such a host (docs/facts/proxmox.md#leaving-a-cluster). `rootKeys` are those of the others' roots.
 */
export function ownPart(files: readonly PveFile[], node: string, rootKeys: readonly string[]): OwnPart {
  const paths = files.map(({ path }) => path);
  const textOf = (wanted: string) => files.find(({ path }) => path === wanted)?.text ?? "";
  const others = new Set(paths.flatMap((path) => /^nodes\/([^/]+)\//.exec(path)?.[1] ?? []));
  others.delete(node);
  const guests = new Set(
    paths.flatMap((path) => (path.startsWith(`nodes/${node}/`) ? (GUEST.exec(path)?.[1] ?? []) : [])),
  );
  const all = parseSections(textOf("storage.cfg"));
  const storages = new Set(["local", ...all.filter((one) => isFor(one, node)).map(({ id }) => id)]);
  const isKept = (path: string) => {
    const [, firewallOf] = /^firewall\/(\d+)\.fw$/.exec(path) ?? [];
    const secretOf = storageOfSecret(
      path,
      all.map(({ id }) => id),
    );
    if (BONDS.some((bond) => bond.test(path)) || keysOf(node).includes(path)) return false;
    if ([...others].some((other) => path.startsWith(`nodes/${other}/`))) return false;
    if (firewallOf !== undefined) return guests.has(firewallOf);
    return secretOf === undefined || storages.has(secretOf);
  };
  const users = ownUsers(textOf("user.cfg"), node, guests, storages);
  const pools = new Set(poolsOf(users).map(([name]) => name));
  const here = { node, guests, storages, pools };
  const wanted = new Map([
    ["storage.cfg", ownStorages(textOf("storage.cfg"), node)],
    ["jobs.cfg", ownJobs(textOf("jobs.cfg"), here)],
    ["vzdump.cron", ownLines(textOf("vzdump.cron"), here)],
    ["user.cfg", users],
    ["priv/authorized_keys", ownKeys(textOf("priv/authorized_keys"), others, rootKeys)],
  ]);
  const changed = [...wanted].filter(([path, text]) => paths.includes(path) && text !== textOf(path));
  return { drop: new Set(paths.filter((path) => !isKept(path))), change: new Map(changed) };
}

const GUEST = /\/(?:qemu-server|lxc)\/(\d+)\.conf$/;

/** The keys and certificates in /etc/pve that a node shares with its cluster: `pvecm updatecerts` makes new ones. */
export function keysOf(node: string): string[] {
  return [
    ...["priv/authkey.key", "authkey.pub", "authkey.pub.old", "pve-www.key"],
    ...["priv/pve-root-ca.key", "priv/pve-root-ca.srl", "pve-root-ca.pem"],
    ...[`nodes/${node}/pve-ssl.key`, `nodes/${node}/pve-ssl.pem`],
  ];
}

/** The cluster itself, and what only it needs. */
const BONDS = [
  /^corosync\.conf/,
  /^ha\//,
  /^replication\.cfg$/,
  /^tailmox-(?:tune\.json|takeovers\.json|ha-disarmed)$/,
  /^tailmox-moves\//,
  /^priv\/lock\//,
  /^priv\/known_hosts$/,
  /^nodes\/[^/]+\/lrm_status/,
];

function ownStorages(text: string, node: string): string {
  return editSections(text, (storage) => {
    if (!isFor(storage, node)) return undefined;
    return [undefined, node].includes(setting(storage, "nodes")) ? {} : { nodes: node };
  });
}

interface Here {
  readonly node: string;
  readonly guests: ReadonlySet<string>;
  readonly storages: ReadonlySet<string>;
  readonly pools: ReadonlySet<string>;
}

/**
 * Backup jobs that can do something here. One whose storage or pool is not here any more would fail each night; a number
 * that is excluded would keep another guest from being backed up later.
 */
function ownJobs(text: string, { node, guests, storages, pools }: Here): string {
  return editSections(text, (job): SectionEdit => {
    if (job.type !== "vzdump") return {};
    const own = (key: string) => listOf(setting(job, key)).filter((id) => guests.has(id));
    const [storage = "local", pool, jobNode = node] = ["storage", "pool", "node"].map((key) =>
      setting(job, key),
    );
    const isOthers = setting(job, "vmid") !== undefined && own("vmid").length === 0;
    if (jobNode !== node || isOthers || !storages.has(storage) || (pool !== undefined && !pools.has(pool)))
      return undefined;
    const changed = (key: string, without: string | null) =>
      own(key).length === listOf(setting(job, key)).length ? {} : { [key]: own(key).join(",") || without };
    return {
      ...changed("vmid", null),
      ...changed("exclude", null),
      ...(setting(job, "exclude") !== undefined && { all: "1" }),
      ...(storagesNamedIn(job).some((id) => !storages.has(id)) && { fleecing: null }),
    };
  });
}

/** The same for jobs that cron runs: `30 2 * * *  root vzdump 100 101 --storage nas`. */
function ownLines(text: string, here: Here): string {
  const lines = text.split("\n").flatMap((line) => {
    const { jobs } = oldJobs(line);
    if (jobs.length > 0 && ownJobs(putSections("", jobs), here) === "") return [];
    const isOwn = (id: string) => here.guests.has(id.trim());
    return [
      line.replace(/(?<=vzdump)(?:\s+\d+)+/, (ids) =>
        ids
          .split(/(?=\s)/)
          .filter(isOwn)
          .join(""),
      ),
    ];
  });
  return lines.join("\n");
}

/**
 * Rights on a number would be rights on another guest later. Pools that had only others' guests go, with the rights on
 * them: this host would bring them into the next cluster that it joins.
 */
function ownUsers(
  text: string,
  node: string,
  guests: ReadonlySet<string>,
  storages: ReadonlySet<string>,
): string {
  const own = withoutGone(text, {
    guest: (id) => !guests.has(id),
    node: (name) => name !== node,
    storage: (id) => !storages.has(id),
  });
  const before = new Map(poolsOf(text));
  const pools = poolsOf(own);
  const kept = pools.flatMap(([name, isEmpty]) => (isEmpty && before.get(name) === false ? [] : [name]));
  const isLeft = (pool: string) => !kept.some((name) => name === pool || name.startsWith(`${pool}/`));
  const emptied = new Set(pools.flatMap(([name]) => (isLeft(name) ? [name] : [])));
  return editUserConfig(own, (entry) => {
    const { kind, name } = entry.kind === "acl" ? placeOf(rightOf(entry).path) : entry;
    return kind === "pool" && emptied.has(name) ? undefined : entry.fields;
  });
}

/** Each with whether no guest is in it. */
function poolsOf(text: string): (readonly [name: string, isEmpty: boolean])[] {
  return parseUserConfig(text).flatMap(({ kind, name, fields }) =>
    kind === "pool" ? [[name, listOf(fields[3]).length === 0] as const] : [],
  );
}

function ownKeys(text: string, others: ReadonlySet<string>, rootKeys: readonly string[]): string {
  const isTheirs = (line: string) =>
    rootKeys.includes(keyIn(line) ?? "") || others.has(/ root@(\S+)$/.exec(line)?.[1] ?? "");
  return text
    .split("\n")
    .filter((line) => !isTheirs(line) && !/ tailmox admit-\w+$/.test(line))
    .join("\n");
}
