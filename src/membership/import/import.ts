import { throwAll, UserError } from "../../errors.ts";
import { formatGuests } from "../../format.ts";
import { advised } from "../../host/advised.ts";
import { clock } from "../../host/clock.ts";
import type { Host, Reader } from "../../host/host.ts";
import { pollUntil } from "../../host/run.ts";
import { unix } from "../../host/unix-text.ts";
import { readGuestNumbers, readPve } from "../../pve/files/pve-files.ts";
import { changePve, type PveChange } from "../../pve/files/write.ts";
import { parseGuestConfig } from "../../pve/guests/config.ts";
import { configFolders, relativeConfigPath } from "../../pve/guests/guest.ts";
import { renameInBackupDefaults, VZDUMP_CONF, withStorageIds } from "../../pve/guests/storage-names.ts";
import { readTakenUids, withoutTakenUid } from "../../pve/guests/taken-uids.ts";
import { uidOf } from "../../pve/guests/uid.ts";
import { parseVmidRules, USED_VMIDS, type VmidRules, withUsedVmids } from "../../pve/guests/vmids.ts";
import { AUTHORITY_PATH } from "../../pve/web-certificate.ts";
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
} from "../../state/records/imports.ts";
import { readLeftCluster } from "../../state/records/left-cluster.ts";
import { type ArchiveSurvey, protectArchives } from "./archives.ts";
import { vmidsInJobs } from "./jobs.ts";
import { type Guest, guestList, type Merge, mergePve, withoutChanges } from "./merge.ts";
import { readOtherFiles } from "./not-imported.ts";
import { type Clash, clashError, importObstacles } from "./obstacles.ts";
import { probeServers } from "./storage-servers.ts";

/**
 * The import of a joining host's guests and settings, which a join would otherwise erase
 * (docs/dev/facts/proxmox.md#joining-with-guests).
 *
 * Before the join, `importIntoCluster` records the planned changes on the host and then writes them to the cluster. If
 * the join succeeds, `finishImport` adds what has changed meanwhile, protects archives and deletes the record. If it fails, `revertImport`
 * undoes the recorded changes. A record that could not be reverted stays for the next run.
 */

interface ImportSpec {
  readonly node: string;
  readonly cluster: { readonly name: string; readonly members: readonly { readonly name: string }[] };
  /** Other hosts, in whose clusters an earlier join may have left something. */
  readonly others?: readonly Host[];
  /** It is made once for the plan, because listing the storages could use up the time that the join has. */
  readonly archives?: ArchiveSurvey | undefined;
}

interface Planned {
  readonly merge: Merge;
  readonly clashes: readonly Clash[];
  /** The VMIDs that the cluster uses. */
  readonly numbers: ReadonlySet<string>;
  /** The VMIDs that have archives or that a backup job names, even if their guests are gone. */
  readonly backedUp: readonly string[];
  /** The cluster's rules for new VMIDs, with those that either side has used. */
  readonly rules: VmidRules;
  /** Messages about what unreachable clusters still have of this host. */
  readonly owed: readonly string[];
}

/** Plans the import into the cluster of `member`. It changes nothing. */
export async function planMerge(
  host: Reader,
  member: Reader,
  { node, cluster, others = [], archives }: ImportSpec,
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
  const accounts = new Set(passwd.split("\n").map((line) => line.replace(unix(/:.*/), "")));
  const seen = await probeServers(host, member, clean.get("storage.cfg") ?? "");
  const uids = await readOtherUids(member, node, own.values());
  const [ownDefaults = "", theirs = ""] = await Promise.all(
    [host, member].map((one) => one.text(VZDUMP_CONF)),
  );
  const merge = mergePve(own, clean, {
    ...{ node, members, accounts, before, seen, uids },
    numbers: [...numbers].flatMap(([id, home]) => (home === node ? [] : id)),
    defaults: { own: ownDefaults, theirs },
    common: archives?.common,
  });
  const used = withUsedVmids(clean.get(USED_VMIDS) ?? "", own.get(USED_VMIDS) ?? "");
  const rules = parseVmidRules(clean.get("datacenter.cfg") ?? "", used);
  const clashes = merge.guests.flatMap((guest): Clash[] => {
    const on = numbers.get(guest.id);
    return on === undefined || on === node ? [] : [{ ...guest, on }];
  });
  const owed = records.filter((_, index) => homes[index] === undefined).map(formatOwed);
  const left = [...merge.left, ...(await readOtherFiles(host, node, own))];
  const holds = [...merge.holds, ...(archives?.holds ?? [])];
  const inJobs = [own, clean].flatMap((files) =>
    vmidsInJobs(files.get("jobs.cfg"), files.get("vzdump.cron")),
  );
  const backedUp = [...inJobs, ...(archives?.vmids ?? [])];
  return {
    merge: { ...merge, left, holds },
    clashes,
    numbers: new Set(numbers.keys()),
    backedUp,
    rules,
    owed,
  };
}

/** The uids on the cluster's other nodes. They are not read unless one of `texts` has a uid. */
async function readOtherUids(member: Reader, node: string, texts: Iterable<string>): Promise<Set<string>> {
  const hasUids = [...texts].some((text) => uidOf(parseGuestConfig(text)) !== undefined);
  return hasUids ? readTakenUids(member, (_, home) => home === node) : new Set();
}

/**
 * Writes this host's guests and settings to the cluster before the join, which also reserves their VMIDs, and returns
 * the guests. On E_GUESTS or E_JOIN_FAILED the changes have been reverted.
 */
export async function importIntoCluster(
  host: Host,
  member: Host,
  spec: ImportSpec,
  onProgress: (message: string) => void,
): Promise<readonly Guest[]> {
  const { node, cluster } = spec;
  await revertImport(host, [member, ...(spec.others ?? [])]);
  await setAside(host);
  const { merge, clashes } = await planMerge(host, member, spec);
  throwAll([clashError(clashes, cluster.name), ...(await importObstacles(host, node, merge))]);
  const archives = (spec.archives?.endangered ?? []).map((one) =>
    one.node === node
      ? { node, volid: one.volid.replace(/^[^:]+/, (id) => merge.storages.get(id) ?? id) }
      : one,
  );
  if (merge.changes.length + archives.length === 0) return merge.guests;
  onProgress(`importing ${guestList(merge.guests.map(({ id }) => id)) ?? "this host's settings"}`);
  const authority = await member.text(AUTHORITY_PATH);
  await writeRecord(host, {
    cluster: cluster.name,
    ...(authority !== undefined && { authority }),
    node,
    changes: merge.changes.map((group) => [...group]),
    storages: [...merge.storages],
    ...(archives.length > 0 && { archives }),
    at: Math.floor(clock.now() / 1000),
  });
  const change = {
    what: `put the guests and settings of ${node} into "${cluster.name}"`,
    undo: "tailmox up",
  };
  const failures = await member.change(change, (writer) => changePve(writer, merge.changes));
  if (failures.length === 0) return merge.guests;
  const left = await revertImport(host, [member]);
  throw new UserError(
    "E_JOIN_FAILED",
    `the guests and settings of ${node} could not be imported into "${cluster.name}"${left === undefined ? "" : `\n${left}`}`,
    {
      likely: reasonsOf(failures.slice(0, 5)).join("\n"),
      fix: `nothing was changed on this host; run ${advised("up")} again`,
    },
  );
}

/**
 * Reverts each recorded import through one of these hosts that is in its cluster, and returns a message about anything
 * that remains. What fails is left to the next run.
 */
export async function revertImport(host: Host, members: readonly Host[]): Promise<string | undefined> {
  const left: string[] = [];
  for (const record of await readRecords(host)) {
    const member = await memberFor(record, members);
    if (member) left.push(...(await revertRecord(host, member, record)));
  }
  return left.length === 0 ? undefined : left.join("\n");
}

async function revertRecord(host: Host, member: Host, record: ImportRecord): Promise<string[]> {
  const { node, cluster } = record;
  const there = await readPve(member, node);
  const clean = withoutChanges(there, record.changes.flat());
  const back = record.changes.toReversed().map((group) =>
    group.map(({ path, was, is }): PveChange => {
      const now = there.get(path);
      // If the import cannot be separated from later changes, the file stays as it is and the failure is reported.
      return now === clean.get(path) ? { path, was: is, is: was } : { path, was: now, is: clean.get(path) };
    }),
  );
  const change = { what: `take the guests and settings of ${node} out of "${cluster}"`, undo: "tailmox up" };
  const failures = await member.change(change, (writer) => changePve(writer, back, { goesOn: true }));
  // A file that somebody has changed since will never be reverted, so it does not keep the record alive.
  const isDone = failures.every(({ kind }) => kind === "changed");
  if (isDone) await forgetRecord(host, record);
  if (failures.length === 0) return [];
  return [
    `${member.name}: some of ${node}'s settings are still in "${cluster}": ${reasonsOf(failures.slice(0, 5)).join("; ")}`,
  ];
}

/**
 * Runs on the new node after the join. Changes to a guest between the import and the join are in Proxmox's dump of the
 * host's old database, and are imported now. Returns what was imported, or undefined if there was no import.
 */
export async function finishImport(host: Host, warn: (line: string) => void): Promise<string | undefined> {
  const record = await readRecord(host);
  // If the host has joined another cluster, the record must stay, because it lists what the first cluster still has.
  if (!record || !(await memberFor(record, [host]))) return undefined;
  const { node } = record;
  const put = new Map(record.changes.flat().map(({ path, is }) => [path, is]));
  const storages = new Map(record.storages);
  const latest = await lastGuests(host, record.at);
  const uids = await readOtherUids(host, node, latest.values());
  const changes = [...latest].flatMap(([id, last]): PveChange[] => {
    const path = relativeConfigPath(
      { id, tool: parseGuestConfig(last).settings.has("rootfs") ? "pct" : "qm" },
      node,
    );
    const is = withoutTakenUid(withStorageIds(last, storages), uids);
    return is === put.get(path) ? [] : [{ path, was: put.get(path), is }];
  });
  for (const line of await protectArchives(host, record.archives ?? [])) warn(line);
  const change = { what: "import the latest changes to guests", undo: "nothing" };
  const write = () => host.change(change, (writer) => changePve(writer, [changes], { goesOn: true }));
  // /etc/pve becomes writable a few seconds after quorum (docs/dev/facts/proxmox.md#cluster-file-system).
  const failures =
    changes.length === 0 ? [] : await pollUntil(20_000, 2_000, write, (left) => left.length === 0);
  const there = new Set((await Promise.all(configFolders(node).map((folder) => host.list(folder)))).flat());
  const ids = [...put.keys()].flatMap((path) => /\/(?:qemu-server|lxc)\/(\d+)\.conf$/.exec(path)?.[1] ?? []);
  const missing = ids.filter((id) => !there.has(`${id}.conf`));
  if (missing.length > 0 || failures.length > 0) {
    throw new UserError("E_GUESTS", `not every guest of ${node} was imported completely`, {
      likely: [...missing.map((id) => `${id} is missing`), ...reasonsOf(failures)].join("; "),
      fix: `check pvecm status, then run ${advised("up")} again. If you have since changed or migrated these guests yourself, delete the record of the import: rm ${IMPORT_RECORD}`,
    });
  }
  await renameInBackupDefaults(host, storages);
  await forgetRecord(host, record);
  if (ids.length === 0) return "settings";
  return formatGuests(ids);
}

/**
 * Reads the guest configurations by VMID from Proxmox's dump of the database that the join replaced. A dump from before
 * `since` belongs to an earlier join, and is ignored because its configurations are out of date.
 */
async function lastGuests(reader: Reader, since: number): Promise<Map<string, string>> {
  const dump = (await reader.list(DUMPS))
    .filter((name) => Number(/^config-(\d+)\.sql\.gz$/.exec(name)?.[1] ?? 0) >= since)
    .at(-1);
  if (dump === undefined) return new Map();
  const { stdout } = await reader.run([...GUESTS_IN_DUMP, `${DUMPS}/${dump}`], { timeoutMs: 30_000 });
  const rows = stdout.matchAll(unix(/^'(\d+)\.conf',X'([0-9A-Fa-f]*)'$/gm));
  return new Map([...rows].map(([, id = "", hex = ""]) => [id, Buffer.from(hex, "hex").toString("latin1")]));
}

const DUMPS = "/var/lib/pve-cluster/backup";
/** It prints only guest configurations, because the dump also contains passwords. */
const GUESTS_IN_DUMP = ["zgrep", "-aohE", "'[0-9]+\\.conf',X'[0-9A-Fa-f]*'"] as const;

function reasonsOf(failures: readonly { readonly likely: string }[]): string[] {
  return failures.map(({ likely }) => likely);
}
