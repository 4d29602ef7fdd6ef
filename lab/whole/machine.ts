/**
 * One whole Debian machine under QEMU's software emulation (docs/dev/lab.md#a-whole-machine). It writes only to files that
 * QEMU has already deleted, and its processes end with this one, so nothing is left even after a kill.
 */

import { existsSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { lastLines } from "../../src/format.ts";
import type { Argv, Transport } from "../../src/host/host.ts";
import { type RunOptions, run, waitFor } from "../../src/host/run.ts";
import { spawn } from "../../src/host/spawn.ts";
import { filesByCommand, quote } from "../../src/host/ssh.ts";
import { cacheDir } from "../paths.ts";
import { ensureWholeImage } from "./image.ts";
import { qemuArgv, SLOWEST_MS } from "./qemu.ts";

export interface WholeMachine {
  /** It works again after a power cut. It ignores the timeouts of its callers, which are meant for real hosts. */
  readonly transport: Transport;
  /** Runs a script, which stops at its first failure, and returns its output. Throws if it fails. */
  sh(script: string): Promise<string>;
  /** Loses whatever the machine has not written to its disks, and waits for the next boot. */
  cutPower(): Promise<void>;
  stop(): Promise<void>;
}

const CONSOLE = join(cacheDir, "whole-machine.log");

/** Boots a fresh machine, and waits until its services have started. */
export async function startWholeMachine(progress: (line: string) => void): Promise<WholeMachine> {
  const dir = await ensureWholeImage(progress);
  const port = freePort();
  const qemu = Bun.spawn(
    [
      ...qemuArgv(dir, "root=/dev/mapper/pve-root ro"),
      ...["-snapshot", "-serial", `file:${CONSOLE}`, "-monitor", "stdio"],
      ...["-nic", `user,model=virtio-net-pci,restrict=on,hostfwd=tcp:127.0.0.1:${port}-:22`],
    ],
    { stdin: "pipe", stdout: "ignore", stderr: "inherit", env: { ...process.env, TMPDIR: cacheDir } },
  );
  const socket = `/run/tailmox-whole-${port}`;
  const ssh: Argv = ["ssh", "-F", "none", "-S", socket, "-p", String(port), "root@127.0.0.1"];
  const transport = transportOver(ssh);
  let login: Bun.Subprocess | undefined;

  /** All commands share one login, because a key exchange is slow under emulation. */
  const logIn = async () => {
    const options = ["BatchMode=yes", `UserKnownHostsFile=${join(dir, "known_hosts")}`, "ConnectTimeout=20"];
    const master = [...ssh, "-MN", "-i", join(dir, "key"), ...options.flatMap((one) => ["-o", one])];
    await waitFor(SLOWEST_MS, 500, async () => {
      // ssh deletes its socket at SIGTERM, so it must be out of reach of a SIGKILL for our whole group.
      if (!login || hasEnded(login))
        login = Bun.spawn(["setpriv", "--pdeathsig", "TERM", ...master], {
          stderr: "ignore",
          detached: true,
        });
      return existsSync(socket) || hasEnded(qemu);
    });
    if (!existsSync(socket))
      throw new Error(`the whole machine has not booted:\n${lastLines(await readFile(CONSOLE, "utf8"), 30)}`);
    await transport.run(["systemctl", "is-system-running", "--wait"]);
  };
  const stop = async () => {
    await end(login);
    await end(qemu, "SIGKILL");
  };

  await logIn().catch(async (error: unknown) => {
    await stop();
    throw error;
  });
  return {
    transport,
    stop,
    async sh(script) {
      const { exitCode, stdout, stderr } = await transport.run(["sh", "-ec", script]);
      if (exitCode === 0) return stdout;
      throw new Error(`${script}\nexited with ${exitCode}:\n${stdout}${stderr}`);
    },
    async cutPower() {
      // The disks of -snapshot would go with the process, but survive a reset.
      await qemu.stdin.write("system_reset\n");
      await qemu.stdin.flush();
      await end(login);
      await logIn();
    },
  };
}

function transportOver([program, ...options]: Argv): Transport {
  // Without the shared login, a command fails at once.
  const remote = (argv: Argv): Argv => [
    ...([program, ...options, "-o", "ProxyCommand=false", "--"] as const),
    `LC_ALL=C ${argv.map(quote).join(" ")}`,
  ];
  const runRemote = (argv: Argv, how?: RunOptions) => run(remote(argv), { ...how, timeoutMs: SLOWEST_MS });
  return {
    name: "pve1",
    run: runRemote,
    spawn: (argv, signal) => spawn(remote(argv), signal),
    ...filesByCommand("pve1", runRemote, `see ${CONSOLE}`),
  };
}

function freePort(): number {
  using listener = Bun.listen({ hostname: "127.0.0.1", port: 0, socket: { data: () => undefined } });
  return listener.port;
}

function hasEnded({ exitCode, signalCode }: Bun.Subprocess): boolean {
  return exitCode !== null || signalCode !== null;
}

async function end(child: Bun.Subprocess | undefined, signal: NodeJS.Signals = "SIGTERM"): Promise<void> {
  child?.kill(signal);
  await child?.exited;
}
