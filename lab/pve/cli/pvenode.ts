import { readFile } from "node:fs/promises";
import { execute, mustFindMethod } from "../api/execute.ts";
import {
  certificateInfo,
  removeCustomCertificate,
  setCustomCertificate,
} from "../cluster/custom-certificate.ts";
import { PveError } from "../errors.ts";
import { readText } from "../node/files.ts";
import type { Params } from "../params/verify.ts";
import { writeAll } from "../tasks/task.ts";
import { openUp } from "./open-up.ts";
import { formatOutput, OUTPUT_PARAMS, readOutputFormat } from "./output-format.ts";
import { type Command, runCommand } from "./program.ts";

/** This node's own things: certificate and tasks (docs/dev/facts/proxmox.md#tasks, docs/dev/facts/proxmox.md#certificates). */
export async function pvenodeMain(argv: readonly string[]): Promise<number> {
  const { node: _node, ...taskParams } = mustFindMethod("GET", "/nodes/x/tasks").parameters;
  const commands: Readonly<Record<string, Command>> = {
    "cert info": { args: [], params: OUTPUT_PARAMS, run: showCertificates },
    "cert set": {
      args: ["certificates", "key"],
      params: {
        certificates: { type: "string" },
        key: { type: "string", optional: true },
        force: { type: "boolean", optional: true },
        restart: { type: "boolean", optional: true },
        ...OUTPUT_PARAMS,
      },
      run: setCertificate,
    },
    "cert delete": {
      args: [],
      params: { restart: { type: "boolean", optional: true } },
      run: deleteCertificate,
    },
    "task list": { args: [], params: { ...taskParams, ...OUTPUT_PARAMS }, run: listTasks },
  };
  return await runCommand("pvenode", commands, argv);
}

async function showCertificates(params: Params): Promise<number> {
  const node = await openUp();
  const folder = `/etc/pve/nodes/${node.name}` as const;
  const files = ["/etc/pve/pve-root-ca.pem", `${folder}/pve-ssl.pem`, `${folder}/pveproxy-ssl.pem`] as const;
  const texts = await Promise.all(files.map((path) => readText(node, path)));
  const found = texts.flatMap((pem, i) =>
    pem ? [certificateInfo(files[i]?.replace(/^.*\//, "") ?? "", pem)] : [],
  );
  return show(found, params);
}

/** Certificate and key are files; the key may follow as a second argument. */
async function setCertificate(params: Params): Promise<number> {
  const node = await openUp();
  const chain = await readPem(String(params.certificates));
  const key = params.key === undefined ? undefined : await readPem(String(params.key));
  const print = (line: string) => writeAll(1, line);
  await setCustomCertificate(node, {
    chain,
    key,
    force: Boolean(params.force),
    restart: Boolean(params.restart),
    print,
  });
  return show(certificateInfo("pveproxy-ssl.pem", chain), params);
}

async function deleteCertificate(params: Params): Promise<number> {
  await removeCustomCertificate(await openUp(), {
    restart: Boolean(params.restart),
    print: (line) => writeAll(1, line),
  });
  return 0;
}

async function listTasks(params: Params): Promise<number> {
  const node = await openUp();
  const given = Object.fromEntries(Object.entries(params).filter(([name]) => !(name in OUTPUT_PARAMS)));
  return show(await execute(node, mustFindMethod("GET", `/nodes/${node.name}/tasks`), { given }), params);
}

function show(data: unknown, params: Params): number {
  writeAll(1, formatOutput(data, readOutputFormat(params)));
  return 0;
}

async function readPem(path: string): Promise<string> {
  try {
    return await readFile(path, "utf8");
  } catch {
    throw new PveError(`can't open '${path}' - No such file or directory`, { exitCode: 2 });
  }
}
