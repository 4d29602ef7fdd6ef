import { lookup } from "node:dns/promises";
import { existsSync, mkdtempSync, readdirSync, rmSync } from "node:fs";
import { networkInterfaces } from "node:os";
import { join } from "node:path";
import { UserError } from "../../errors.ts";
import { lastLines } from "../../format.ts";
import type { Argv, Host, Writer } from "../../host/host.ts";
import { localTransport } from "../../host/local.ts";
import { withoutSecretPart } from "../../host/log.ts";
import { assertPresent, type RunOptions, type RunResult, run } from "../../host/run.ts";
import { filesByCommand, quote, withoutGreeting } from "../../host/ssh.ts";
import type { Ui } from "../../host/ui.ts";
import { unix } from "../../host/unix-text.ts";

/** A host as the user names it for ssh. */
export interface Target {
  /** The destination for ssh: USER@HOST, ssh://USER@HOST:PORT, or a name from the user's SSH configuration. */
  readonly ssh: string;
  /** Set only for an IPv6 address, which OpenSSH 9.2 rejects in a URI. */
  readonly port?: string;
  /** The name for messages, without the user. */
  readonly name: string;
}

/** Throws E_USAGE for an argument that ssh would read as an option, and for a host that is listed twice. */
export function parseTargets(args: readonly string[]): Target[] {
  const targets = args.map(parseTarget);
  const twice = targets.find(({ name }, index) => targets.findIndex((one) => one.name === name) !== index);
  if (twice) throw badTarget(`${twice.name} is listed twice`);
  return targets;
}

/** Splits the argument and reassembles it, so that every spelling results in one that ssh accepts. */
export function parseTarget(word: string): Target {
  // ssh would send these as a user name or in a DNS query.
  if (/^(?:ssh:\/\/)?root:.*@|^[th]skey-/s.test(word)) {
    throw new UserError("E_USAGE", "a HOST argument contains a password or a key", {
      likely: "secrets are never taken from arguments, where other users can see them",
      fix: "write root@HOST, and ssh asks for the password; give an auth key with --auth-key-file FILE",
    });
  }
  // The name includes the port, because several hosts behind one router share an address.
  const [, scheme, user = "", name] =
    /^(ssh:\/\/)?([^@\s/]+@)?(\[[0-9A-Fa-f:.]+\](?::\d+)?|\w[\w.:%-]*)\/?$/.exec(word) ?? [];
  if (name === undefined || user.startsWith("-"))
    throw badTarget(`"${withoutSecretPart(word)}" is not a valid host`);
  const port = /^(?:\[.+\]|[^:]+):(\d+)$/.exec(name)?.[1];
  if (port !== undefined && (Number(port) < 1 || Number(port) > 65_535))
    throw badTarget(`the port in "${word}" is not between 1 and 65535`);
  const ipv6 = /^\[(.+)\]/.exec(name)?.[1];
  if (ipv6 !== undefined) return { ssh: `${user}${ipv6}`, name, ...(port !== undefined && { port }) };
  // ssh accepts HOST:PORT only in a URI.
  return { ssh: `${scheme ?? (port === undefined ? "" : "ssh://")}${user}${name}`, name };
}

/** The arguments that make ssh connect to this host. */
export function destinationOf({ ssh, port }: Target): string[] {
  return port === undefined ? [ssh] : ["-p", port, ssh];
}

function badTarget(what: string): UserError {
  return new UserError("E_USAGE", what, {
    likely: "a typo",
    fix: "list each host once, in a form that ssh accepts: tailmox up root@home.lan root@parents.example.org",
  });
}

/**
 * SSH connections from the controller to the user's hosts. Unlike connections between nodes, they use the user's SSH
 * configuration, agent and jump hosts. They are closed when this process exits.
 */
export interface Connections {
  /**
   * Opens a root connection without prompting. Throws E_SEAT_LOGIN or E_NOT_ROOT; `needsPerson` tells whether a prompt
   * would help.
   */
  open(target: Target): Promise<Writer>;
  /** Logs in on the terminal, where ssh asks about host keys, passphrases and passwords. */
  ask(target: Target): Promise<void>;
}

/** A connection stays open while this process runs, and for `lingerS` after it was killed. */
export function makeConnections(lingerS = 120): Connections {
  // OpenSSH on Windows cannot share connections, so each command logs in with a key there. The directory's name is
  // short, because the path of a socket is limited.
  const directory = process.platform === "win32" ? undefined : mkdtempSync("/tmp/tailmox-");
  const opened: Target[] = [];
  if (directory !== undefined) {
    process.once("exit", () => closeAll(directory));
    // The user may sit at a prompt for hours, and a login with a password cannot be repeated without asking.
    setInterval(() => tellAll(directory, "check"), (lingerS * 1000) / 4).unref();
  }
  const optionsFor = ({ name }: Target) => [
    ...OPTIONS,
    ...(directory === undefined
      ? []
      : [
          "ControlMaster=auto",
          `ControlPersist=${lingerS}`,
          `ControlPath=${join(directory, socketName(name, opened))}`,
        ]),
  ];
  const argvTo = (target: Target, more: readonly string[], command: string): Argv => [
    "ssh",
    "-T",
    ...[...more, ...optionsFor(target)].flatMap((option) => ["-o", option]),
    ...destinationOf(target),
    "--",
    command,
  ];
  const bySsh =
    (target: Target): Writer["run"] =>
    (argv, options) =>
      // In its own session, ssh does not receive a Ctrl-C that is meant for tailmox.
      withoutGreeting(argv.map(quote).join(" "), (line) =>
        run(argvTo(target, ["BatchMode=yes", "LogLevel=ERROR"], line), { ...options, ownSession: true }),
      );
  return {
    async open(target) {
      opened.push(target);
      if (await isThisHost(target)) return asRoot(target, (argv, options) => run(argv, options), true);
      const there = bySsh(target);
      const hello = assertPresent(await there(["true"], { timeoutMs: LOGIN_MS }), "openssh-client");
      if (hello.exitCode !== 0) throw loginFailed(target, hello);
      return asRoot(target, (argv, options) => there(argv, options).then(withLostLogin), false);
    },
    async ask(target) {
      const child = Bun.spawn([...argvTo(target, ["NumberOfPasswordPrompts=3"], "true")], {
        stdio: ["inherit", "ignore", "inherit"],
        timeout: PERSON_MS,
      });
      await child.exited;
    },
  };
}

/** Opens one host through `here`. On a terminal, ssh may ask about its host key or for a password. */
export async function logInOverSsh(here: Host, target: Target, { progress, ask }: Ui): Promise<Host> {
  const connections = makeConnections();
  const open = async () => {
    const shell = await connections.open(target);
    const { stdout } = await shell.run(["uname", "-n"], { timeoutMs: 20_000 });
    const name = /^[\w-]{1,63}/.exec(stdout)?.[0] ?? target.name;
    const runOrLose: Writer["run"] = async (argv, options) => {
      const result = await shell.run(argv, options);
      // ssh exits with 255 when it fails, but so may the command.
      if (result.exitCode !== 255 || (await shell.run(["true"], { timeoutMs: LOGIN_MS })).exitCode === 0)
        return result;
      throw new UserError("E_SEAT_LOST", `the SSH connection to ${target.name} was lost`, {
        likely: lastLines(result.stderr) || "the host or the network went down",
        fix: "run the same command again, which logs in again and resumes",
      });
    };
    const files = filesByCommand(name, runOrLose, `ssh ${destinationOf(target).join(" ")}`);
    return here.other({ name, run: runOrLose, ...files });
  };
  try {
    return await open();
  } catch (error) {
    if (!ask || !needsPerson(error)) throw error;
    progress.note(`SSH needs your input to log in to ${target.name}:`);
    await connections.ask(target);
    return open();
  }
}

/** These options override forwarding and remote commands in the user's configuration, and put a limit on every wait. */
const OPTIONS = [
  "ConnectTimeout=15",
  "ServerAliveInterval=10",
  "ServerAliveCountMax=3",
  "ClearAllForwardings=yes",
  "ForwardAgent=no",
  "RemoteCommand=none",
];
const LOGIN_MS = 60_000;
const PERSON_MS = 300_000;

/** This runs in an exit handler, also after Ctrl-C, so it has to be synchronous. */
function closeAll(directory: string): void {
  tellAll(directory, "exit");
  rmSync(directory, { recursive: true, force: true });
}

/** A check restarts the timer of ControlPersist (docs/dev/facts/hosts.md#shared-ssh-connections). */
function tellAll(directory: string, request: "check" | "exit"): void {
  for (const socket of existsSync(directory) ? readdirSync(directory) : []) {
    const argv = ["ssh", "-O", request, "-o", `ControlPath=${join(directory, socket)}`, "host"];
    Bun.spawnSync(argv, { env: process.env, stdio: ["ignore", "ignore", "ignore"], timeout: 2_000 });
  }
}

function socketName(name: string, opened: readonly Target[]): string {
  return String(opened.findIndex((one) => one.name === name));
}

/** Reports whether a prompt could fix the error: an unknown host key, a passphrase or a password. */
export function needsPerson(error: unknown): boolean {
  return (
    error instanceof UserError &&
    error.code === "E_SEAT_LOGIN" &&
    /Permission denied|Host key verification failed/.test(error.likely)
  );
}

/** After a login has worked, ssh's "Permission denied" would send the user looking for a wrong password. */
function withLostLogin(result: RunResult): RunResult {
  if (result.exitCode !== 255 || !/Permission denied \(/.test(result.stderr)) return result;
  const cause = "the SSH connection has ended, and a new login needs your password or passphrase";
  return { ...result, stderr: `${result.stderr.trimEnd()}\n${cause}` };
}

function loginFailed(target: Target, { stderr, timedOut }: RunResult): UserError {
  const late = `no response within ${LOGIN_MS / 1000} s`;
  return new UserError("E_SEAT_LOGIN", `cannot log in to ${target.name} over SSH`, {
    likely: lastLines(stderr, 2) || (timedOut ? late : "ssh gave no reason"),
    fix: `test the login manually: ssh ${destinationOf(target).join(" ")}`,
  });
}

/** Runs commands as root, either directly or through passwordless sudo. */
async function asRoot(target: Target, there: Writer["run"], isLocal: boolean): Promise<Writer> {
  const { name } = target;
  const isRoot = async (...sudo: readonly string[]) => {
    const [file = "id", ...args] = [...sudo, "id", "-u"];
    return (await there([file, ...args], { timeoutMs: 20_000 })).stdout.trim() === "0";
  };
  const direct = await isRoot();
  if (!direct && !(await isRoot("sudo", "-n"))) throw notRoot(name);
  if (direct && isLocal) return localTransport(name);
  const sudo: readonly string[] = direct ? [] : ["sudo", "-n"];
  const asRootThere = (argv: Argv, options?: RunOptions) => {
    const [file = "env", ...args] = [...sudo, "env", "LC_ALL=C", ...argv];
    return there([file, ...args], options);
  };
  return {
    name,
    run: asRootThere,
    ...filesByCommand(name, asRootThere, `ssh ${destinationOf(target).join(" ")}`),
  };
}

function notRoot(name: string): UserError {
  return new UserError("E_NOT_ROOT", `the user on ${name} is not root and cannot use sudo`, {
    likely: "sudo asks for a password, which tailmox does not send",
    fix: `log in as root (root@${name}), or allow this user to run sudo without a password`,
  });
}

/**
 * The controller may be one of the hosts, which then needs no SSH. A custom port or a jump host may lead to another
 * machine, whatever the name resolves to.
 */
async function isThisHost(target: Target): Promise<boolean> {
  const { stdout } = await run(["ssh", "-G", ...destinationOf(target)], { timeoutMs: 10_000 });
  const setting = (name: string) => unix(new RegExp(`^${name} (.+)$`, "m")).exec(stdout)?.[1];
  const jump = setting("proxyjump") ?? setting("proxycommand") ?? "none";
  const hostname = setting("hostname");
  if (hostname === undefined || jump !== "none" || setting("port") !== "22") return false;
  const found = await lookup(hostname).catch(() => undefined);
  const own = Object.values(networkInterfaces()).flatMap((all) => (all ?? []).map(({ address }) => address));
  return found !== undefined && own.includes(found.address);
}
