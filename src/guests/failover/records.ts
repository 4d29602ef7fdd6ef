import { z } from "zod";
import { UserError } from "../../errors.ts";
import { bytesOf } from "../../host/bytes.ts";
import { clock } from "../../host/clock.ts";
import type { Host, Reader } from "../../host/host.ts";
import { parseJson } from "../../host/json.ts";
import { poll } from "../../host/run.ts";
import { isShared } from "../../membership/remove/stranded-guests.ts";
import { changePve, readGuestNumbers } from "../../pve/files/pve-files.ts";
import { editSections, type Section, type SectionEdit, setting } from "../../pve/files/section-file.ts";
import { parseMembers } from "../../pve/membership.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { REPLICATION_STATE } from "../../pve/replication/state.ts";
import {
  FAILOVERS_FILE,
  type Failover,
  type FailoverRecords,
  failoversIn,
  nameOf,
  targetOf,
} from "../../pve/state/failovers.ts";
import { change } from "../../pve/zfs/zfs.ts";

/** Throws E_TAKEOVER where the file is damaged, and E_COMMAND_FAILED where /etc/pve is not there. */
export async function readRecords(here: Reader): Promise<FailoverRecords> {
  return failoversIn(await readFile(here, FAILOVERS_FILE));
}

/** Throws E_PVE_WRITE, as do all that write here. */
export async function editRecords(
  here: Host,
  what: string,
  edit: (records: FailoverRecords) => Partial<FailoverRecords>,
): Promise<void> {
  await editFile(here, FAILOVERS_FILE, what, (text) => {
    const records = { ...failoversIn(text), ...edit(failoversIn(text)) };
    return records.takeovers.length + records.rehearsals.length === 0
      ? undefined
      : `${JSON.stringify(records)}\n`;
  });
}

/** Without changes they are forgotten. */
export async function note(
  here: Host,
  some: readonly Failover[],
  changes?: Partial<Failover>,
): Promise<void> {
  const names = some.map(nameOf);
  const what = `record the state of failover ${names.join(", ")}: ${changes ? JSON.stringify(changes) : "ended"}`;
  await editRecords(here, what, ({ takeovers }) => ({
    takeovers: takeovers.flatMap((one) => {
      if (!names.includes(nameOf(one))) return [one];
      return changes ? [{ ...one, ...changes }] : [];
    }),
  }));
}

/**
 * After a boot or a network partition, /etc/pve is outdated until pmxcfs has synchronised with the other nodes. Going by
 * it, a guest that has since failed back would be stopped. A write gets through only after the synchronisation, and its
 * result shows in all files a second later.
 */
export async function hasCurrentFiles(here: Host): Promise<boolean> {
  const { exitCode } = await here.change(
    { what: "write the time of a directory", undo: "nothing" },
    (writer) => writer.run(["touch", "-c", `/etc/pve/nodes/${here.name}`], { timeoutMs: 60_000 }),
  );
  await clock.sleep(1_500);
  return exitCode === 0;
}

export async function isOnline(here: Reader, node: string): Promise<boolean> {
  return parseMembers((await here.text("/etc/pve/.members")) ?? "")?.nodes.get(node)?.online === true;
}

/** The datasets of all ZFS storages except `pools`: a disk that was removed from the guest may be on any of them. */
export function otherPoolsOf(
  { storages }: Pick<ClusterConfig, "storages">,
  pools: readonly string[],
): string[] {
  const all = storages.flatMap(
    (one) => (one.type === "zfspool" && !isShared(one) && setting(one, "pool")) || [],
  );
  return [...new Set(all)].filter((pool) => !pools.includes(pool));
}

export function jobsOf({ jobs }: Pick<ClusterConfig, "jobs">, guest: string): Section[] {
  return jobs.filter(({ id }) => id.startsWith(`${guest}-`));
}

/** The members that have a guest or a copy of it. */
export function holdersOf(cluster: ClusterConfig, { guest, keeper, lost }: Failover): string[] {
  const home = cluster.homes.get(guest);
  const targets = jobsOf(cluster, guest).map((job) => targetOf(job, home));
  const names = home === undefined ? [keeper, lost] : [home, ...targets];
  return [...new Set(names)].filter((name) => cluster.members.has(name));
}

/** All in one write: `pvesr` takes seconds for each. */
export async function switchJobs(
  here: Host,
  ids: readonly string[],
  to: "enable" | "disable",
): Promise<void> {
  await editJobs(here, to, ids, () => ({ disable: to === "disable" ? "1" : null }));
}

/**
 * Turns a guest's jobs round, and tells Proxmox on its new home when the copy on `target` was made, as a migration
 * does. Else the job would go back to the guest's last own snapshot, and send all since then a second time.
 */
export async function reverseJobs(
  cluster: ClusterConfig,
  guest: string,
  home: Host,
  target: string,
  lastSync: number,
): Promise<void> {
  const ids = jobsOf(cluster, guest).map(({ id }) => id);
  await editJobs(home, "turn round", ids, (job) => ({ target: targetOf(job, home.name), source: home.name }));
  const known = states.parse(parseJson((await home.text(REPLICATION_STATE)) ?? ""))[guest];
  const state = { ...known, [`local/${target}`]: { last_sync: lastSync, last_try: lastSync, fail_count: 0 } };
  await change(home, ["pvesr", "set-state", guest, JSON.stringify(state)]);
}

const states = z.record(z.string(), z.record(z.string(), z.unknown())).catch({});

async function editJobs(
  host: Host,
  verb: string,
  ids: readonly string[],
  edit: (job: Section) => SectionEdit,
): Promise<void> {
  await editFile(
    host,
    "/etc/pve/replication.cfg",
    `${verb} job ${ids.join(", ")}`,
    (text) => text && editSections(text, (job) => (ids.includes(job.id) ? edit(job) : {})),
  );
}

/** A host that died with the file's lock keeps it for 120 s. */
const LOCKED_MS = 150_000;

/** Undefined stands for no file. */
export async function editFile(
  host: Host,
  path: string,
  what: string,
  edit: (text: string | undefined) => string | undefined,
): Promise<void> {
  const bytes = (text: string | undefined) => text && Buffer.from(bytesOf(text)).toString("latin1");
  const failed = await poll(LOCKED_MS, 500, async () => {
    const was = await readFile(host, path);
    const is = edit(was);
    if (is === was) return "";
    const [said = ""] = await host.change({ what, undo: "see tailmox help failover" }, (writer) =>
      changePve(writer, [[{ path: path.replace("/etc/pve/", ""), was: bytes(was), is: bytes(is) }]]),
    );
    return /changed meanwhile|is changing it/.test(said) ? undefined : said;
  });
  if (failed === "") return;
  throw new UserError("E_PVE_WRITE", `${path} could not be changed`, {
    likely: failed ?? "another program holds its lock",
    fix: "run tailmox doctor, then run the same command again to resume",
  });
}

/** While pve-cluster restarts, every file of /etc/pve is missing. */
async function readFile(host: Reader, path: string): Promise<string | undefined> {
  const text = await host.text(path);
  if (text !== undefined) return text;
  await readGuestNumbers(host);
  return host.text(path);
}
