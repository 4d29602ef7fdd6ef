import { trim, unix } from "../../host/unix-text.ts";
import { storageOfSecret } from "../../pve/files/pve-files.ts";
import {
  editSections,
  listOf,
  parseSections,
  putSections,
  type SectionEdit,
  setting,
} from "../../pve/files/section-file.ts";
import {
  editUserConfig,
  parseUserConfig,
  placeOf,
  rightOf,
  withoutGone,
} from "../../pve/files/user-config.ts";
import { withSettings } from "../../pve/guests/edit-config.ts";
import { isConfiguredFor } from "../../pve/guests/storage.ts";
import { storagesNamedIn } from "../../pve/guests/storage-names.ts";
import { withoutDashboardNotes } from "../../pve/notes.ts";
import { pathsDeletedBy, planMigrationRevert } from "../../state/registry/clean-up.ts";
import { isOwnJob } from "../../storage/archives/jobs.ts";
import { oldJobs } from "../import/jobs.ts";
import { keyIn } from "../root-keys.ts";
import { keysOf } from "../shared-steps.ts";

/** A file in the database of /etc/pve. The path is relative, and only READ_FILES have a text. */
interface PveFile {
  readonly path: string;
  readonly text: string | null;
}

/** How a cluster's /etc/pve becomes that of the leaving host. */
interface OwnPart {
  readonly drop: ReadonlySet<string>;
  /** New texts, by path. */
  readonly change: ReadonlyMap<string, string>;
}

/** The files whose text is needed or changed. */
export const READ_FILES = [
  "storage.cfg",
  "jobs.cfg",
  "vzdump.cron",
  "user.cfg",
  "priv/authorized_keys",
  "datacenter.cfg",
  "tailmox-bandwidth.json",
] as const;

/**
 * Keeps the host's own guests, and the shared storages, users and tokens that it may need. It drops the other nodes'
 * guests and keys, and everything that would tie the host to them: HA that still knew their guests has started one of
 * them on such a host (docs/dev/facts/proxmox.md#leaving-a-cluster). `rootKeys` are the other nodes' root keys.
 */
export function ownPart(
  files: readonly PveFile[],
  node: string,
  rootKeys: readonly string[],
  heldBack: readonly string[] = [],
): OwnPart {
  const paths = files.map(({ path }) => path);
  const textOf = (wanted: string) => files.find(({ path }) => path === wanted)?.text ?? "";
  const others = new Set(paths.flatMap((path) => /^nodes\/([^/]+)\//.exec(path)?.[1] ?? []));
  others.delete(node);
  const guests = new Set(
    paths.flatMap((path) => (path.startsWith(`nodes/${node}/`) ? (GUEST.exec(path)?.[1] ?? []) : [])),
  );
  const all = parseSections(textOf("storage.cfg"));
  const storages = new Set(["local", ...all.filter((one) => isConfiguredFor(one, node)).map(({ id }) => id)]);
  const record = paths.includes("tailmox-bandwidth.json") ? textOf("tailmox-bandwidth.json") : undefined;
  const migration = planMigrationRevert(textOf("datacenter.cfg"), record);
  const isKept = (path: string) => {
    if (isClusterRecord(path)) return path === "tailmox-bandwidth.json" && migration.kind === "unknown";
    const [, firewallOf] = /^firewall\/(\d+)\.fw$/.exec(path) ?? [];
    const secretOf = storageOfSecret(
      path,
      all.map(({ id }) => id),
    );
    if (CLUSTER_ONLY.some((pattern) => pattern.test(path)) || keysOf(node).includes(path)) return false;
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
    [
      "datacenter.cfg",
      withoutDashboardNotes(migration.kind === "revert" ? migration.datacenter : textOf("datacenter.cfg")),
    ],
    ["priv/authorized_keys", ownKeys(textOf("priv/authorized_keys"), others, rootKeys)],
    // If pve-guests is still waiting for quorum, it starts them as soon as the host is standalone.
    ...paths
      .filter((path) => heldBack.includes(GUEST.exec(path)?.[1] ?? ""))
      .map((path) => [path, withSettings(textOf(path), new Map([["onboot", "0"]]))] as const),
  ]);
  const changed = [...wanted].filter(([path, text]) => paths.includes(path) && text !== textOf(path));
  return { drop: new Set(paths.filter((path) => !isKept(path))), change: new Map(changed) };
}

const GUEST = /\/(?:qemu-server|lxc)\/(\d+)\.conf$/;

/** Proxmox's files that only a cluster needs. */
const CLUSTER_ONLY = [
  /^corosync\.conf/,
  // pmxcfs gives the host a new ID when it starts without one (docs/dev/facts/proxmox.md#cluster-file-system).
  /^cluster-id$/,
  /^ha\//,
  /^replication\.cfg$/,
  /^priv\/lock\//,
  /^priv\/known_hosts$/,
  /^nodes\/[^/]+\/lrm_status/,
];

/** Whether the registry has `leave` delete this path, which includes unfinished versions of such a file. */
export function isClusterRecord(path: string): boolean {
  const absolute = `/etc/pve/${path}`;
  return pathsDeletedBy("leave").some(
    (own) => `${absolute}/`.startsWith(`${own}/`) || absolute.startsWith(`${own}.`),
  );
}

function ownStorages(text: string, node: string): string {
  return editSections(text, (storage) => {
    if (!isConfiguredFor(storage, node)) return undefined;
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
 * Keeps the backup jobs that can still run here. One whose storage or pool is gone would fail every night, and an
 * excluded VMID would keep a future guest from being backed up.
 */
function ownJobs(text: string, { node, guests, storages, pools }: Here): string {
  return editSections(text, (job): SectionEdit => {
    if (job.type !== "vzdump") return {};
    if (isOwnJob(job)) return undefined;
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

/** The same for the jobs of vzdump.cron, such as `30 2 * * *  root vzdump 100 101 --storage nas`. */
function ownLines(text: string, here: Here): string {
  const lines = text.split("\n").flatMap((line) => {
    const { jobs } = oldJobs(line);
    if (jobs.length > 0 && ownJobs(putSections("", jobs), here) === "") return [];
    const isOwn = (id: string) => here.guests.has(trim(id));
    return [
      line.replace(unix(/(?<=vzdump)(?:\s+\d+)+/), (ids) =>
        ids
          .split(unix(/(?=\s)/))
          .filter(isOwn)
          .join(""),
      ),
    ];
  });
  return lines.join("\n");
}

/**
 * Permissions on a VMID would later apply to another guest. Pools that had only other nodes' guests are dropped with
 * their permissions, because this host would import them into the next cluster that it joins.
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

function poolsOf(text: string): (readonly [name: string, isEmpty: boolean])[] {
  return parseUserConfig(text).flatMap(({ kind, name, fields }) =>
    kind === "pool" ? [[name, listOf(fields[3]).length === 0] as const] : [],
  );
}

function ownKeys(text: string, others: ReadonlySet<string>, rootKeys: readonly string[]): string {
  const isTheirs = (line: string) =>
    rootKeys.includes(keyIn(line) ?? "") || others.has(unix(/ root@(\S+)$/).exec(line)?.[1] ?? "");
  return text
    .split("\n")
    .filter((line) => !isTheirs(line) && !/ tailmox admit-\w+$/.test(line))
    .join("\n");
}
