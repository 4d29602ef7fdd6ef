import { execute, mustFindMethod } from "../api/execute.ts";
import type { ApiMethod } from "../api/schema.ts";
import { sshToMember } from "../cluster/ssh.ts";
import { PveError } from "../errors.ts";
import { remoteNodeAddress } from "../node/addresses.ts";
import type { PveNode } from "../node/pve-node.ts";
import { parseOptions } from "../params/cli-options.ts";
import type { ParamSchemas } from "../params/schema.ts";
import { runTask, writeAll } from "../tasks/task.ts";
import { become } from "./become.ts";
import { openUp } from "./open-up.ts";
import { formatOutput, OUTPUT_PARAMS, readOutputFormat } from "./output-format.ts";
import { errorText } from "./program.ts";
import { complain } from "./say.ts";

const VERBS: Readonly<Record<string, string>> = { get: "GET", create: "POST", set: "PUT", delete: "DELETE" };

/** The API on the command line, as root@pam and without the daemons (docs/dev/facts/proxmox.md#rest-api). */
export async function pveshMain(argv: readonly string[]): Promise<number> {
  const isSilent = argv[0] === "--nooutput";
  const [command = "", ...rest] = argv.slice(isSilent ? 1 : 0);
  const verb = VERBS[command];
  if (!verb) {
    complain(
      `ERROR: ${command === "" ? "no command specified" : `unknown command 'pvesh ${argv.join(" ")}'`}\n` +
        "USAGE: pvesh <get|create|set|delete> <api_path> [OPTIONS] [FORMAT_OPTIONS]",
    );
    return 255;
  }
  if (process.getuid?.() !== 0) {
    complain("please run as root");
    return 255;
  }
  try {
    return await call(await openUp(), command, verb, rest, isSilent);
  } catch (error) {
    complain(errorText(error));
    return error instanceof PveError ? error.exitCode : 255;
  }
}

async function call(
  node: PveNode,
  command: string,
  verb: string,
  argv: readonly string[],
  isSilent: boolean,
): Promise<number> {
  const pathAt = argv.findIndex((word) => word.startsWith("/"));
  if (pathAt < 0) throw new PveError("400 not enough arguments", { status: 400 });
  const path = `/${(argv[pathAt] ?? "").split("/").filter(Boolean).join("/")}`;
  const method = methodFor(command, verb, path);
  const words = [...argv.slice(0, pathAt), ...argv.slice(pathAt + 1)];
  const remote = await runOnMember(node, method, [
    "pvesh",
    ...(isSilent ? ["--nooutput"] : []),
    command,
    path,
    ...words,
  ]);
  if (remote !== undefined) return remote;
  const schemas: ParamSchemas = Object.fromEntries(
    Object.entries(method.parameters).filter(([name]) => method.pathParams[name] === undefined),
  );
  const options = parseOptions(words, { ...schemas, ...OUTPUT_PARAMS }, []);
  const data = await execute(node, method, {
    given: Object.fromEntries(Object.entries(options).filter(([name]) => !(name in OUTPUT_PARAMS))),
    startTask: async (type, id, work) => {
      const { upid, status } = await runTask(node, { type, id, user: "root@pam" }, work, { echo: true });
      if (status !== "OK") writeAll(2, `${status}\n`);
      return upid;
    },
    print: (text) => writeAll(1, text),
  });
  if (!isSilent) writeAll(1, formatOutput(data, readOutputFormat(options)));
  return 0;
}

function methodFor(command: string, verb: string, path: string): ReturnType<typeof mustFindMethod> {
  try {
    return mustFindMethod(verb, path);
  } catch {
    throw new PveError(`No '${command}' handler defined for '${path}'`);
  }
}

/**
 * A call for another member goes there by ssh, not by HTTP (docs/dev/facts/proxmox.md#rest-api): gives its exit status.
 * undefined for calls of this node.
 */
async function runOnMember(
  node: PveNode,
  method: ApiMethod,
  words: readonly string[],
): Promise<number | undefined> {
  const target = method.proxyTo === "node" ? method.pathParams.node : undefined;
  if (target === undefined || target === node.name || target === "localhost") return undefined;
  const address = await remoteNodeAddress(node, target);
  return await become([...sshToMember(node, target, address), ...words.map(quoted)]);
}

/** ssh hands its words to a shell there. */
function quoted(word: string): string {
  return /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}
