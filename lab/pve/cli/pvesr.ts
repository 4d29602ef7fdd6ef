import { PveError } from "../errors.ts";
import { withFileLock } from "../node/locks.ts";
import type { PveNode } from "../node/pve-node.ts";
import { isQuorate } from "../node/quorum.ts";
import type { ParamSchemas } from "../params/schema.ts";
import type { Params } from "../params/verify.ts";
import {
  guestConfig,
  guestOf,
  mustFindJob,
  nextRun,
  ownJobs,
  putJob,
  readJobs,
  readState,
  setStates,
  writeStates,
} from "../replication/jobs.ts";
import { datasetsOf, runDueJobs, runJob } from "../replication/run.ts";
import { hasZfs } from "../storage/datasets.ts";
import { openUp } from "./open-up.ts";
import { type Command, runCommand } from "./program.ts";

const text = { type: "string", optional: true } as const;
const flag = { type: "boolean", optional: true } as const;
const SETTINGS = {
  comment: text,
  disable: flag,
  schedule: text,
  rate: { type: "number", minimum: 1, optional: true },
};

/** Replication jobs (docs/dev/facts/proxmox.md#migration-and-replication). They run only on hosts with real ZFS. */
export async function pvesrMain(argv: readonly string[]): Promise<number> {
  const commands = {
    "create-local-job": command(["id", "target"], SETTINGS, create),
    update: changing({ ...SETTINGS, delete: text }, ({ delete: key, ...rest }) =>
      key ? { ...rest, [String(key)]: null } : rest,
    ),
    enable: changing({}, () => ({ disable: null })),
    disable: changing({}, () => ({ disable: 1 })),
    delete: changing({ force: flag, keep: flag }, ({ force, keep }) =>
      force ? null : { remove_job: keep ? "local" : "full" },
    ),
    run: command([], { id: text, verbose: flag }, run),
    "set-state": command(["vmid", "state"], {}, (node, { vmid, state }) =>
      setStates(node, String(vmid), String(state)),
    ),
    "schedule-now": command(["id"], {}, async (node, { id }) => {
      const job = await mustFindJob(node, String(id));
      // Proxmox sets 0, which here would drop the state.
      await writeStates(node, { [job.id]: { ...(await readState(node, job)), last_try: 1 } });
    }),
    list: command([], {}, list),
    status: command([], {}, status),
  };
  return await runCommand("pvesr", commands, argv);
}

function command(
  args: readonly string[],
  options: ParamSchemas,
  work: (node: PveNode, params: Params) => Promise<void>,
): Command {
  return {
    args,
    params: { ...Object.fromEntries(args.map((name) => [name, { type: "string" }])), ...options },
    async run(params) {
      await work(await openUp(), params);
      return 0;
    },
  };
}

function changing(
  options: ParamSchemas,
  settings: (params: Params) => Parameters<typeof putJob>[2],
): Command {
  return command(["id"], options, async (node, { id, ...rest }) => {
    await putJob(node, (await mustFindJob(node, String(id))).id, settings(rest));
  });
}

/** Only on the guest's own node. */
async function create(node: PveNode, { id, ...settings }: Params): Promise<void> {
  const job = { id: String(id) };
  const config = await guestConfig(node, job);
  if (config === undefined) throw new PveError(`Guest '${guestOf(job)}' does not exist.`);
  if (settings.target === node.name) throw new PveError("Source and target must not be identical");
  if ((await datasetsOf(node, job, config)).length === 0) throw new PveError("No replicatable volumes found");
  if ((await readJobs(node)).some((one) => one.id === id))
    throw new PveError(`replication job '${id}' already exists`);
  await putJob(node, job.id, { ...settings, source: node.name });
}

async function run(node: PveNode, { id }: Params): Promise<void> {
  await withFileLock(node, "/var/lock/pvesr.lck", async () => {
    if (id === undefined) return runDueJobs(node);
    const job = await mustFindJob(node, String(id));
    if (job.disable) throw new PveError(`job '${id}' is disabled`);
    if ((await guestConfig(node, job)) === undefined)
      throw new PveError(`guest '${guestOf(job)}' is not on local node`);
    if (job.target === node.name) throw new PveError("unable to sync to local node");
    await runJob(node, job);
  });
}

async function list(node: PveNode): Promise<void> {
  const rows = (await readJobs(node)).map(({ id, target, schedule = "*/15", rate = "-", disable }) => [
    id,
    `local/${target}`,
    schedule,
    rate,
    disable ? "no" : "yes",
  ]);
  printTable([-20, -20, 10, 5, 8], [["JobID", "Target", "Schedule", "Rate", "Enabled"], ...rows]);
}

async function status(node: PveNode): Promise<void> {
  if (!(await isQuorate(node)))
    throw new PveError("cfs-lock 'file-replication_cfg' error: no quorum!", { exitCode: 13 });
  const time = (seconds: number) => new Date(seconds * 1000).toISOString().slice(0, 19).replace("T", "_");
  const rows = [["JobID", "Enabled", "Target", "LastSync", "NextSync", "Duration", "FailCount", "State"]];
  for (const job of await ownJobs(node)) {
    const state = await readState(node, job);
    const next = await nextRun(job, state);
    rows.push([
      ...[job.id, job.disable ? "No" : "Yes", `local/${job.target}`],
      ...[
        state.last_sync > 0 ? time(state.last_sync) : "-",
        next * 1000 > Date.now() ? time(next) : "pending",
      ],
      ...[String(state.duration ?? "-"), String(state.fail_count), state.error ?? "OK"],
    ]);
  }
  printTable([-10, -10, -20, 20, 20, 10, 10], rows);
}

/** Widths as printf takes them. */
function printTable(widths: readonly number[], rows: readonly (readonly string[])[]): void {
  const pad = (cell: string, width = 0) => (width < 0 ? cell.padEnd(-width) : cell.padStart(width));
  for (const row of rows) console.log(row.map((cell, column) => pad(cell, widths[column])).join(" "));
}

/** Without ZFS a deleted job has no copies to wait for: it goes with the next round of pvestatd. */
export async function endReplication(node: PveNode): Promise<void> {
  const deleted = (await readJobs(node)).filter((job) => job.remove_job);
  if (deleted.length === 0 || (await hasZfs(node)) || !(await isQuorate(node))) return;
  for (const { id } of deleted) await putJob(node, id, null);
}
