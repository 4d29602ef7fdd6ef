import { run } from "../../../src/host/run.ts";
import { PveError, textOf } from "../errors.ts";
import { makeFolder } from "../node/files.ts";
import { withFileLock } from "../node/locks.ts";
import type { PveNode } from "../node/pve-node.ts";
import { hasZfs } from "../storage/datasets.ts";
import { readStorages } from "../storage/storages.ts";
import { guestConfig, guestOf, type Job, nextRun, ownJobs, putJob, readState, writeStates } from "./jobs.ts";

/** What the scheduler does each minute. */
export async function runDueJobs(node: PveNode): Promise<void> {
  // A guest whose file was moved here is copied back to where it came from.
  for (const { id, source = node.name, target } of await ownJobs(node)) {
    if (source !== node.name)
      await putJob(node, id, { source: node.name, target: target === node.name ? source : target });
  }
  await writeStates(node, {});
  for (const job of await ownJobs(node)) {
    const isDue =
      job.disable === undefined && (await nextRun(job, await readState(node, job))) <= Date.now() / 1000;
    if (isDue || job.remove_job)
      await runJob(node, job).catch((error: unknown) => console.error(textOf(error)));
  }
}

/** One run, as docs/dev/facts/zfs.md#what-proxmox-can-build-on tells it; its result goes into the state file. */
export async function runJob(node: PveNode, job: Job): Promise<void> {
  const before = await readState(node, job);
  const now = Math.floor(Date.now() / 1000);
  const tried = () => ({ last_try: now, duration: Number((Date.now() / 1000 - now).toFixed(6)) });
  await makeFolder(node, "/var/lock/pve-manager");
  await withFileLock(node, `/var/lock/pve-manager/pve-migrate-${guestOf(job)}`, async () => {
    try {
      await replicate(node, job, before.last_sync, now);
      await writeStates(node, { [job.id]: { ...tried(), last_sync: now, fail_count: 0 } });
    } catch (error) {
      const failed = { fail_count: before.fail_count + 1, error: textOf(error) };
      await writeStates(node, { [job.id]: { ...before, ...tried(), ...failed } });
      throw error;
    }
  });
}

async function replicate(node: PveNode, job: Job, lastSync: number, now: number): Promise<void> {
  if (!(await hasZfs(node))) throw new PveError("zfs error: this host has no ZFS");
  const config = (await guestConfig(node, job)) ?? "";
  const here: Side = ["env"];
  const there = onMember(job.target ?? "");
  const prefix = `__replicate_${job.id}_`;
  const fresh = `${prefix}${now}__`;
  const datasets = await datasetsOf(node, job, config);
  const ours = await readPool(here);
  if (job.remove_job) {
    if (job.remove_job === "full") await deleteStale(there, prefix, () => false);
    await prune(here, (name) => name.startsWith(prefix));
    return putJob(node, job.id, null);
  }
  await deleteStale(
    there,
    prefix,
    ({ name, origin }) => datasets.includes(name) && origin === ours.get(name)?.origin,
  );
  const theirs = await readPool(there);
  const bases = datasets.map((name) =>
    baseOf(ours.get(name), theirs.get(name), config, `${prefix}${lastSync}__`),
  );
  for (const name of datasets) await zfs(here, "snapshot", `${name}@${fresh}`);
  try {
    for (const [place, name] of datasets.entries()) {
      const base = bases[place];
      // -F rolls back whatever was written there since.
      await zfs(
        ["bash", "-c", SEND, "bash", `${name}@${fresh}`, base ? `-RpI${base}` : "-Rp", ...there],
        "recv",
        "-F",
        name,
      );
    }
  } catch (error) {
    await prune(here, (name) => name === fresh);
    throw error;
  }
  for (const host of [here, there]) await prune(host, (name) => name.startsWith(prefix) && name !== fresh);
}

/** What stands before a command, so that it runs on that host. */
type Side = readonly [string, ...string[]];

export function onMember(name: string): Side {
  const keys = `UserKnownHostsFile=/etc/pve/nodes/${name}/ssh_known_hosts`;
  return ["ssh", "-o", "BatchMode=yes", "-o", keys, `root@${name}`];
}

const SEND = 'set -o pipefail; zfs send "$2" "$1" | { shift 2; "$@"; }';

/** Of a guest's own volumes. Throws where one is not on ZFS. */
export async function datasetsOf(node: PveNode, job: Pick<Job, "id">, config: string): Promise<string[]> {
  const storages = await readStorages(node);
  const own = new RegExp(`^\\w+: (([\\w.-]+):(?:[^,\\s]+/)?([a-z]+-${guestOf(job)}-[^,\\s]+))(.*)`, "gm");
  const names = [...config.matchAll(own)].flatMap(([, volid, id, name, options = ""]) => {
    const storage = storages.find((one) => one.storage === id);
    if (/media=cdrom|replicate=0/.test(options) || storage?.shared === "1") return [];
    if (storage?.type !== "zfspool") throw new PveError(`missing replicate feature on volume '${volid}'`);
    return [`${storage.pool}/${name}`];
  });
  return [...new Set(names)].sort();
}

interface Dataset {
  readonly name: string;
  readonly origin: string;
  /** Guids by name, oldest first. */
  readonly snapshots: Map<string, string>;
}

function baseOf(
  ours: Dataset | undefined,
  theirs: Dataset | undefined,
  config: string,
  last: string,
): string | undefined {
  if (!theirs) return undefined;
  const common = [...theirs.snapshots].flatMap(([name, guid]) =>
    ours?.snapshots.get(name) === guid ? [name] : [],
  );
  const parent = /^parent: (\S+)/m.exec(config)?.[1] ?? "";
  const base =
    [last, parent].find((name) => common.includes(name)) ??
    common.findLast((name) => name.startsWith("__replicate_") || config.includes(`[${name}]`));
  if (base === undefined) throw new PveError(`No common base snapshot on volume(s) ${theirs.name}`);
  return base;
}

/** Whatever has a snapshot of the job, and is not wanted. */
async function deleteStale(
  host: Side,
  prefix: string,
  isWanted: (dataset: Dataset) => boolean,
): Promise<void> {
  for (const dataset of (await readPool(host)).values()) {
    const isOfJob = [...dataset.snapshots.keys()].some((name) => name.startsWith(prefix));
    if (isOfJob && !isWanted(dataset)) await zfs(host, "destroy", "-r", dataset.name);
  }
}

/** One that has a clone stays, with a warning. */
async function prune(host: Side, goes: (snapshot: string) => boolean): Promise<void> {
  for (const { name, snapshots } of (await readPool(host)).values()) {
    for (const snapshot of [...snapshots.keys()].filter(goes))
      await zfs(host, "destroy", `${name}@${snapshot}`).catch((error: unknown) =>
        console.error(textOf(error)),
      );
  }
}

async function readPool(host: Side): Promise<Map<string, Dataset>> {
  const text = await zfs(host, "list", "-Hp", "-t", "all", "-s", "createtxg", "-o", "name,guid,origin");
  const rows = [...text.matchAll(/^([^@\t]+)(?:@(\S+))?\t(\d+)\t(\S+)$/gm)];
  const pool = new Map<string, Dataset>();
  for (const [, name = "", snapshot, , origin = ""] of rows)
    if (!snapshot) pool.set(name, { name, origin, snapshots: new Map() });
  for (const [, name = "", snapshot, guid = ""] of rows)
    if (snapshot) pool.get(name)?.snapshots.set(snapshot, guid);
  return pool;
}

async function zfs(host: Side, ...words: string[]): Promise<string> {
  const { exitCode, stdout, stderr } = await run([...host, "zfs", ...words], { timeoutMs: 3_600_000 });
  if (exitCode !== 0) throw new PveError(`zfs error: ${stderr.trim()}`);
  return stdout;
}
