import type { z } from "zod";
import { UserError } from "../errors.ts";
import { timeSpan } from "../format.ts";
import type { Argv, Reader } from "../host/host.ts";
import { parseJson } from "../host/json.ts";
import type { RunResult } from "../host/run.ts";

/**
 * The timeout for Proxmox's own programs, which load much of Proxmox at every start. On busy hosts pvesh took up to 60
 * s, and ha-manager 30 s (docs/dev/facts/proxmox.md#slow-answers).
 */
export const PROXMOX_MS = 120_000;

/**
 * Runs a read-only Proxmox command. Throws E_COMMAND_TIMEOUT, so that a late answer is never taken for an empty one.
 */
export async function ask(reader: Reader, argv: Argv): Promise<RunResult> {
  const result = await reader.run(argv, { timeoutMs: PROXMOX_MS });
  if (!result.timedOut) return result;
  throw new UserError("E_COMMAND_TIMEOUT", `${argv.slice(0, 3).join(" ")} timed out on ${reader.name}`, {
    likely: `there was no response within ${timeSpan(result.durationMs)}: the host is overloaded, or its /etc/pve is hanging`,
    fix: `on ${reader.name}, check uptime and systemctl status pve-cluster, then try again`,
  });
}

/**
 * Returns the answer of `pvesh get`, validated by the schema. It asks for JSON, because the text format is a table that
 * prints nothing for an empty list (docs/dev/facts/proxmox.md#rest-api). Throws E_COMMAND_FAILED or E_COMMAND_TIMEOUT.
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
