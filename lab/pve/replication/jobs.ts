import { z } from "zod";
import { runOk } from "../../../scripts/run-ok.ts";
import { PveError } from "../errors.ts";
import { type ConfigSection, makeFolder, readSections, readText, setContents } from "../node/files.ts";
import { withClusterLock } from "../node/locks.ts";
import type { PveNode } from "../node/pve-node.ts";

const CONFIG = "/etc/pve/replication.cfg";
const STATE = "/var/lib/pve-manager/pve-replication-state.json";

export type Job = ConfigSection;

export function readJobs(node: PveNode): Promise<Job[]> {
  return readSections(node, CONFIG);
}

export async function mustFindJob(node: PveNode, id: string): Promise<Job> {
  const job = (await readJobs(node)).find((one) => one.id === id);
  if (!job) throw new PveError(`no such job '${id}'`);
  return job;
}

export function guestOf({ id }: Pick<Job, "id">): string {
  return id.split("-")[0] ?? "";
}

/** Makes or changes a job: null takes a setting away, and in place of all settings the job. */
export async function putJob(
  node: PveNode,
  id: string,
  settings: Readonly<Record<string, unknown>> | null,
): Promise<void> {
  await withClusterLock(node, "file-replication_cfg", async () => {
    const jobs = new Map<string, object>((await readJobs(node)).map(({ id, type: _, ...own }) => [id, own]));
    if (settings) jobs.set(id, { ...jobs.get(id), ...settings });
    else jobs.delete(id);
    const blocks = [...jobs].map(([name, own]) => {
      const lines = Object.entries(own).flatMap(([key, value]) => {
        if (key === "disable") return Number(value) ? ["\tdisable\n"] : [];
        return value === null ? [] : [`\t${key} ${value}\n`];
      });
      return `local: ${name}\n${lines.join("")}\n`;
    });
    await setContents(node, CONFIG, blocks.join(""));
  });
}

/** The configuration of a job's guest; undefined where it is not on this node. */
export async function guestConfig(node: PveNode, job: Pick<Job, "id">): Promise<string | undefined> {
  const read = (kind: string) => readText(node, `/etc/pve/nodes/${node.name}/${kind}/${guestOf(job)}.conf`);
  return (await read("qemu-server")) ?? read("lxc");
}

/** Those of this node's guests. */
export async function ownJobs(node: PveNode): Promise<Job[]> {
  const own = (await readJobs(node)).map(async (job) =>
    (await guestConfig(node, job)) === undefined ? [] : [job],
  );
  return (await Promise.all(own)).flat();
}

const state = z.object({
  last_sync: z.number().default(0),
  last_try: z.number().default(0),
  fail_count: z.number().default(0),
  duration: z.number().optional(),
  error: z.string().optional(),
});
export type State = z.output<typeof state>;

export async function readState(node: PveNode, job: Job): Promise<State> {
  const all = z
    .record(z.string(), z.record(z.string(), state))
    .parse(JSON.parse((await readText(node, STATE)) ?? "{}"));
  return all[guestOf(job)]?.[`local/${job.target}`] ?? state.parse({});
}

/** With new states by job id; those of jobs that are gone are dropped. */
export async function writeStates(node: PveNode, changed: Readonly<Record<string, State>>): Promise<void> {
  const all: Record<string, Record<string, State>> = {};
  for (const job of await ownJobs(node)) {
    const own = changed[job.id] ?? (await readState(node, job));
    if (own.last_try > 0) all[guestOf(job)] = { ...all[guestOf(job)], [`local/${job.target}`]: own };
  }
  await makeFolder(node, "/var/lib/pve-manager");
  await setContents(node, STATE, JSON.stringify(all));
}

/** `pvesr set-state`: JSON with a guest's states by target. */
export async function setStates(node: PveNode, guest: string, json: string): Promise<void> {
  const given = z.record(z.string(), state).parse(JSON.parse(json));
  const jobs = (await ownJobs(node)).filter((job) => guestOf(job) === guest);
  await writeStates(
    node,
    Object.fromEntries(jobs.map(({ id, target }) => [id, given[`local/${target}`] ?? state.parse({})])),
  );
}

/** Seconds since 1970; hosts of the lab keep UTC. After failures: in 5, 10, 15, then 30 minutes. */
export async function nextRun(
  { schedule = "*/15" }: Job,
  { last_try: last, fail_count: failed }: State,
): Promise<number> {
  if (failed > 0) return last + 60 * (failed > 3 ? 30 : 5 * failed);
  // Proxmox's form is systemd's, but may leave out the hour, and count steps from "*".
  const event = (schedule.includes(":") ? schedule : schedule.replace(/[\d*]\S*$/, "*:$&")).replaceAll(
    "*/",
    "0/",
  );
  const said = await runOk(["systemd-analyze", "calendar", `--base-time=@${last}`, event]);
  return Date.parse(/Next elapse: \w+ (.*)/.exec(said)?.[1] ?? "") / 1000;
}
