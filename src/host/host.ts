import { UserError } from "../errors.ts";
import type { Change, Gate } from "./gate.ts";
import { type Journal, redact } from "./log.ts";
import { assertReading } from "./read-only.ts";
import type { RunOptions, RunResult } from "./run.ts";
import { abridge } from "./script.ts";

export { closedGate, type Gate, openGate } from "./gate.ts";
export { PROGRAM, READ_PVE, TRY_PORTS, UDP_ECHO } from "./programs.ts";

/** Copies of what tailmox replaces on a host; never pruned. */
export const BACKUPS = "/var/lib/tailmox/backups";

export type Argv = readonly [string, ...string[]];

/** Looks at a host, and can change nothing: `run` takes only the commands that src/host/host.ts lists. */
export interface Reader {
  /** What people call it: its node name. */
  readonly name: string;
  run(argv: Argv, options?: RunOptions): Promise<RunResult>;
  /** The text of a file, undefined when there is none. */
  text(path: string): Promise<string | undefined>;
  /** The names in a folder, sorted; none when there is no such folder. */
  list(path: string): Promise<readonly string[]>;
}

/** A file as it is, by way of base64: what a command prints is taken for text. Throws E_COMMAND_FAILED. */
export async function readBytes(host: Reader, path: string): Promise<Uint8Array> {
  const { exitCode, stdout, stderr } = await host.run(["base64", "-w0", path], { timeoutMs: 20_000 });
  if (exitCode === 0) return Uint8Array.from(Buffer.from(stdout, "base64"));
  throw new UserError("E_COMMAND_FAILED", `${path} could not be read on ${host.name}`, {
    likely: stderr.trim() || `base64 exited with ${exitCode}`,
    fix: `on ${host.name}, run: ls -l ${path}`,
  });
}

/** Changes a host. To be had only inside `Host.change`. */
export interface Writer extends Reader {
  /** Replaces a file in one go (temporary file and rename), with these permissions. Makes its folder. */
  write(path: string, content: string | Uint8Array, mode: number): Promise<void>;
  /** Does nothing when there is no such file. */
  remove(path: string): Promise<void>;
}

/** A host key as known_hosts writes it. */
export interface HostKey {
  readonly type: string;
  readonly key: string;
}

/** How to log in to another host as root. */
export interface SshLogin {
  readonly name: string;
  readonly address: string;
  /** The only host key that is accepted. */
  readonly key: HostKey;
  /** The environment that offers a password (src/host/askpass.ts). Without it, only root's keys are tried. */
  readonly askpass?: Readonly<Record<string, string>> | undefined;
}

/** A running program whose input or output is too large to hold in memory. */
export interface StreamingProcess {
  readonly output: AsyncIterable<Uint8Array>;
  /** Waits until the program has taken the chunk. Returns false once it accepts no more input. */
  write(chunk: Uint8Array): Promise<boolean>;
  closeInput(): Promise<void>;
  kill(): void;
  readonly ended: Promise<Pick<RunResult, "exitCode" | "stderr">>;
}

/** The result of one attempt to open a TCP connection. */
export type TcpAnswer =
  | { readonly kind: "open"; readonly ms: number }
  | { readonly kind: "refused" }
  | { readonly kind: "silent"; readonly afterMs: number }
  | { readonly kind: "failed"; readonly reason: string };

/** The connections that start on the machine where tailmox runs. */
interface Connections {
  ssh(login: SshLogin): Transport;
  tryTcp(address: string, port: number, timeoutMs: number): Promise<TcpAnswer>;
}

/** Everything that tailmox can do on one machine. The simulated cluster in test/sim implements it too. */
export interface Transport extends Writer {
  /** Missing where the transport cannot stream, such as through a guest agent. */
  spawn?(argv: Argv, signal?: AbortSignal): StreamingProcess;
  /** Only the machine where tailmox runs has these. */
  readonly connections?: Connections;
}

/** A host as the rest of tailmox sees it. Everything that changes it goes through `change`. */
export interface Host extends Reader {
  change<T>(change: Change, apply: (writer: Writer) => Promise<T>): Promise<T>;
  /** Starts a program for streaming. A caller that changes something with it does so inside `change`. */
  spawn(argv: Argv, signal?: AbortSignal): StreamingProcess;
  /** Another host over SSH, behind the same gate and in the same journal. It connects with its first command. */
  ssh(login: SshLogin): Host;
  /** Connects from the machine where tailmox runs, and hangs up at once. It never throws. */
  tryTcp(address: string, port: number, timeoutMs: number): Promise<TcpAnswer>;
  /** Another host behind the same gate, in the same journal. */
  other(transport: Transport): Host;
  /** A host that is reached through this one. */
  beyond(reach: (outer: Writer) => Writer): Host;
}

/** A host over a transport (this machine, or ssh): reading is free, changing passes the gate, all is journalled. */
export function openHost(
  transport: Transport,
  gate: Gate,
  journal: Journal,
  connections = transport.connections,
): Host {
  let last = "";
  const run = async (argv: Argv, options?: RunOptions) => {
    const result = await transport.run(argv, options);
    // What is asked again and again while waiting is written once.
    const same = `${argv.join(" ")} ${result.exitCode}`;
    if (same !== last) journal.write({ event: "run", host: transport.name, ...summary(result) });
    last = same;
    return result;
  };
  const reader: Reader = {
    name: transport.name,
    run: async (argv, options) => {
      assertReading(argv);
      return run(argv, options);
    },
    text: (path) => transport.text(path),
    list: (path) => transport.list(path),
  };
  const writer: Writer = {
    ...reader,
    // A change that has begun is not torn by a Ctrl-C: tailmox stops after it (src/host/interrupt.ts).
    run: (argv, options) => run(argv, { ...options, ownSession: true }),
    write: (path, content, mode) => {
      journal.write({ event: "write", host: transport.name, path, mode: mode.toString(8) });
      return transport.write(path, content, mode);
    },
    remove: (path) => {
      journal.write({ event: "remove", host: transport.name, path });
      return transport.remove(path);
    },
  };
  const other = (another: Transport) => openHost(another, gate, journal, connections);
  return {
    ...reader,
    change: (change, apply) => gate.pass(transport.name, change, () => apply(writer)),
    spawn: (argv, signal) => transport.spawn?.(argv, signal) ?? unsupported(transport.name, "stream"),
    ssh: (login) => other(connections?.ssh(login) ?? unsupported(transport.name, "open SSH connections")),
    tryTcp: (address, port, timeoutMs) =>
      connections?.tryTcp(address, port, timeoutMs) ?? unsupported(transport.name, "open TCP connections"),
    other,
    beyond: (reach) => other(reach(transport)),
  };
}

function unsupported(name: string, ability: string): never {
  throw new UserError("E_INTERNAL", `the connection to ${name} cannot ${ability}`, {
    likely: "this is a bug in tailmox",
    fix: "please report this bug, and include the log",
  });
}

/** What a command said is kept only when it failed: answers can be long, and most are of no interest. */
function summary({ argv, exitCode, stdout, stderr, timedOut, durationMs }: RunResult) {
  const failed = exitCode !== 0;
  const said = argv.some((word) => PRINTS_FILES.test(word)) ? "" : stdout;
  return {
    argv: argv.map(abridge),
    exit: exitCode,
    ms: Math.round(durationMs),
    ...(timedOut && { timedOut }),
    ...(failed && { stdout: end(said), stderr: end(stderr) }),
  };
}

/**
 * Of commands that print files in base64 or hexadecimal digits: corosync's key, /etc/pve with its passwords. Where ssh
 * loses the connection after that, they have failed, and nobody would know a secret in such a text.
 */
const PRINTS_FILES = /\bbase64\b|\bunpack\("H\*"/;

/** Redacted before the last cut: of half a key nobody would know what it is. */
function end(text: string): string {
  return redact(text.slice(-10_000)).slice(-2_000);
}
