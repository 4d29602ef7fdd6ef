import { readFile, statfs } from "node:fs/promises";
import os from "node:os";
import { parameterError } from "../../errors.ts";
import type { PveNode } from "../../node/pve-node.ts";
import { managerLine } from "../../node/release.ts";
import { startAll, stopAll } from "../../services/pve-guests.ts";
import { endedTasks, runningTasks, taskState } from "../../tasks/task-files.ts";
import type { Call, Handlers } from "../call.ts";
import { listGuests } from "../guest-list.ts";

/** One node: what it is, its tasks, its containers (none can run here). */
export const nodeHandlers: Handlers = {
  "GET /version": async ({ node }) => versionOf(node),
  "GET /nodes/{node}/version": async ({ node }) => versionOf(node),
  "GET /nodes/{node}/status": statusOf,
  "GET /nodes/{node}/tasks": listTasks,
  // The mock's nodes do not tell each other their tasks.
  "GET /cluster/tasks": (call) => listTasks({ ...call, params: { source: "all" } }),
  "GET /nodes/{node}/tasks/{upid}/status": async ({ node, params }) => {
    const task = await taskState(node, String(params.upid));
    if (!task) throw parameterError({ upid: "no such task" });
    const { running, endtime: _ended, ...rest } = task;
    return { ...rest, status: running ? "running" : "stopped" };
  },
  "POST /nodes/{node}/startall": ({ node, startTask }) =>
    startTask("startall", "", (output) => startAll(node, output)),
  "POST /nodes/{node}/stopall": ({ node, startTask }) => startTask("stopall", "", () => stopAll(node)),
  "GET /nodes/{node}/lxc": async ({ node, params }) =>
    (await listGuests(node))
      .filter((guest) => guest.type === "lxc" && guest.node === params.node)
      .map(({ template, type: _type, node: _node, ...guest }) => ({
        ...guest,
        status: "stopped",
        ...(template && { template: 1 }),
      })),
};

function versionOf(node: PveNode): unknown {
  const { pveManager, repoid } = node.release;
  return { version: pveManager, release: pveManager.split(".").slice(0, 2).join("."), repoid };
}

async function statusOf({ node }: Call): Promise<unknown> {
  const [disk, bytes] = await Promise.all([statfs("/"), readMemory()]);
  const space = (blocks: number) => blocks * disk.bsize;
  const [total, available, free] = [bytes("MemTotal"), bytes("MemAvailable"), bytes("MemFree")];
  const [cpus, [load = 0]] = [os.cpus(), os.loadavg()];
  return {
    uptime: Math.floor(os.uptime()),
    loadavg: os.loadavg().map((value) => value.toFixed(2)),
    cpu: Math.min(1, load / cpus.length),
    wait: 0,
    idle: 0,
    cpuinfo: { model: cpus[0]?.model ?? "unknown", cores: cpus.length, cpus: cpus.length, sockets: 1 },
    memory: { total, used: total - available, free, available },
    swap: { total: 0, free: 0, used: 0 },
    rootfs: {
      total: space(disk.blocks),
      used: space(disk.blocks - disk.bfree),
      free: space(disk.bfree),
      avail: space(disk.bavail),
    },
    ksm: { shared: 0 },
    kversion: `${os.type()} ${os.release()} ${os.version()}`,
    "current-kernel": {
      sysname: os.type(),
      release: os.release(),
      version: os.version(),
      machine: os.machine(),
    },
    "boot-info": { mode: "legacy-bios" },
    pveversion: managerLine(node.release),
  };
}

/** Bytes by the names of /proc/meminfo. */
async function readMemory(): Promise<(name: string) => number> {
  const text = await readFile("/proc/meminfo", "utf8");
  return (name) => Number(new RegExp(`^${name}:\\s+(\\d+)`, "m").exec(text)?.[1] ?? 0) * 1024;
}

/** Newest first; an ended task shows how it ended as its `status`. */
async function listTasks({ node, params }: Call): Promise<unknown> {
  const source = params.source ?? "archive";
  const all = [
    ...(source === "archive" ? [] : await runningTasks(node)),
    ...(source === "active" ? [] : await endedTasks(node)),
  ];
  const start = Number(params.start ?? 0);
  return all
    .filter((task) => params.typefilter === undefined || task.type === params.typefilter)
    .filter((task) => params.userfilter === undefined || task.user.includes(String(params.userfilter)))
    .filter((task) => params.vmid === undefined || task.id === String(params.vmid))
    .filter((task) => params.since === undefined || task.starttime >= Number(params.since))
    .filter((task) => params.until === undefined || task.starttime <= Number(params.until))
    .filter((task) => !params.errors || (task.exitstatus ?? "OK") !== "OK")
    .slice(start, start + Number(params.limit ?? 50))
    .map(({ running, exitstatus, ...task }) => ({ ...task, ...(!running && { status: exitstatus }) }));
}
