import { PveError } from "../errors.ts";
import type { PveNode } from "../node/pve-node.ts";
import { verifyParams } from "../params/verify.ts";
import type { Call } from "./call.ts";
import { HANDLERS } from "./handlers.ts";
import { type ApiMethod, findMethod } from "./schema.ts";

export interface Asked {
  readonly given: Readonly<Record<string, unknown>>;
  /** Absent where no task can be started. */
  readonly startTask?: Call["startTask"];
  /** Where a call that is no task says what it does; nowhere unless given. */
  readonly print?: (text: string) => void;
}

/** The published call behind a path, or 501 (docs/dev/facts/proxmox.md#tickets-and-errors). */
export function mustFindMethod(verb: string, path: string): ApiMethod {
  const method = findMethod(verb, path);
  if (method) return method;
  throw notPlayed(verb, path);
}

/** Checks a call's parameters against Proxmox's schema and runs it on this node. */
export async function execute(node: PveNode, method: ApiMethod, asked: Asked): Promise<unknown> {
  const handler = HANDLERS[`${method.verb} ${method.path}`];
  if (!handler) throw notPlayed(method.verb, method.path);
  const params = verifyParams({ ...asked.given, ...method.pathParams }, method.parameters);
  const print = asked.print ?? (() => undefined);
  const output = { print, warn: (text: string) => print(`WARN: ${text}\n`) };
  const startTask = asked.startTask ?? (() => Promise.reject(notPlayed(method.verb, method.path)));
  return await handler({ node, params, output, startTask });
}

function notPlayed(verb: string, path: string): PveError {
  return new PveError(`Method '${verb} ${path}' not implemented`, { status: 501 });
}
