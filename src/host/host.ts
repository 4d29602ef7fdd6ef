import { UserError } from "../errors.ts";
import { LIST_REBOOT_REASONS, LIST_UPDATES } from "./apt-updates.ts";
import { clock } from "./clock.ts";
import { CONTROL_ADDRESSES, TRY_CONNECT } from "./control-server.ts";
import { gatheredCommands } from "./gather.ts";
import { uninterrupted } from "./interrupt.ts";
import { type Journal, redact } from "./log.ts";
import { FIND_OTHER_COPIES } from "./other-copies.ts";
import { ASK_DATABASE, FIND_LOST_LOG } from "./pve-database.ts";
import { READ_GUESTS } from "./read-guests.ts";
import type { RunOptions, RunResult } from "./run.ts";
import { RECEIVE_STREAM, SEND_STREAM } from "./stream-programs.ts";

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

/** One change in words: for the journal, and for whoever has to take it back by hand. */
interface Change {
  readonly what: string;
  readonly undo: string;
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
    // Of a program in an argument its first line and its last say which one it is.
    argv: argv.map((word) => word.replace(/\n.*\n/s, " ... ")),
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

/** The one way to a change of any host. */
export interface Gate {
  /** How many changes went through. */
  readonly passed: number;
  pass<T>(host: string, change: Change, apply: () => Promise<T>): Promise<T>;
}

/** Lets changes through, and writes each into the journal before it begins and after it ended. */
export function openGate(journal: Journal): Gate {
  let passed = 0;
  return {
    get passed() {
      return passed;
    },
    async pass(host, change, apply) {
      const started = clock.monotonic();
      journal.write({ event: "change", host, what: change.what, undo: change.undo });
      const ended = (how: object) => {
        const ms = Math.round(clock.monotonic() - started);
        journal.write({ event: "changed", host, what: change.what, ms, ...how });
      };
      try {
        passed += 1;
        const result = await uninterrupted(apply);
        ended({ ok: true });
        return result;
      } catch (error) {
        ended({ ok: false, error: String(error) });
        throw error;
      }
    },
  };
}

/** What `--dry-run` stands behind: nothing passes, whoever asks. */
export const closedGate: Gate = {
  passed: 0,
  async pass(host, change) {
    throw new UserError("E_INTERNAL", `a dry run was about to change ${host}: ${change.what}`, {
      likely: "this is a bug in tailmox; the change was blocked",
      fix: "please report this bug",
    });
  },
};

/**
 * A program for a host on which no tailmox runs: it answers the echoes of one address on those of UDP 5405 to 5412
 * that nothing else holds, for some seconds, and changes nothing. In perl, which every Debian has (perl-base is
 * essential). Words after it: the address to bind, the only one to answer, how many seconds to live. Not on 5405 of a
 * member: a corosync that is alone does not hold it, and has to find it free when somebody joins.
 */
export const UDP_ECHO = [
  "perl",
  "-e",
  `use strict;
use IO::Select;
use IO::Socket::INET;
my ($own, $asker, $seconds) = @ARGV;
$SIG{ALRM} = sub { exit 0 };
alarm $seconds;
my $sockets = IO::Select->new;
$| = 1;
for my $port (5405 .. 5412) {
  next if $port == 5405 && -e "/etc/corosync/corosync.conf";
  my $socket = IO::Socket::INET->new(Proto => "udp", LocalAddr => $own, LocalPort => $port) or next;
  $sockets->add($socket);
  print "$port\\n";
}
exit 0 unless $sockets->count;
while (my @ready = $sockets->can_read) {
  for my $socket (@ready) {
    my $from = $socket->recv(my $text, 1200) or next;
    my (undef, $address) = sockaddr_in($from);
    next if inet_ntoa($address) ne $asker;
    exit 0 if $text =~ /"kind":"bye"/;
    $socket->send($text, 0, $from) if $text =~ s/"kind":"echo"/"kind":"echoed"/;
  }
}`,
] as const;

/** Says of TCP ports of a host whether they are open, refused or silent: seconds, address, ports. */
export const TRY_PORTS = [
  "perl",
  "-e",
  `use strict;
use IO::Handle;
use IO::Select;
use Socket;
my ($seconds, $address, @ports) = @ARGV;
my $open = IO::Select->new;
my %port;
for my $port (@ports) {
  socket(my $socket, PF_INET, SOCK_STREAM, 0) or die;
  $socket->blocking(0);
  if (connect($socket, sockaddr_in($port, inet_aton($address))) || $!{EINPROGRESS}) {
    $open->add($socket);
    $port{$socket} = $port;
  } else {
    print "$port refused\\n";
  }
}
my $end = time + $seconds;
while ($open->count && time < $end) {
  for my $socket ($open->can_write($end - time)) {
    print "$port{$socket} ", unpack("i", getsockopt($socket, SOL_SOCKET, SO_ERROR)) ? "refused" : "open", "\\n";
    $open->remove($socket);
  }
}
print "$port{$_} silent\\n" for $open->handles;`,
] as const;

/**
 * Prints files in hexadecimal digits, each with its path: one command for hundreds of them, since each of its own
 * costs two round trips. In perl, which every Debian has (perl-base is essential). All or nothing: what a failed
 * command printed is kept in the log, and there are passwords among these files.
 */
export const READ_PVE = [
  "perl",
  "-e",
  `use strict;
my ($root, @wanted) = @ARGV;
-e "$root/.members" or -e "$root/storage.cfg" or die "$root is not there\\n";
my $all = "";
for my $path (map { m{/$} ? map { s{^\\Q$root\\E/}{}r } glob("$root/$_*") : $_ } @wanted) {
  next unless -f "$root/$path";
  open(my $file, "<", "$root/$path") or die "$path: $!\\n";
  local $/;
  $all .= unpack("H*", <$file> // "") . " $path\\n";
}
print $all;`,
] as const;

/**
 * Throws E_INTERNAL unless the command is one of those that only look. This list is what makes a dry run
 * honest: a command that is not on it can be run only by way of `Host.change`, which a dry run closes.
 */
function assertReading(argv: readonly string[]): void {
  const listed = READING.some((words) => words.every((word, index) => argv[index] === word));
  if (listed) return;
  const together = gatheredCommands(argv);
  if (together) {
    for (const command of together) assertReading(command);
    return;
  }
  throw new UserError("E_INTERNAL", `"${argv.slice(0, 2).join(" ")}" was run as a read-only command`, {
    likely: "this is a bug in tailmox: the command is not on the list of read-only commands",
    fix: "please report this bug, and include the log",
  });
}

/**
 * Where tailmox stands on a host: where its package puts it. What it copies there itself is taken over by the package,
 * and never stands before it in PATH (docs/decisions.md#packages).
 */
export const PROGRAM = "/usr/bin/tailmox";

/** The first words of every command that changes nothing, whatever follows them. */
const READING: readonly Argv[] = [
  ["base64", "-w0"],
  ["cat", "--"],
  ["ceph", "mds", "ok-to-stop"],
  ["ceph", "mon", "ok-to-stop"],
  ["ceph", "node", "ls"],
  ["ceph", "osd", "ok-to-stop"],
  ["corosync-cmapctl", "-g"],
  ["corosync-cmapctl", "-m", "stats"],
  ["corosync-cmapctl", "nodelist."],
  ["corosync-cmapctl", "quorum.device."],
  ["corosync-cmapctl", "runtime."],
  ["corosync-cpgtool"],
  ["corosync-quorumtool", "-s"],
  ["corosync-quorumtool", "-siH"],
  ["df", "--output=avail"],
  ["dpkg-query", "-W"],
  ["getent", "ahosts"],
  ["grep", "-E"],
  ["id", "-u"],
  ["ha-manager", "status"],
  ["ip", "-json", "-6", "route", "show"],
  ["ip", "-json", "address", "show"],
  ["ip", "-json", "neigh", "show"],
  ["ip", "-json", "route", "get"],
  ["ip", "-json", "route", "show"],
  ["journalctl", "--no-pager"],
  ["ping", "-n"],
  ["sha256sum", "--"],
  ["pve8to9"],
  ["pvecm", "nodes"],
  ["pvecm", "status"],
  ["pvesh", "get"],
  ["pveversion"],
  ["pct", "status"],
  ["qm", "status"],
  ["sha256sum"],
  ["ss", "-Htn"],
  ["ssh-keyscan"],
  ["stat", "--dereference"],
  ["systemctl", "is-active"],
  ["systemctl", "show"],
  ["tailscale", "debug", "prefs"],
  ["tailscale", "ping"],
  ["tailscale", "serve", "status"],
  ["tailscale", "status"],
  ["tailscale", "version"],
  ["tc", "-json", "qdisc", "show"],
  ["tail", "-n"],
  ["timedatectl", "show"],
  ["true"],
  ["uname", "-m"],
  ["uname", "-n"],
  ["uname", "-r"],
  ["who"],
  ["zfs", "diff", "-H"],
  ["zfs", "holds", "-H"],
  ["zfs", "list"],
  ["zfs", "send", "-nP"],
  [PROGRAM, "--version"],
  [PROGRAM, "attach"],
  [PROGRAM, "up", "--dry-run"],
  // Whole programs: they answer echoes, print files, or fill a line for some seconds, and do nothing else.
  ASK_DATABASE,
  CONTROL_ADDRESSES,
  FIND_LOST_LOG,
  FIND_OTHER_COPIES,
  UDP_ECHO,
  LIST_REBOOT_REASONS,
  LIST_UPDATES,
  READ_GUESTS,
  READ_PVE,
  RECEIVE_STREAM,
  SEND_STREAM,
  TRY_CONNECT,
  TRY_PORTS,
  ["xargs", "-P", "64", "-I", "{}", "ping", "-n"],
  ["xargs", "-P", "64", "-I", "{}", "tailscale", "ping"],
  ["zgrep"],
];
