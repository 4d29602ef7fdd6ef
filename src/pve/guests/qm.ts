import { z } from "zod";
import { UserError } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { Host, Reader } from "../../host/host.ts";
import { waitFor } from "../../host/run.ts";
import { runInUnit } from "../../host/transient.ts";
import { pveshGet } from "../ask.ts";

/** A change of a VM through `qm`. */
interface QmWork {
  /** The arguments of `qm`. */
  readonly args: readonly [string, ...string[]];
  /** `what` and `undo` go into the journal. */
  readonly what: string;
  readonly undo: string;
  readonly timeoutMs: number;
  /** The task that qm starts, such as qmclone, if it starts one. */
  readonly task?: string;
  /** The VMID under which the task is listed, if it is not `vmid`. A clone's task is listed under its template. */
  readonly taskOf?: number;
  /** Checks the result, because an exit status of 0 proves nothing (docs/dev/facts/proxmox.md#exit-codes-lie). */
  readonly isDone: () => Promise<boolean>;
  readonly onOutput?: (stdout: string) => void;
}

/**
 * Runs `qm` in a unit of its own, so that it continues if tailmox or its terminal ends. It has succeeded when its task
 * reports no error and the result is visible. Throws E_QM with Proxmox's message.
 */
export async function qm({ host, node }: { host: Host; node: string }, vmid: number, work: QmWork) {
  const { args, what, undo, timeoutMs } = work;
  await host.change({ what, undo }, async (writer) => {
    const since = Math.floor(clock.now() / 1000);
    const ended = await runInUnit(writer, ["qm", ...args], {
      unit: `tailmox-qm-${vmid}-${args[0]}-${process.pid}`,
      timeoutMs,
      // The VM itself must survive the unit. So must a running task, because half a rollback is worse than a late one.
      leaveChildren: true,
      ...(work.onOutput && { onOutput: work.onOutput }),
    });
    const task = await taskStatus(writer, node, work.task, work.taskOf ?? vmid, since).catch(() => undefined);
    // pmxcfs may lag behind the worker by a moment.
    if (!isBad(task) && (await waitFor(3_000, 500, () => work.isDone().catch(() => false)))) return;
    const reason = isBad(task) ? task : ended.stderr.trim() || lastLines(ended.stdout);
    throw new UserError("E_QM", `qm ${args[0]} failed for VM ${vmid}`, {
      likely: ended.timedOut
        ? `it was stopped after ${timeoutMs / 1000} s`
        : reason || "it reported no error",
      fix: `on ${node}, check pvenode task list --vmid ${vmid}, then run the same command again to resume`,
    });
  });
}

/** The tasks that are running on a node. A clone's task has the VMID of its template. */
export async function runningTasks(reader: Reader, node: string): Promise<Task[]> {
  const tasks = await pveshGet(reader, z.array(taskJson), `/nodes/${node}/tasks`, ["--source", "active"]);
  return tasks
    .filter(({ endtime, status }) => endtime === undefined && (status ?? "RUNNING") === "RUNNING")
    .map(({ upid, type, id }) => ({ upid, type, vmid: Number(id) }));
}

interface Task {
  readonly upid: string;
  readonly type: string;
  /** It is NaN if the task belongs to no VM. */
  readonly vmid: number;
}

/** An unknown status is not a failure, because the result decides then. */
function isBad(status: string | undefined): status is string {
  return status !== undefined && !endedWell(status);
}

/** Whether a task's status means success. */
export function endedWell(status: string): boolean {
  return /^(?:OK$|WARNINGS)/.test(status);
}

/** The exit status of the task, or undefined if there is no task or it has none. */
async function taskStatus(
  reader: Reader,
  node: string,
  type: string | undefined,
  vmid: number,
  since: number,
) {
  if (type === undefined) return undefined;
  const tasks = await listTasks(reader, node, type, since);
  const own = tasks.filter(({ id }) => id === String(vmid));
  const last = own.sort((a, b) => b.starttime - a.starttime)[0];
  if (!last) return undefined;
  const path = `/nodes/${node}/tasks/${last.upid}/status`;
  return (await pveshGet(reader, statusJson, path)).exitstatus;
}

/** The last tasks of one type on a node. `since` is in seconds since 1970, by that node's clock. */
export function listTasks(
  reader: Reader,
  node: string,
  type: string,
  since: number,
  more: readonly string[] = [],
) {
  const params = ["--source", "all", "--typefilter", type, "--since", String(since), "--limit", "50"];
  return pveshGet(reader, z.array(taskJson), `/nodes/${node}/tasks`, [...params, ...more]);
}

const taskJson = z.object({
  upid: z.string(),
  type: z.string(),
  id: z.coerce.string().default(""),
  starttime: z.coerce.number().default(0),
  endtime: z.coerce.number().optional(),
  status: z.string().optional(),
});

const statusJson = z.object({ status: z.string(), exitstatus: z.string().optional() });
