import { z } from "zod";
import { UserError } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Host, Reader } from "../../host/host.ts";
import { poll } from "../../host/run.ts";
import { pveshGet } from "../../pve/ask.ts";
import { changePve, readGuestNumbers, readPve } from "../../pve/files/pve-files.ts";
import {
  forgetRecord,
  formatOwed,
  IMPORT_RECORD,
  type ImportRecord,
  memberFor,
  readRecord,
  readRecords,
  setAside,
  writeRecord,
} from "../../pve/state/imports.ts";
import { AUTHORITY, readLeftCluster } from "../../pve/state/left-cluster.ts";
import {
  FOLDERS,
  type Guest,
  guestList,
  type Merge,
  mergePve,
  type PveChange,
  withoutChanges,
} from "./merge.ts";
import { withStorageIds } from "./storage-names.ts";
import { lookAtServers } from "./storage-servers.ts";

/** Whose configuration goes where. */
interface BringSpec {
  readonly node: string;
  readonly cluster: { readonly name: string; readonly members: readonly { readonly name: string }[] };
  /** Shells of other hosts: an earlier join may have left something in their cluster. */
  readonly others?: readonly Host[];
}

/** A guest whose number another one in the cluster has. */
export interface Clash extends Guest {
  /** The node that has the other one. */
  readonly on: string;
}

interface Planned {
  readonly merge: Merge;
  readonly clashes: readonly Clash[];
  /** In use in the cluster. */
  readonly numbers: ReadonlySet<string>;
  /** What other clusters still have of this host, in words. */
  readonly owed: readonly string[];
}

/** What becomes of this host's own guests and settings in the cluster of a member. Changes nothing. */
export async function planMerge(
  host: Reader,
  member: Reader,
  { node, cluster, others = [] }: BringSpec,
): Promise<Planned> {
  const [own, there, numbers, records, before, passwd = ""] = await Promise.all([
    readPve(host, node),
    readPve(member, node),
    readGuestNumbers(member),
    readRecords(host),
    readLeftCluster(host, member),
    host.text("/etc/passwd"),
  ]);
  const homes = await Promise.all(records.map((record) => memberFor(record, [member, ...others])));
  const putThere = records.filter((_, index) => homes[index] === member);
  const clean = putThere.reduce((files, { changes }) => withoutChanges(files, changes.flat()), there);
  const members = cluster.members.map(({ name }) => name);
  const accounts = new Set(passwd.split("\n").map((line) => line.replace(/:.*/, "")));
  const seen = await lookAtServers(host, member, clean.get("storage.cfg") ?? "");
  const merge = mergePve(own, clean, { node, members, accounts, before, seen });
  const clashes = merge.guests.flatMap((guest): Clash[] => {
    const on = numbers.get(guest.id);
    return on === undefined || on === node ? [] : [{ ...guest, on }];
  });
  const owed = records.filter((_, index) => homes[index] === undefined).map(formatOwed);
  return { merge, clashes, numbers: new Set(numbers.keys()), owed };
}

/**
 * Before the join: puts this host's guests and settings into the cluster, where their numbers are kept free from then
 * on. Gives the guests. Throws E_GUESTS and E_JOIN_FAILED; then nothing of it is left there.
 * Source: docs/facts/proxmox.md#joining-with-guests.
 */
export async function importIntoCluster(
  host: Host,
  member: Host,
  spec: BringSpec,
  doing: (words: string) => void,
): Promise<readonly Guest[]> {
  const { node, cluster } = spec;
  await revertImport(host, [member, ...(spec.others ?? [])]);
  await setAside(host);
  const { merge, clashes } = await planMerge(host, member, spec);
  assertNoClash(clashes, cluster.name);
  await assertIdle(host, node, merge);
  if (merge.changes.length === 0) return merge.guests;
  doing(`importing ${guestList(merge.guests.map(({ id }) => id)) ?? "this host's settings"}`);
  const authority = await member.text(AUTHORITY);
  await writeRecord(host, {
    cluster: cluster.name,
    ...(authority !== undefined && { authority }),
    node,
    changes: merge.changes.map((group) => [...group]),
    storages: [...merge.storages],
    at: Math.floor(clock.now() / 1000),
  });
  const change = {
    what: `put the guests and settings of ${node} into "${cluster.name}"`,
    undo: "tailmox up",
  };
  const trouble = await member.change(change, (writer) => changePve(writer, merge.changes));
  if (trouble.length === 0) return merge.guests;
  const left = await revertImport(host, [member]);
  throw new UserError(
    "E_JOIN_FAILED",
    `the guests and settings of ${node} could not be imported into "${cluster.name}"${left === undefined ? "" : `\n${left}`}`,
    { likely: trouble.slice(0, 5).join("\n"), fix: "nothing was changed on this host; run tailmox up again" },
  );
}

/**
 * After a join that did not come about: takes out of each cluster what was put there, by way of those of these members
 * that are in it. Gives in words what stays. Does nothing where nothing was put; what could not be done is left to the
 * next run.
 */
export async function revertImport(host: Host, members: readonly Host[]): Promise<string | undefined> {
  const left: string[] = [];
  for (const record of await readRecords(host)) {
    const member = await memberFor(record, members);
    if (member) left.push(...(await takeOut(host, member, record)));
  }
  return left.length === 0 ? undefined : left.join("\n");
}

async function takeOut(host: Host, member: Host, record: ImportRecord): Promise<string[]> {
  const { node, cluster } = record;
  const there = await readPve(member, node);
  const clean = withoutChanges(there, record.changes.flat());
  const back = record.changes.toReversed().map((group) =>
    group.map(({ path, was, is }): PveChange => {
      const now = there.get(path);
      // What it is now and cannot be told from what others wrote stays, and is said.
      return now === clean.get(path) ? { path, was: is, is: was } : { path, was: now, is: clean.get(path) };
    }),
  );
  const change = { what: `take the guests and settings of ${node} out of "${cluster}"`, undo: "tailmox up" };
  const trouble = await member.change(change, (writer) => changePve(writer, back, { goesOn: true }));
  // What somebody has changed since is his, and never goes by itself.
  const isDone = trouble.every((words) => words.endsWith("it was changed meanwhile"));
  if (isDone) await forgetRecord(host, record);
  if (trouble.length === 0) return [];
  return [
    `${member.name}: some of ${node}'s settings are still in "${cluster}": ${trouble.slice(0, 5).join("; ")}`,
  ];
}

/**
 * On the new member: what somebody changed in a guest between the copy and the join is in Proxmox's dump of this host's
 * own database, and is brought after it. Gives in words what came, undefined where nothing was brought.
 */
export async function finishImport(host: Host): Promise<string | undefined> {
  const record = await readRecord(host);
  // It may be a member of another cluster now: then the record tells what the first one still has.
  if (!record || !(await memberFor(record, [host]))) return undefined;
  const { node } = record;
  const put = new Map(record.changes.flat().map(({ path, is }) => [path, is]));
  const storages = new Map(record.storages);
  const changes = [...(await lastGuests(host, record.at))].flatMap(([id, last]): PveChange[] => {
    const folder = /^rootfs:/m.test(last) ? FOLDERS.lxc : FOLDERS.qemu;
    const path = `nodes/${node}/${folder}/${id}.conf`;
    const is = withStorageIds(last, storages);
    return is === put.get(path) ? [] : [{ path, was: put.get(path), is }];
  });
  let trouble: string[] = [];
  if (changes.length > 0) {
    const change = { what: "import the latest changes to guests", undo: "nothing" };
    // Writable some seconds after the quorum (docs/facts/proxmox.md#cluster-file-system).
    await poll(20_000, 2_000, async () => {
      trouble = await host.change(change, (writer) => changePve(writer, [changes], { goesOn: true }));
      return trouble.length === 0 ? true : undefined;
    });
  }
  const there = new Set(
    (
      await Promise.all(Object.values(FOLDERS).map((folder) => host.list(`/etc/pve/nodes/${node}/${folder}`)))
    ).flat(),
  );
  const ids = [...put.keys()].flatMap((path) => /\/(?:qemu-server|lxc)\/(\d+)\.conf$/.exec(path)?.[1] ?? []);
  const missing = ids.filter((id) => !there.has(`${id}.conf`));
  if (missing.length > 0 || trouble.length > 0) {
    throw new UserError("E_GUESTS", `not every guest of ${node} was imported completely`, {
      likely: [...missing.map((id) => `${id} is missing`), ...trouble].join("; "),
      fix: `check pvecm status, then run tailmox up again. If you have since changed or migrated these guests yourself, delete the record of the import: rm ${IMPORT_RECORD}`,
    });
  }
  await renameInDefaults(host, storages);
  await forgetRecord(host, record);
  if (ids.length === 0) return "settings";
  return `${ids.length === 1 ? "guest" : "guests"} ${ids.join(", ")}`;
}

/** The host's own defaults for backups lie outside of /etc/pve, and name storages, too. */
async function renameInDefaults(host: Host, storages: ReadonlyMap<string, string>): Promise<void> {
  const text = (await host.text(VZDUMP_CONF)) ?? "";
  const renamed = withStorageIds(text, storages);
  if (renamed === text) return;
  const change = { what: `update the renamed storages in ${VZDUMP_CONF}`, undo: "edit it" };
  await host.change(change, (writer) => writer.write(VZDUMP_CONF, renamed, 0o644));
}

const VZDUMP_CONF = "/etc/vzdump.conf";

/**
 * Proxmox's dump of the database that the join has replaced: the guests in it, by number. None where it could not make
 * one: that of an earlier join would bring old configurations back.
 */
async function lastGuests(reader: Reader, since: number): Promise<Map<string, string>> {
  const dump = (await reader.list(DUMPS))
    .filter((name) => Number(/^config-(\d+)\.sql\.gz$/.exec(name)?.[1] ?? 0) >= since)
    .at(-1);
  if (dump === undefined) return new Map();
  const { stdout } = await reader.run([...GUESTS_IN_DUMP, `${DUMPS}/${dump}`], { timeoutMs: 30_000 });
  const rows = stdout.matchAll(/^'(\d+)\.conf',X'([0-9A-Fa-f]*)'$/gm);
  return new Map([...rows].map(([, id = "", hex = ""]) => [id, Buffer.from(hex, "hex").toString("latin1")]));
}

const DUMPS = "/var/lib/pve-cluster/backup";
/** Prints nothing else of the dump, which has passwords in it. */
const GUESTS_IN_DUMP = ["zgrep", "-aohE", "'[0-9]+\\.conf',X'[0-9A-Fa-f]*'"] as const;

/** Throws E_GUESTS with each guest named. */
export function assertNoClash(clashes: readonly Clash[], cluster: string): void {
  if (clashes.length === 0) return;
  const words = clashes.map(
    ({ id, name, on }) => `${id}${name === "" ? "" : ` (${name})`}: ${on} also has a guest ${id}`,
  );
  const what =
    clashes.length === 1
      ? "a guest on this host has a VMID"
      : `${clashes.length} guests on this host have VMIDs`;
  throw new UserError("E_GUESTS", `${what} that "${cluster}" already uses`, {
    likely: words.join("\n"),
    fix: "shut down these guests, then assign free VMIDs and rename their disks: tailmox up --renumber",
  });
}

/**
 * Proxmox's own checks are off where a host with guests joins. Throws E_GUESTS for what a join must not interrupt, and
 * for what cannot come along.
 */
export async function assertIdle(
  reader: Reader,
  node: string,
  { guests, changes, obstacles }: Merge,
): Promise<void> {
  const locked = changes.flat().flatMap(({ path, is = "" }) => {
    const id = /^nodes\/.*\/(\d+)\.conf$/.exec(path)?.[1];
    const lock = /^lock:[ \t]*(\S+)/m.exec(is.split(/^\[/m)[0] ?? "")?.[1];
    return id === undefined || lock === undefined ? [] : [`guest ${id} is locked (${lock})`];
  });
  const busy = guests.length === 0 ? [] : await activeTasks(reader, node);
  const why = [...obstacles.map((words) => `${words} cannot be imported`), ...locked, ...busy];
  if (why.length === 0) return;
  throw new UserError("E_GUESTS", "this host cannot join in its current state", {
    likely: why.join("\n"),
    fix:
      obstacles.length > 0
        ? "remove them from this host and run tailmox up again; after the join, set them up again in the cluster"
        : "wait for the task to finish (to clear a stale lock: qm unlock VMID), then run tailmox up again",
  });
}

/** Such as a backup or a migration; the shell in the web page, in which tailmox may run, is a task, too. */
async function activeTasks(reader: Reader, node: string): Promise<string[]> {
  const tasks = await pveshGet(reader, tasksJson, `/nodes/${node}/tasks`, ["--source", "active"]);
  return tasks
    .filter(({ type, endtime }) => endtime === undefined && !/^(vnc|spice|term)/.test(type))
    .map(({ type, id }) => `a task is running: ${type}${id ? ` ${id}` : ""}`);
}

const tasksJson = z.array(
  z.object({
    type: z.string().regex(/^\w{1,40}$/),
    id: z
      .string()
      .regex(/^[\w.:-]{0,60}$/)
      .nullish()
      .catch(null),
    endtime: z.unknown().optional(),
  }),
);
