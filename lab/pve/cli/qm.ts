import type { Call } from "../api/call.ts";
import { execute, mustFindMethod } from "../api/execute.ts";
import { type ApiMethod, findMethod } from "../api/schema.ts";
import { PveError } from "../errors.ts";
import { guestExec, guestExecStatus } from "../guests/agent.ts";
import { importIntoVm } from "../guests/import-disk.ts";
import { runningVm } from "../guests/running.ts";
import { stateWord } from "../guests/status.ts";
import { encodeText } from "../guests/vm-config.ts";
import { changeVm, loadVm, unlocked } from "../guests/vm-files.ts";
import type { PveNode } from "../node/pve-node.ts";
import type { ParamSchemas } from "../params/schema.ts";
import type { Params } from "../params/verify.ts";
import { migrate, receiveVm } from "../replication/migrate.ts";
import { runTask, writeAll } from "../tasks/task.ts";
import { openUp } from "./open-up.ts";
import { formatOutput, readOutputFormat } from "./output-format.ts";
import { type Command, runCommand } from "./program.ts";
import { snapshotTree, vmTable } from "./qm-output.ts";
import { complain } from "./say.ts";

const VM = "/nodes/{node}/qemu/{vmid}";
const vmid = { type: "integer", format: "pve-vmid", minimum: 100, maximum: 999_999_999 } as const;

/** The manager of virtual machines (docs/dev/facts/proxmox.md#virtual-machines). */
export async function qmMain(argv: readonly string[]): Promise<number> {
  return await runCommand("qm", commands(), argv);
}

function commands(): Readonly<Record<string, Command>> {
  return {
    list: byApi("GET", "/nodes/{node}/qemu", [], (data) => writeAll(1, vmTable(data))),
    config: byApi("GET", `${VM}/config`, ["vmid"], (data) => writeAll(1, configLines(data))),
    listsnapshot: byApi("GET", `${VM}/snapshot`, ["vmid"], (data) => writeAll(1, snapshotTree(data))),
    set: byApi("PUT", `${VM}/config`, ["vmid"]),
    create: byTask("POST", "/nodes/{node}/qemu", ["vmid"]),
    destroy: byTask("DELETE", VM, ["vmid"]),
    clone: byTask("POST", `${VM}/clone`, ["vmid", "newid"]),
    start: byTask("POST", `${VM}/status/start`, ["vmid"]),
    stop: byTask("POST", `${VM}/status/stop`, ["vmid"]),
    shutdown: byTask("POST", `${VM}/status/shutdown`, ["vmid"]),
    suspend: byTask("POST", `${VM}/status/suspend`, ["vmid"]),
    resume: byTask("POST", `${VM}/status/resume`, ["vmid"]),
    snapshot: byTask("POST", `${VM}/snapshot`, ["vmid", "snapname"]),
    delsnapshot: byTask("DELETE", `${VM}/snapshot/{snapname}`, ["vmid", "snapname"]),
    rollback: byTask("POST", `${VM}/snapshot/{snapname}/rollback`, ["vmid", "snapname"]),
    // The one that hides what became of its task.
    template: byTask("POST", `${VM}/template`, ["vmid"], () => 0),
    status: { args: ["vmid"], params: { vmid, verbose: { type: "boolean", optional: true } }, run: status },
    migrate: {
      args: ["vmid", "target"],
      params: {
        vmid,
        target: { type: "string" },
        online: { type: "boolean", optional: true },
        "with-local-disks": { type: "boolean", optional: true },
        bwlimit: { type: "integer", minimum: 0, optional: true },
      },
      run: async (params) => {
        await migrate(await openUp(), Number(params.vmid), String(params.target), Boolean(params.online));
        return 0;
      },
    },
    // Only the mock has it.
    incoming: {
      args: ["vmid", "source", "stage"],
      params: { vmid, source: { type: "string" }, stage: { type: "string", enum: ["start", "resume"] } },
      run: async (params) => {
        await receiveVm(await openUp(), Number(params.vmid), String(params.source), String(params.stage));
        return 0;
      },
    },
    unlock: { args: ["vmid"], params: { vmid }, run: unlock },
    "disk import": { args: ["vmid", "source", "storage"], params: IMPORT_PARAMS, run: importDisk },
    "guest exec": { args: ["vmid", "extra-args"], params: EXEC_PARAMS, run: guestCommand },
  };
}

const IMPORT_PARAMS: ParamSchemas = {
  vmid,
  source: { type: "string" },
  storage: { type: "string", format: "pve-storage-id" },
  format: { type: "string", enum: ["raw", "qcow2", "vmdk"], optional: true },
  "target-disk": { type: "string", optional: true },
};

const EXEC_PARAMS: ParamSchemas = {
  vmid,
  "extra-args": { type: "array", optional: true },
  timeout: { type: "integer", minimum: 0, optional: true },
  "pass-stdin": { type: "boolean", optional: true },
};

/** A command that is a call of the API, whose answer it shows. */
function byApi(
  verb: string,
  template: string,
  args: readonly string[],
  show: (data: unknown) => void = () => undefined,
): Command {
  return {
    args,
    params: paramsOf(verb, template),
    run: async (params) => {
      show(await callApi(verb, template, params));
      return 0;
    },
  };
}

/** A command that is a task: its output to stdout, its last error to stderr, and 255 when it failed. */
function byTask(
  verb: string,
  template: string,
  args: readonly string[],
  exitCode: (status: string) => number = (status) => (isFine(status) ? 0 : 255),
): Command {
  return {
    args,
    params: paramsOf(verb, template),
    run: async (params) => {
      let code = 0;
      await callApi(verb, template, params, async (node, type, id, work) => {
        const { upid, status: state } = await runTask(node, { type, id, user: "root@pam" }, work, {
          echo: true,
        });
        if (!isFine(state)) complain(state);
        code = exitCode(state);
        return upid;
      });
      return code;
    },
  };
}

async function callApi(
  verb: string,
  template: string,
  params: Params,
  startTask?: (node: PveNode, ...task: Parameters<Call["startTask"]>) => Promise<string>,
): Promise<unknown> {
  const node = await openUp();
  const path = template
    .replace("{node}", node.name)
    .replace(/\{(\w+)\}/g, (_, name: string) => encodeURIComponent(String(params[name] ?? "")));
  const method = mustFindMethod(verb, path);
  return await execute(node, method, {
    given: Object.fromEntries(Object.entries(params).filter(([name]) => !(name in method.pathParams))),
    ...(startTask && { startTask: (...task) => startTask(node, ...task) }),
    print: (text) => writeAll(1, text),
  });
}

async function status(params: Params): Promise<number> {
  const node = await openUp();
  await loadVm(node, Number(params.vmid));
  writeAll(1, `status: ${stateWord(await runningVm(node, Number(params.vmid)))}\n`);
  return 0;
}

async function unlock(params: Params): Promise<number> {
  await changeVm(await openUp(), Number(params.vmid), (config) => ({
    ...config,
    current: unlocked(config.current),
    pending: unlocked(config.pending),
  }));
  return 0;
}

async function importDisk(params: Params): Promise<number> {
  const output = {
    print: (text: string) => writeAll(1, text),
    warn: (text: string) => complain(text),
  };
  await importIntoVm(await openUp(), params, output);
  return 0;
}

/**
 * Waits for the command, 30 s unless told otherwise; exits 0 whatever its exit status
 * (docs/dev/facts/proxmox.md#virtual-machines).
 */
async function guestCommand(params: Params): Promise<number> {
  const node = await openUp();
  const id = Number(params.vmid);
  const words = params["extra-args"];
  const input = params["pass-stdin"] ? await Bun.stdin.text() : undefined;
  if (input && input.length > 2 ** 20)
    throw new PveError("'input-data' (STDIN) is limited to 1 MiB, aborting");
  const pid = await guestExec(node, id, Array.isArray(words) ? words : [], input);
  const timeout = Number(params.timeout ?? 30);
  const deadline = timeout === 0 ? Infinity : Date.now() + timeout * 1_000;
  const show = (data: unknown) =>
    writeAll(1, formatOutput(data, readOutputFormat({ "output-format": "json-pretty" })));
  while (Date.now() < deadline) {
    const status = await guestExecStatus(node, id, pid);
    if (status.exited) {
      show(status);
      return 0;
    }
    await Bun.sleep(1_000);
  }
  complain("timeout reached, returning pid");
  show({ pid });
  return 0;
}

function paramsOf(verb: string, template: string): ParamSchemas {
  const path = template.replace("{node}", "x").replace("{vmid}", "100").replace("{snapname}", "x");
  const found: ApiMethod | undefined = findMethod(verb, path);
  const { node: _node, ...own } = found?.parameters ?? {};
  return own;
}

/** `key: value` in order; a description in the form that it has in the file, in one line. */
function configLines(data: unknown): string {
  return Object.entries(data ?? {})
    .filter(([key]) => key !== "digest")
    .sort(([a], [b]) => (a < b ? -1 : 1))
    .map(([key, value]) => `${key}: ${key === "description" ? encodeText(String(value)) : value}\n`)
    .join("");
}

function isFine(state: string): boolean {
  return state === "OK" || state.startsWith("WARNINGS: ");
}
