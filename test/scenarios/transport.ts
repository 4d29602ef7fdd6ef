import { entering, hostExec } from "../../lab/machines/exec.ts";
import type { Argv, Transport } from "../../src/host/host.ts";
import { spawn } from "../../src/host/spawn.ts";
import { filesByCommand } from "../../src/host/ssh.ts";
import type { Fixture } from "./fixture.ts";

/** Enters a host of the lab directly, in place of SSH. */
export async function transportOf({ plan, host }: Fixture, name: string): Promise<Transport> {
  const enter = await entering(plan, host(name));
  const run: Transport["run"] = (argv, { input, timeoutMs = 60_000 } = {}) =>
    hostExec(plan, host(name), argv, { timeoutMs, ...(input !== undefined && { input }) });
  return {
    name,
    run,
    spawn: (argv, signal) => spawn([...enter, ...argv], signal),
    ...filesByCommand(name, run, name),
  };
}

/** A host that is off. */
export function unreachable(name: string): Transport {
  const run = async (argv: Argv) => ({
    argv,
    exitCode: 255,
    stdout: "",
    stderr: "Connection timed out",
    timedOut: false,
    durationMs: 0,
  });
  return { name, run, ...filesByCommand(name, run, name) };
}
