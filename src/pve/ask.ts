import type { z } from "zod";
import { UserError } from "../errors.ts";
import { timeSpan } from "../format.ts";
import type { Argv, Reader } from "../host/host.ts";
import { parseJson } from "../host/json.ts";
import type { RunResult } from "../host/run.ts";

/**
 * How long Proxmox's own programs may take. They load half of Proxmox at each start: on busy hosts pvesh took up to
 * 60 s, and ha-manager 30 s (docs/facts/proxmox.md#slow-answers).
 */
export const PROXMOX_MS = 120_000;

/** Asks one of Proxmox's programs. Throws E_COMMAND_TIMEOUT: whoever is late has said neither "no" nor "nothing". */
export async function ask(reader: Reader, argv: Argv): Promise<RunResult> {
  const result = await reader.run(argv, { timeoutMs: PROXMOX_MS });
  if (!result.timedOut) return result;
  throw new UserError("E_COMMAND_TIMEOUT", `${argv.slice(0, 3).join(" ")} timed out on ${reader.name}`, {
    likely: `there was no response within ${timeSpan(result.durationMs)}: the host is overloaded, or its /etc/pve is hanging`,
    fix: `on ${reader.name}, check uptime and systemctl status pve-cluster, then try again`,
  });
}

/**
 * What `pvesh get` answers to a path, as the schema wants it. Throws E_COMMAND_FAILED with Proxmox's own words, or
 * E_COMMAND_TIMEOUT. Always JSON: the text form is a table, and prints nothing for an empty list
 * (docs/facts/proxmox.md#rest-api).
 */
export async function pveshGet<T extends z.ZodType>(
  reader: Reader,
  schema: T,
  path: string,
  params: readonly string[] = [],
): Promise<z.output<T>> {
  const argv = ["pvesh", "get", path, ...params, "--output-format", "json"] as const;
  const { exitCode, stdout, stderr } = await ask(reader, argv);
  const parsed = schema.safeParse(parseJson(stdout));
  if (exitCode === 0 && parsed.success) return parsed.data;
  throw new UserError("E_COMMAND_FAILED", `pvesh get ${path} failed`, {
    likely: stderr.trim() || "tailmox could not parse its output",
    fix: `to see the output, run on ${reader.name}: pvesh get ${[path, ...params].join(" ")}`,
  });
}
