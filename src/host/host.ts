/**
 * A `Host` is a machine that tailmox reads and changes, whether it is this one, one behind SSH or a simulated one.
 * Every change passes the gate (gate.ts), and step.ts applies a plan. This folder also has the one way to do each of
 * these:
 *
 * - Read a local file that may be in /etc/pve, or link there: `host.text` or `readLocalFile`, and never node:fs. A
 *   process that waits for a hanging /etc/pve cannot exit (docs/dev/facts/proxmox.md#a-hanging-etcpve).
 * - Run a command that must succeed: `runOrThrow`. A shell or Perl program is a file that is imported as text.
 * - Read the time, or wait: `clock` and `poll`. A service waits for files to change with `host.watch`.
 * - Install a unit, run a transient unit, or install Debian packages: unit.ts, transient.ts and packages.ts.
 * - Work on many guests: `mapPerNode`. The work for each guest should read only that guest's data.
 * - Match or trim another program's text: `unix` and `trim` in unix-text.ts.
 * - Say why a service changes something: `because` or `routinely` in unattended.ts.
 */

import { internalError, UserError } from "../errors.ts";
import { isoNow } from "./clock.ts";
import { type Change, type Gate, refuseChange } from "./gate.ts";
import { NodeQueue } from "./limit.ts";
import { type Journal, redact } from "./log.ts";
import { assertReading } from "./read-only.ts";
import type { RunOptions, RunResult } from "./run.ts";
import { abridge } from "./script.ts";

/** Backups of what tailmox replaces on a host. They are never pruned. */
export const BACKUPS = "/var/lib/tailmox/backups";

/** A new path among the backups, which ends with the present time. */
export function backupPath(name: string): string {
  return `${BACKUPS}/${name}-${isoNow().replace(/[:.]/g, "-")}`;
}

export type Argv = readonly [string, ...string[]];

/** Reads a host and cannot change it, because `run` accepts only the commands in src/host/read-only.ts. */
export interface Reader {
  /** The host's name in messages, which is usually its node name. */
  readonly name: string;
  run(argv: Argv, options?: RunOptions): Promise<RunResult>;
  /** The text of a file, or undefined if it does not exist. */
  text(path: string): Promise<string | undefined>;
  /** The sorted names in a directory, or none if it does not exist. */
  list(path: string): Promise<readonly string[]>;
}

/** Reads a binary file. It uses base64, because the output of a command is decoded as text. Throws E_COMMAND_FAILED. */
export async function readBytes(host: Reader, path: string): Promise<Uint8Array> {
  const { exitCode, stdout, stderr } = await host.run(["base64", "-w0", path], { timeoutMs: 20_000 });
  if (exitCode === 0) return Uint8Array.from(Buffer.from(stdout, "base64"));
  throw new UserError("E_COMMAND_FAILED", `${path} could not be read on ${host.name}`, {
    likely: stderr.trim() || `base64 exited with ${exitCode}`,
    fix: `on ${host.name}, run: ls -l ${path}`,
  });
}

/** Changes a host. A writer is only available inside `Host.change`. */
export interface Writer extends Reader {
  /** Replaces a file atomically and syncs it. It creates the directory if necessary. */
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

/** A wait for a change of files, which may be in /etc/pve. */
export interface Watch {
  /** A path that ends with a slash stands for the names in that directory. */
  readonly paths: readonly string[];
  /** What the previous wait has returned. Without it, the wait ends at once. */
  readonly version: string | undefined;
  /** The longest wait. */
  readonly ms: number;
  /** Any change is noticed within this time. A write to /etc/pve takes at most 2 s, or 0.4 s if this is 2 s or less. */
  readonly everyMs: number;
}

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
  watch?(watch: Watch): Promise<string>;
}

/**
 * What allows a program to stream. One change covers both ends of a stream, so the writer may be that of another host.
 * "read-only" allows only the commands in src/host/read-only.ts.
 */
export type StreamAccess = Writer | "read-only";

/** A host as features see it. Every change goes through `change`. */
export interface Host extends Reader {
  change<T>(change: Change<T>, apply: (writer: Writer) => Promise<T>): Promise<T>;
  /** Starts a program for streaming. */
  spawn(access: StreamAccess, argv: Argv, signal?: AbortSignal): StreamingProcess;
  /** Waits for a change on this machine, and returns the version of the files. Throws E_PVE_DOWN if /etc/pve hangs. */
  watch(watch: Watch): Promise<string>;
  /** Another host over SSH, behind the same gate and in the same journal. It connects with its first command. */
  ssh(login: SshLogin): Host;
  /** Connects from the machine where tailmox runs, and hangs up at once. It never throws. */
  tryTcp(address: string, port: number, timeoutMs: number): Promise<TcpAnswer>;
  /** Another host behind the same gate, in the same journal. */
  other(transport: Transport): Host;
  /** A host that is reached through this one. */
  beyond(reach: (outer: Writer) => Writer): Host;
}

/** Opens a host over a transport. Every command is journalled, and every change has to pass the gate. */
export function openHost(
  transport: Transport,
  gate: Gate,
  journal: Journal,
  connections = transport.connections && withLimit(transport.connections),
): Host {
  let last = "";
  const run = async (argv: Argv, options?: RunOptions) => {
    const result = await transport.run(argv, options);
    // A command that is repeated with the same result, as in a polling loop, is journalled once.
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
    // Ctrl-C does not reach a change that has begun. tailmox stops after it (src/host/interrupt.ts).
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
    spawn(access, argv, signal) {
      if (access === "read-only") assertReading(argv);
      return transport.spawn?.(argv, signal) ?? unsupported(transport.name, "stream");
    },
    watch: (watch) => transport.watch?.(watch) ?? unsupported(transport.name, "watch files"),
    ssh: (login) => other(connections?.ssh(login) ?? unsupported(transport.name, "open SSH connections")),
    tryTcp: (address, port, timeoutMs) =>
      connections?.tryTcp(address, port, timeoutMs) ?? unsupported(transport.name, "open TCP connections"),
    other,
    beyond: (reach) => other(reach(transport)),
  };
}

/** The same host behind a closed gate, together with every host that is reached from it. */
export function withClosedGate(host: Host): Host {
  return {
    ...host,
    change: (change) => refuseChange(host.name, change),
    ssh: (login) => withClosedGate(host.ssh(login)),
    other: (transport) => withClosedGate(host.other(transport)),
    beyond: (reach) => withClosedGate(host.beyond(reach)),
  };
}

/**
 * Makes all logins to one address share a queue. Streams do not wait in it, because each end of one needs the other.
 * `mapPerNode` bounds their number.
 */
function withLimit(connections: Connections): Connections {
  const queues = new Map<string, NodeQueue>();
  const ssh = (login: SshLogin): Transport => {
    const transport = connections.ssh(login);
    const queue = queues.get(login.address) ?? new NodeQueue(login.address);
    queues.set(login.address, queue);
    return {
      ...transport,
      run: (argv, options) => queue.run(argv, () => transport.run(argv, options)),
      text: (path) => queue.inTurn(() => transport.text(path)),
      list: (path) => queue.inTurn(() => transport.list(path)),
      write: (path, content, mode) => queue.inTurn(() => transport.write(path, content, mode)),
      remove: (path) => queue.inTurn(() => transport.remove(path)),
    };
  };
  return { ...connections, ssh };
}

function unsupported(name: string, ability: string): never {
  throw internalError(`the connection to ${name} cannot ${ability}`);
}

/**
 * The journal entry for a command. It includes the output only after a failure, because most output is long and
 * routine.
 */
function summary({ argv, exitCode, stdout, stderr, timedOut, durationMs }: RunResult) {
  const failed = exitCode !== 0;
  const output = argv.some((arg) => PRINTS_FILES.test(arg)) ? "" : stdout;
  return {
    argv: argv.map(abridge),
    exit: exitCode,
    ms: Math.round(durationMs),
    ...(timedOut && { timedOut }),
    ...(failed && { stdout: redactedTail(output), stderr: redactedTail(stderr) }),
  };
}

/**
 * Matches commands that print encoded files, such as corosync's key or the passwords in /etc/pve. Their output is never
 * journalled: they can fail after printing it if SSH loses the connection, and `redact` cannot recognize encoded
 * secrets.
 */
const PRINTS_FILES = /\bbase64\b|\bunpack\("H\*"/;

/** The text is redacted before the final cut, because half of a key would not be recognized. */
function redactedTail(text: string): string {
  return redact(text.slice(-10_000)).slice(-2_000);
}
