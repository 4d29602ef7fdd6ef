import { createHash } from "node:crypto";
import { mkdir, readdir } from "node:fs/promises";
import { UserError } from "../errors.ts";
import { bytesOf } from "./bytes.ts";
import type { Argv, Host, HostKey, Reader, SshLogin, Transport, Writer } from "./host.ts";
import { type RunResult, run } from "./run.ts";
import WRITE_FILE from "./scripts/write-file.sh" with { type: "text" };
import { spawn } from "./spawn.ts";

/**
 * Connects to another host as root with the system's OpenSSH. It never prompts, and authenticates with root's keys or
 * the password from `askpass`. Only the given host key is accepted, and root's known_hosts is neither read nor written.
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
 * The ssh command for a transfer that may take hours. It has its own connection, so that short commands do not queue
 * behind the data, and it tolerates 30 s of silence. ssh uses the first value of an option that is given twice.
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
 * Reaches another node through one that is already connected, with root's key and the host key that Proxmox keeps for
 * logins between nodes (docs/facts/proxmox.md#ssh-between-members).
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
export async function presentedHostKey(reader: Reader, address: string): Promise<HostKey | undefined> {
  // ssh-keyscan opens a connection without a login for each key type, and sshd on Debian 13 blocks an address for a
  // while after several of those (sshd_config(5), PerSourcePenalties).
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
/** Connections are not shared between runs, because an open one would keep working after its key was revoked. */
const CONTROL_PATH = `ControlPath=${CONTROL_DIR}/ssh-${process.pid}-%C`;
/** Both methods are tried once in one connection, because failed logins lead to sshd's penalty or a locked account. */
const BY_KEY_OR_PASSWORD = ["PreferredAuthentications=publickey,password", "NumberOfPasswordPrompts=1"];

/**
 * The host's own SSH configuration is ignored, because ForwardAgent, RemoteForward or LocalCommand would expose this
 * host to any device with the tag. Root's default keys and agent are still used.
 */
const NO_CONFIG = ["-F", "none"] as const;

/** The options of every ssh and scp: timeouts, one accepted host key, and no other configuration. */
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
    // This needs no file, so a dry run writes nothing to the disk.
    `KnownHostsCommand=/bin/echo ${address} ${type} ${key}`,
    // All commands share one login, because each further login costs a second at a round-trip time of 100 ms.
    "ControlMaster=auto",
    // The connection stays open while the other end of a join is busy.
    "ControlPersist=60",
  ];
  return [...NO_CONFIG, ...options.flatMap((option) => ["-o", option])];
}

/** Quotes an argument for a shell, because sshd passes the command to the login shell as one string. */
export function quote(arg: string): string {
  return /^[\w./:=@%+,-]+$/.test(arg) ? arg : `'${arg.replaceAll("'", `'\\''`)}'`;
}

/** Implements file access with commands. `fix` is the command with which the user can log in to that host. */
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
      const unfinished = `${path}.tailmox-${process.pid}`;
      const bytes = typeof content === "string" ? bytesOf(content) : content;
      const size = String(bytes.length);
      // One command does it all, because each command costs two round trips. It checks the size, because sshd simply
      // closes the input when the sending host loses power, and a partial file must not replace the old one.
      await runOk(["sh", "-c", WRITE_FILE, "tailmox", path, unfinished, mode.toString(8), size], bytes);
    },
    remove: async (path) => {
      // This also removes temporary files that a killed run has left.
      await runOk(["sh", "-c", 'rm -f -- "$1" "$1".tailmox-*', "tailmox", path]);
    },
  };
}

/** Renames a complete file into place and syncs it, so that a power failure leaves either the old or the new content. */
function moveIntoPlace(unfinished: string, path: string): Argv {
  return ["sh", "-c", MOVE, "tailmox", path, unfinished];
}

const MOVE = 'sync "$2" && mv -f -T "$2" "$1" && sync "$(dirname "$1")"';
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

/** Copies a file of any size to another host with scp, where it appears atomically. */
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

/** The fingerprint of a public SSH key ("TYPE KEY"), as `ssh-keygen -l` shows it. */
export function fingerprint(key: string): string {
  const [, blob = ""] = key.split(" ");
  const digest = createHash("sha256").update(Buffer.from(blob, "base64")).digest("base64");
  return `SHA256:${digest.replace(/=+$/, "")}`;
}
