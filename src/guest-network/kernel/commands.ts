/** The few commands through which the kernel is read and changed, on the host or in one of its network namespaces. */

import type { z } from "zod";
import { UserError } from "../../errors.ts";
import type { Argv, Reader, Writer } from "../../host/host.ts";
import { parseJson } from "../../host/json.ts";
import { assertPresent, type Failure, runOrThrow } from "../../host/run.ts";
import type { Lines } from "./nft.ts";

export const TIMEOUT = { timeoutMs: 20_000 };

export function failure({ name }: Pick<Reader, "name">): Failure {
  return (command, likely, result) => {
    if (result.argv[0] === "nft") assertPresent(result, "nftables");
    return new UserError("E_NETWORK", `${command} failed on ${name}`, {
      likely,
      fix: `the network service tries again by itself; if the error remains, run tailmox support on ${name} and report it`,
    });
  };
}

/** Runs a command that prints JSON. Output that is not understood is an error, and never an empty list. */
export async function readJson<T>(reader: Reader, argv: Argv, schema: z.ZodType<T>): Promise<T> {
  const result = await runOrThrow(reader, argv, failure(reader), TIMEOUT);
  const parsed = schema.safeParse(parseJson(result.stdout));
  if (parsed.success) return parsed.data;
  throw failure(reader)(argv.join(" "), "its output has an unknown format", result);
}

export type Stack = ReturnType<typeof stackOf>;

/** The network stack of the host, or of one of its namespaces. An empty list of lines runs nothing. */
export function stackOf(writer: Writer, namespace?: string) {
  const option = namespace === undefined ? [] : ["-netns", namespace];
  const inside = (argv: Argv): Argv =>
    namespace === undefined ? argv : ["ip", "netns", "exec", namespace, ...argv];
  const feed = async (argv: Argv, lines: Lines) => {
    if (lines.length > 0) await runOrThrow(writer, argv, failure(writer), inputOf(lines));
  };
  return {
    ip: (lines: Lines) => feed(["ip", ...option, "-batch", "-"], lines),
    bridge: (lines: Lines) => feed(["bridge", ...option, "-batch", "-"], lines),
    nft: (lines: Lines) => feed(inside(["nft", "-f", "-"]), lines),
    /** Runs every line and ignores failures. It is for deleting what an interrupted run may not have created. */
    async discard(lines: Lines) {
      if (lines.length > 0) await writer.run(["ip", ...option, "-force", "-batch", "-"], inputOf(lines));
    },
    /** Unknown keys are skipped, because a host that was booted without IPv6 has none for it. */
    async sysctl(settings: Lines) {
      if (settings.length === 0) return;
      await runOrThrow(writer, inside(["sysctl", "-q", "-e", "-w", ...settings]), failure(writer), TIMEOUT);
    },
    show: <T>(what: Lines, schema: z.ZodType<T>) =>
      readJson(writer, ["ip", ...option, "-json", ...what], schema),
  };
}

function inputOf(lines: Lines) {
  return { ...TIMEOUT, input: `${lines.join("\n")}\n` };
}
