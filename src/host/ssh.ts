import { createHash } from "node:crypto";
import { mkdir, readdir } from "node:fs/promises";
import { UserError } from "../errors.ts";
import { bytesOf } from "./bytes.ts";
import type { Argv, HostKey, Reader, SshLogin, Transport, Writer } from "./host.ts";
import { type Failure, type RunOptions, type RunResult, run, runOrThrow } from "./run.ts";
import WRITE_FILE from "./scripts/write-file.sh" with { type: "text" };
import { spawn } from "./spawn.ts";
import { unfinishedPath } from "./unfinished.ts";

/**
 * Connects to another host as root with the system's OpenSSH. It never prompts, and authenticates with root's keys or
 * the password from `askpass`. Only the given host key is accepted, and root's known_hosts is neither read nor written.
 */
export function sshTransport({ name, address, key: hostKey, askpass }: SshLogin): Transport {
  const login = [...(askpass ? BY_KEY_OR_PASSWORD : ["BatchMode=yes"]), CONTROL_PATH];
  const remote: Writer["run"] = async (argv, options) => {
    await mkdir(CONTROL_DIR, { recursive: true, mode: 0o700 });
    const how = askpass ? { ...options, env: { ...options?.env, ...askpass } } : options;
    const settings = [...asOptions(login), ...sshOptions(address, hostKey)];
    return withoutGreeting(commandLine(argv), (line) => run(sshArgv(settings, address, line), how));
  };
  return {
    name,
    run: remote,
    spawn: (argv, signal) => spawn(streamingSsh(address, hostKey, argv), signal),
    ...filesByCommand(name, remote, `ssh root@${address}`),
  };
}

/**
 * The ssh command for a transfer that may take hours. It has its own connection, so that short commands do not queue
 * behind the data, and it tolerates 30 s of silence. ssh uses the first value of an option that is given twice.
 */
function streamingSsh(address: string, hostKey: HostKey, argv: Argv): Argv {
  const own = asOptions(["BatchMode=yes", "ControlPath=none", "ServerAliveCountMax=6"]);
  return sshArgv([...own, ...sshOptions(address, hostKey)], address, commandLine(argv));
}

function sshArgv(options: readonly string[], address: string, line: string): Argv {
  return ["ssh", ...options, `root@${address}`, "--", line];
}

function commandLine(argv: Argv): string {
  return `LC_ALL=C ${argv.map(quote).join(" ")}`;
}

const START = "start-of-output";

/** Drops what the shell's startup files print, which would otherwise become part of every file that is read and edited. */
export async function withoutGreeting(
  line: string,
  send: (line: string) => Promise<RunResult>,
): Promise<RunResult> {
  const result = await send(`echo ${START}; ${line}`);
  const at = result.stdout.indexOf(`${START}\n`);
  return at < 0 ? result : { ...result, stdout: result.stdout.slice(at + START.length + 1) };
}

function asOptions(settings: readonly string[]): string[] {
  return settings.flatMap((setting) => ["-o", setting]);
}

/**
 * Reaches another node through one that is already connected, with root's key and the host key that Proxmox keeps for
 * logins between nodes (docs/dev/facts/proxmox.md#ssh-between-members).
 */
export function sshFromMember(
  outer: Writer,
  { name, address }: { readonly name: string; readonly address: string },
): Writer {
  const options = asOptions([
    "BatchMode=yes",
    ...EVERY_LOGIN,
    `HostKeyAlias=${name}`,
    `UserKnownHostsFile=/etc/pve/nodes/${name}/ssh_known_hosts`,
    "GlobalKnownHostsFile=/dev/null",
    "UpdateHostKeys=no",
  ]);
  const remote: Writer["run"] = (argv, how) =>
    withoutGreeting(commandLine(argv), (line) =>
      outer.run(sshArgv([...NO_CONFIG, ...options], address, line), how),
    );
  return { name, run: remote, ...filesByCommand(name, remote, `ssh root@${address}`) };
}

/** Closes this process's SSH connections, which would otherwise outlive it. It never throws. */
export async function closeConnections(): Promise<void> {
  const names = await readdir(CONTROL_DIR).catch(() => []);
  const own = names.filter((name) => /^ssh-(\d+)-/.exec(name)?.[1] === String(process.pid));
  await Promise.all(
    own.map((name) =>
      run(["ssh", ...NO_CONFIG, "-O", "exit", "-o", `ControlPath=${CONTROL_DIR}/${name}`, "peer"], {
        timeoutMs: 2_000,
      }),
    ),
  );
}

/**
 * The host key at a tailnet address, or undefined if nothing responds. This is stronger than trust on first use,
 * because the tunnel has already authenticated the address.
 */
export async function presentedHostKey(
  reader: Reader,
  address: string,
  timeoutMs = 15_000,
): Promise<HostKey | undefined> {
  // ssh-keyscan opens a connection without a login for each key type, and sshd on Debian 13 blocks an address for a
  // while after several of those (sshd_config(5), PerSourcePenalties).
  for (const types of ["ed25519", "ecdsa,rsa"]) {
    const { stdout, stderr } = await reader.run(["ssh-keyscan", "-T", "5", "-t", types, address], {
      timeoutMs,
    });
    const [key] = stdout.split("\n").flatMap((line) => {
      const [, type, key] = line.startsWith("#") ? [] : line.split(" ");
      return type && key ? [{ type, key }] : [];
    });
    if (key || !`${stdout}${stderr}`.includes(" SSH-2.0-")) return key;
  }
  return undefined;
}

const CONTROL_DIR = "/run/tailmox";
/** Connections are not shared between runs, because an open one would keep working after its key was revoked. */
const CONTROL_PATH = `ControlPath=${CONTROL_DIR}/ssh-${process.pid}-%C`;
/** Both methods are tried once in one connection, because failed logins lead to sshd's penalty or a locked account. */
const BY_KEY_OR_PASSWORD = ["PreferredAuthentications=publickey,password", "NumberOfPasswordPrompts=1"];

/**
 * The host's own SSH configuration is ignored, because ForwardAgent, RemoteForward or LocalCommand would expose this
 * host to any device with the tag. Root's default keys and agent are still used.
 */
const NO_CONFIG = ["-F", "none"] as const;

const EVERY_LOGIN = [
  "ConnectTimeout=5",
  "ServerAliveInterval=5",
  "ServerAliveCountMax=2",
  "StrictHostKeyChecking=yes",
];

/** The options of every ssh: timeouts, one accepted host key, and no other configuration. */
export function sshOptions(address: string, { type, key }: HostKey): string[] {
  const algorithms = type === "ssh-rsa" ? "rsa-sha2-512,rsa-sha2-256" : type;
  const options = [
    ...EVERY_LOGIN,
    "UserKnownHostsFile=/dev/null",
    "GlobalKnownHostsFile=/dev/null",
    "UpdateHostKeys=no",
    `HostKeyAlgorithms=${algorithms}`,
    // This needs no file, so a dry run writes nothing to the disk.
    `KnownHostsCommand=/bin/echo ${address} ${type} ${key}`,
    // All commands share one login, because each further login costs a second at a round-trip time of 100 ms.
    "ControlMaster=auto",
    // The connection stays open while the other end of a join is busy. After a longer pause, ssh logs in again with
    // the key, or with the password that askpass.ts still offers.
    "ControlPersist=60",
  ];
  return [...NO_CONFIG, ...asOptions(options)];
}

/** Quotes an argument for a shell, because sshd passes the command to the login shell as one string. */
export function quote(arg: string): string {
  // zsh and fish expand some words that start with these two characters (docs/dev/facts/hosts.md#roots-login).
  if (/^(?![=%].)[\w./:=@%+,-]+$/.test(arg)) return arg;
  // Inside quotes, fish takes a backslash before a quote or another backslash for an escape.
  return `'${arg.replace(/'|\\(?=['\\]|$)/g, "'\\$&'")}'`;
}

/** Implements file access with commands. `fix` is the command with which the user can log in to that host. */
export function filesByCommand(
  name: string,
  run: Writer["run"],
  fix: string,
): Pick<Writer, "text" | "list" | "write" | "remove"> {
  const failure: Failure = (_, __, { stderr }) =>
    new UserError("E_COMMAND_FAILED", `sh failed on ${name}`, {
      likely: stderr.trim() || "it printed nothing",
      fix,
    });
  const shell = (script: string, args: readonly string[], input: RunOptions = {}) =>
    runOrThrow({ run }, ["sh", "-c", script, "tailmox", ...args], failure, { timeoutMs: 60_000, ...input });
  /** Returns the command's output, or undefined if the path does not exist. */
  const read = async (argv: Argv, path: string) => {
    const result = await run([...argv, path], { timeoutMs: 20_000 });
    if (result.exitCode === 0) return result.stdout;
    if (isAbsent(path, result)) return undefined;
    throw new UserError("E_COMMAND_FAILED", `${path} could not be read on ${name}`, {
      likely: result.stderr.trim() || `it exited with ${result.exitCode}`,
      fix: `${fix} ${argv.join(" ")} ${path}`,
    });
  };
  return {
    text: (path) => read(["cat"], path),
    list: async (path) => ((await read(["ls", "-A"], path)) ?? "").split("\n").filter(Boolean).sort(),
    write: async (path, content, mode) => {
      const unfinished = unfinishedPath(path);
      const bytes = typeof content === "string" ? bytesOf(content) : content;
      const size = String(bytes.length);
      // One command does it all, because each command costs two round trips. It checks the size, because sshd simply
      // closes the input when the sending host loses power, and a partial file must not replace the old one.
      await shell(WRITE_FILE, [path, unfinished, mode.toString(8), size], { inputBytes: bytes });
    },
    remove: async (path) => {
      // This also removes temporary files that a killed run has left.
      await shell('rm -f -- "$1" "$1".tailmox-*', [path]);
    },
  };
}

/**
 * Whether cat or ls has reported that this path does not exist. A login shell also prints "No such file or directory"
 * about a missing locale, even if the file exists and could not be read for another reason.
 */
function isAbsent(path: string, { stderr }: RunResult): boolean {
  return stderr
    .split("\n")
    .some(
      (line) =>
        /^(cat|ls): /.test(line) && line.includes(path) && /: (No such file or|Not a) directory$/.test(line),
    );
}

/** The fingerprint of a public SSH key ("TYPE KEY"), as `ssh-keygen -l` shows it. */
export function fingerprint(key: string): string {
  const [, blob = ""] = key.split(" ");
  const digest = createHash("sha256").update(Buffer.from(blob, "base64")).digest("base64");
  return `SHA256:${digest.replace(/=+$/, "")}`;
}

/** The error for a node that does not answer, including one whose connection breaks in the middle of an operation. */
export function unreached(node: string, likely: string): UserError {
  return new UserError("E_MEMBER_UNREACHED", `${node} is unreachable`, { likely, fix: "tailmox status" });
}
