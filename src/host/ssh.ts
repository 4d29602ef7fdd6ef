import { createHash } from "node:crypto";
import { mkdir, readdir } from "node:fs/promises";
import { UserError } from "../errors.ts";
import { bytesOf } from "./bytes.ts";
import type { Argv, Host, HostKey, Reader, SshLogin, Transport, Writer } from "./host.ts";
import { type RunResult, run } from "./run.ts";
import WRITE_FILE from "./scripts/write-file.sh" with { type: "text" };
import { spawn } from "./spawn.ts";

/**
 * Another host, as root, by the system's OpenSSH and never with a question: keys, or the password that `askpass`
 * (src/host/askpass.ts) offers. Only the given host key is accepted; root's own known_hosts is neither read nor
 * written.
 */
export function sshTransport({ name, address, key: hostKey, askpass }: SshLogin): Transport {
  const login = [...(askpass ? BY_KEY_OR_PASSWORD : ["BatchMode=yes"]), CONTROL_PATH];
  const remote: Writer["run"] = async (argv, options) => {
    await mkdir(CONTROL_DIR, { recursive: true, mode: 0o700 });
    const line = argv.map(quote).join(" ");
    const argvHere: Argv = [
      "ssh",
      ...login.flatMap((option) => ["-o", option]),
      ...sshOptions(address, hostKey),
      `root@${address}`,
      "--",
      `LC_ALL=C ${line}`,
    ];
    return run(argvHere, askpass ? { ...options, env: { ...options?.env, ...askpass } } : options);
  };
  return {
    name,
    run: remote,
    spawn: (argv, signal) => spawn(streamingSsh(address, hostKey, argv), signal),
    ...filesByCommand(name, remote, `ssh root@${address}`),
  };
}

/**
 * The ssh that runs a command with hours of input. On a connection of its own, so that short questions do not wait behind
 * the data, and with patience for 30 s of silence. Of an option that is given twice ssh takes the first.
 */
function streamingSsh(address: string, hostKey: HostKey, argv: Argv): Argv {
  const own = ["BatchMode=yes", "ControlPath=none", "ServerAliveCountMax=6"].flatMap((option) => [
    "-o",
    option,
  ]);
  const line = argv.map(quote).join(" ");
  return ["ssh", ...own, ...sshOptions(address, hostKey), `root@${address}`, "--", `LC_ALL=C ${line}`];
}

/**
 * Another member of the cluster, from one that is reached already: by root's key and the host key that Proxmox keeps
 * for logins between members (docs/facts/proxmox.md#ssh-between-members).
 */
export function sshFromMember(
  outer: Writer,
  { name, address }: { readonly name: string; readonly address: string },
): Writer {
  const options = [
    "BatchMode=yes",
    "ConnectTimeout=5",
    "ServerAliveInterval=5",
    "ServerAliveCountMax=2",
    "StrictHostKeyChecking=yes",
    `HostKeyAlias=${name}`,
    `UserKnownHostsFile=/etc/pve/nodes/${name}/ssh_known_hosts`,
    "GlobalKnownHostsFile=/dev/null",
    "UpdateHostKeys=no",
  ].flatMap((option) => ["-o", option]);
  const remote: Writer["run"] = (argv, how) => {
    const line = argv.map(quote).join(" ");
    return outer.run(["ssh", ...NO_CONFIG, ...options, `root@${address}`, "--", `LC_ALL=C ${line}`], how);
  };
  return { name, run: remote, ...filesByCommand(name, remote, `ssh root@${address}`) };
}

/** Ends this process's connections, which would stay open after it. Never throws. */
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
 * The key that a host presents at its tailnet address, undefined when nothing answers. The tunnel has proven
 * who holds that address, so this is more than trust on first use.
 */
export async function presentedHostKey(reader: Reader, address: string): Promise<HostKey | undefined> {
  // Each type is a connection without a login, and sshd of Debian 13 shuts out an address for a while after some of
  // these and of logins that fail (sshd_config(5), PerSourcePenalties).
  for (const types of ["ed25519", "ecdsa,rsa"]) {
    const { stdout, stderr } = await reader.run(["ssh-keyscan", "-T", "5", "-t", types, address], {
      timeoutMs: 15_000,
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
/** Of this process alone: over the open connection of an earlier run even a key that was withdrawn gets in. */
const CONTROL_PATH = `ControlPath=${CONTROL_DIR}/ssh-${process.pid}-%C`;
/** In one connection, and asked once: each login that fails brings sshd's penalty and a lock on the account nearer. */
const BY_KEY_OR_PASSWORD = ["PreferredAuthentications=publickey,password", "NumberOfPasswordPrompts=1"];

/**
 * Without the settings of root and of this host, which are meant for hosts that root knows: ForwardAgent, RemoteForward
 * and LocalCommand would open this host to whoever has the tag. Root's default keys and agent are offered all the same.
 */
const NO_CONFIG = ["-F", "none"] as const;

/** How every ssh and scp of tailmox goes: bounded, to this host key alone, and by no other settings than these. */
export function sshOptions(address: string, { type, key }: HostKey): string[] {
  const algorithms = type === "ssh-rsa" ? "rsa-sha2-512,rsa-sha2-256" : type;
  const options = [
    "ConnectTimeout=5",
    "ServerAliveInterval=5",
    "ServerAliveCountMax=2",
    "StrictHostKeyChecking=yes",
    "UserKnownHostsFile=/dev/null",
    "GlobalKnownHostsFile=/dev/null",
    "UpdateHostKeys=no",
    `HostKeyAlgorithms=${algorithms}`,
    // No file needed: a dry run leaves no trace on the disk.
    `KnownHostsCommand=/bin/echo ${address} ${type} ${key}`,
    // One login for all commands: at a round trip of 100 ms each further one would cost a second.
    "ControlMaster=auto",
    // As long as what a member or a joiner is busy with meanwhile.
    "ControlPersist=60",
  ];
  return [...NO_CONFIG, ...options.flatMap((option) => ["-o", option])];
}

/** sshd hands one string to the login shell, so words are quoted for it. */
export function quote(word: string): string {
  return /^[\w./:=@%+,-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`;
}

/** Files of a host where nothing but commands can be run; `fix` is the command that leads there by hand. */
export function filesByCommand(
  name: string,
  run: Writer["run"],
  fix: string,
): Pick<Writer, "text" | "list" | "write" | "remove"> {
  const runOk = async (argv: Argv, inputBytes?: Uint8Array) => {
    const result = await run(argv, { timeoutMs: 60_000, ...(inputBytes && { inputBytes }) });
    if (result.exitCode === 0) return result.stdout;
    throw new UserError("E_COMMAND_FAILED", `${argv[0]} failed on ${name}`, {
      likely: result.stderr.trim() || "it printed nothing",
      fix,
    });
  };
  /** What reads it printed; undefined where there is no such file or folder. */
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
      const unfinished = `${path}.tailmox-${process.pid}`;
      const bytes = typeof content === "string" ? bytesOf(content) : content;
      const size = String(bytes.length);
      // One command does it all, because each command costs two round trips. It checks the size, because sshd simply
      // closes the input when the sending host loses power, and a partial file must not replace the old one.
      await runOk(["sh", "-c", WRITE_FILE, "tailmox", path, unfinished, mode.toString(8), size], bytes);
    },
    remove: async (path) => {
      // With what a run that was killed had not finished of it.
      await runOk(["sh", "-c", 'rm -f -- "$1" "$1".tailmox-*', "tailmox", path]);
    },
  };
}

/**
 * Puts a finished file in the place of another, and both on the disk: after a power cut the old one stands there or the
 * new one, and neither is empty.
 */
function moveIntoPlace(unfinished: string, path: string): Argv {
  return ["sh", "-c", MOVE, "tailmox", path, unfinished];
}

const MOVE = 'sync "$2" && mv -f -T "$2" "$1" && sync "$(dirname "$1")"';
/**
 * By the word of cat or ls on this very path, at the end of a line. A login shell says "No such file or directory" as
 * well, of a locale that is missing, while the file is there and cannot be read.
 */
function isAbsent(path: string, { stderr }: RunResult): boolean {
  return stderr
    .split("\n")
    .some(
      (line) =>
        /^(cat|ls): /.test(line) && line.includes(path) && /: (No such file or|Not a) directory$/.test(line),
    );
}

/** Copies a file of this host to another one by scp, whatever its size; there it appears as a whole. */
export async function copyFile(
  here: Host,
  there: { readonly name: string; readonly inside: Host; readonly address: string; readonly key: HostKey },
  from: string,
  to: string,
): Promise<void> {
  const unfinished = `${to}.tailmox-${process.pid}`;
  const change = { what: `copy ${from} to ${there.name}:${to}`, undo: `on ${there.name}: rm ${to}` };
  await here.change(change, async (writer) => {
    const options = ["-o", "BatchMode=yes", ...sshOptions(there.address, there.key)];
    const argv = ["scp", "-q", "-p", ...options, from, `root@${there.address}:${unfinished}`] as const;
    const { exitCode, stderr } = await writer.run(argv, { timeoutMs: 300_000 });
    if (exitCode !== 0) throw failed(there.name, stderr);
  });
  await there.inside.change(change, async (writer) => {
    const { exitCode, stderr } = await writer.run(moveIntoPlace(unfinished, to), { timeoutMs: 60_000 });
    if (exitCode !== 0) throw failed(there.name, stderr);
  });
}

function failed(name: string, stderr: string): UserError {
  return new UserError("E_COMMAND_FAILED", `a file could not be copied to ${name}`, {
    likely: stderr.trim() || "scp gave no reason",
    fix: "check whether that host's disk is full, and whether you can log in to it over SSH",
  });
}

/** Of a public ssh key (type and key), as ssh-keygen -l shows it. */
export function fingerprint(key: string): string {
  const [, blob = ""] = key.split(" ");
  const digest = createHash("sha256").update(Buffer.from(blob, "base64")).digest("base64");
  return `SHA256:${digest.replace(/=+$/, "")}`;
}
