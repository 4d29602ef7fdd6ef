import { readFileSync } from "node:fs";
import { basename, join } from "node:path";
import { Glob } from "bun";
import { UserError } from "../../src/errors.ts";
import { type Gate, openGate } from "../../src/host/gate.ts";
import type { Argv, Host, StreamingProcess, Transport, Watch } from "../../src/host/host.ts";
import { openHost } from "../../src/host/host.ts";
import { THIS_HOST } from "../../src/host/local.ts";
import { noJournal } from "../../src/host/log.ts";
import type { RunOptions, RunResult } from "../../src/host/run.ts";
import {
  END_USERS,
  LIST_HOLDERS,
  MEASURE_FREED,
  READ_COUNT,
  REPAIR_POOL,
  RUN_LVM,
  THIN_BLOCKS,
} from "../../src/storage-tools/lvm/programs.ts";
import { MIRRORS_PATH } from "../../src/storage-tools/mirror-names.ts";
import { isInPve } from "./database.ts";
import { FAULT_TEXT, faults, resultOf } from "./faults.ts";
import { passesFirewall } from "./firewall.ts";
import { meters, readMeters } from "./meter.ts";
import { AUTHKEY } from "./node.ts";
import { processFile } from "./processes.ts";
import { ARCHIVE_ENDS } from "./programs/archive-copies.ts";
import { DIRECTORY_ENDS } from "./programs/directory-copies.ts";
import { replaceProgram } from "./programs/systemd.ts";
import { taskStream } from "./programs/task.ts";
import { thinStream } from "./programs/thin-streams.ts";
import { receiveStream, sendStream } from "./programs/zfs-streams.ts";
import { acceptsConnection, openSession, REFUSED } from "./sshd.ts";
import { measurementsFile } from "./storage-status.ts";
import { checkReason } from "./unattended.ts";
import { type Call, Exit, type Process, type SimNode } from "./world.ts";

/** One process of tailmox, and what a test wants to do to it. */
interface Caller {
  readonly node: SimNode;
  readonly process: Process;
  /** Called after each command and each write that belongs to a change. */
  readonly afterChange?: () => void;
}

const SOURCES = join(import.meta.dir, "../../src");
const SCRIPT_NAMES = new Map(
  [...new Glob("**/*.{sh,pl}").scanSync(SOURCES)].map((path) => [
    readFileSync(join(SOURCES, path), "utf8"),
    basename(path),
  ]),
);
// These consist of several files, and are named after the last one.
SCRIPT_NAMES.set(RUN_LVM[2], "lvm.pl").set(REPAIR_POOL[2], "pool.pl").set(THIN_BLOCKS[2], "volumes.pl");
SCRIPT_NAMES.set(MEASURE_FREED[2], "freed.pl")
  .set(READ_COUNT[2], "counters.pl")
  .set(END_USERS[2], "users.pl")
  .set(LIST_HOLDERS[2], "udev.pl");

/** Names a script of src/ by its file, whether it is passed as text or was installed. */
function normalize(argv: readonly string[]): readonly string[] {
  const [path = "", flag = "", text = "", ...rest] = argv;
  const program = basename(path);
  const confined = program === "unshare" && SCRIPT_NAMES.get(argv[5] ?? "");
  if (confined) return [confined, ...argv.slice(7).map((arg) => SCRIPT_NAMES.get(arg) ?? arg)];
  const script = SCRIPT_NAMES.get(text);
  if (script && program === "sh") return [script, ...rest.slice(1)];
  if (script && program === "perl") return [script, ...rest.slice(rest[0] === "--" ? 1 : 0)];
  return program === "sh" && flag.startsWith("/")
    ? [basename(flag), ...argv.slice(2)]
    : [program, ...argv.slice(1)];
}

/** Thrown for a command that no module simulates. It fails the test even if tailmox catches it. */
export class NotSimulated extends Error {}

const never = <T>() => new Promise<T>(() => undefined);

/** These need /etc/pve, so they wait for the end of a membership change. They also take a second to start. */
const PROXMOX = new Set(["qm", "pct", "pvesr", "pvesh", "pvecm", "pvesm", "ha-manager"]);

/** Runs a program on a node, and returns its output. Throws its `Exit`. */
export async function execute(
  node: SimNode,
  process: Process,
  given: readonly string[],
  input = "",
): Promise<string> {
  const { world } = node;
  const [name = "", ...args] = normalize(given);
  const sleep = (ms: number) =>
    world.clock.sleep(ms).then(() => (process.isAlive ? undefined : never<void>()));
  if (PROXMOX.has(name)) await sleep(1_000);
  if (PROXMOX.has(name) && !node.isMounted)
    throw new Exit("ipcc_send_rec[1] failed: Connection refused", 255);
  if (
    name.startsWith("corosync-") &&
    !name.endsWith("keygen") &&
    !name.endsWith("certutil") &&
    node.stopped.has("corosync")
  )
    throw new Exit("Cannot initialize CMAP service");
  if (name !== "gather.pl" && (PROXMOX.has(name) || args.some((arg) => arg.includes("/etc/pve"))))
    while (!node.isSettled) await sleep(1_000);
  const call: Call = {
    world,
    node,
    process,
    args,
    input,
    sleep,
    async exec(argv) {
      if (
        name === "gather.pl" &&
        faults.get(world)?.(`${node.name}: probe ${normalize(argv).join(" ")}`, false)
      )
        throw new Exit(FAULT_TEXT, 127);
      return execute(node, process, argv);
    },
  };
  for (const program of world.programsNamed(name)) {
    const output = await node.atOwnTime(() => program(call));
    if (output !== undefined) return output;
  }
  throw new NotSimulated(`test/sim/programs does not simulate: ${[name, ...args].join(" ").slice(0, 300)}`);
}

const LOCAL_MS = 10;
const WATCH_TICK_MS = 400;
const ROUND_TRIP_MS = 50;
const SSH_TIMEOUT_MS = 5_000;

/** The node of a process of tailmox, as the product's code knows it. */
export function hostOf(caller: Caller, gate = openGate(noJournal)): Host {
  return openHost(transportOf(caller, caller.node.name, caller.node), gate, noJournal);
}

/** A command's `context.host`, which is not called after its node. */
export function contextHostOf(caller: Caller, gate: Gate): Host {
  return openHost(
    { ...transportOf(caller, caller.node.name, caller.node), name: THIS_HOST },
    gate,
    noJournal,
  );
}

const ROOT_KEYS = "/etc/pve/priv/authorized_keys";
/** The nodes to which each process has an open connection, which outlasts the revocation of its key. */
const logins = new WeakMap<Process, Set<SimNode>>();

/** Keys are checked only if the test has given one to the caller's root, and a list of keys to the target. */
function logIn({ node, process }: Caller, target: SimNode): boolean {
  const key = node.read("/root/.ssh/id_rsa.pub")?.split(" ")[1];
  if (key === undefined || !target.db.files.has(ROOT_KEYS)) return true;
  const open = logins.get(process) ?? new Set();
  if (target.read(ROOT_KEYS)?.includes(` ${key} `)) logins.set(process, open.add(target));
  return open.has(target);
}

/** What a process of tailmox sees of its own node, or of another one over SSH. */
export function transportOf(
  caller: Caller,
  name: string,
  target: SimNode | undefined,
  hasPassword = false,
  address = name,
): Transport {
  const { clock, log, interceptors, defects } = caller.node.world;
  const intercept = (line: string) => interceptors.map((interceptor) => interceptor(line)).find(Boolean);
  const record = (line: string) => {
    log.push(line);
    checkReason(caller.node.world, caller.process, line);
    for (const listener of caller.node.world.onChange) listener(line, caller.node, caller.process);
  };
  const isLocal = target === caller.node;
  const isDenied = (node: SimNode) => !isLocal && !hasPassword && !logIn(caller, node);
  const ifAlive = <T>(value: T) => (caller.process.isAlive ? value : never<T>());
  const isOpen = () => target && caller.node.reaches(target) && passesFirewall(caller.node, target, 22);
  const connect = async (): Promise<SimNode | undefined> => {
    await clock.sleep(isLocal ? LOCAL_MS : isOpen() ? ROUND_TRIP_MS : SSH_TIMEOUT_MS);
    return ifAlive(isOpen() ? target : undefined);
  };
  const needsSshd = () => !isLocal && caller.process.isAlive && isOpen();
  const beginSession = () =>
    target && needsSshd() ? openSession(caller.process, target, ROUND_TRIP_MS) : () => undefined;
  const meter = () => meters.get(caller.node.world);
  const faultAt = (line: string, isChange = false) => faults.get(caller.node.world)?.(line, isChange);
  const onFiles = <T>(path: string, action: (node: SimNode) => T): Promise<T> => {
    if (caller.process.isAlive && (!isLocal || isInPve(path)) && faultAt(`${name}: access ${path}`))
      return clock.sleep(LOCAL_MS).then(() => {
        throw new UserError("E_COMMAND_FAILED", `${path}: ${FAULT_TEXT}`, { likely: "a fault", fix: "none" });
      });
    if (isLocal) return caller.process.isAlive ? Promise.try(action, caller.node) : never();
    const endSession = beginSession();
    return connect().then((node) => {
      endSession?.();
      if (node && endSession && !isDenied(node)) {
        const result = action(node);
        meter()?.(`${name}: ${path}`, String(result ?? "").length);
        return result;
      }
      throw new UserError("E_COMMAND_FAILED", `${path} could not be read on ${name}`, {
        likely: endSession ? (node ? DENIED : UNREACHED) : REFUSED,
        fix: "ssh",
      });
    });
  };
  const changeFile = async (verb: string, path: string, text: string | undefined) => {
    await onFiles(path, (node) => {
      record(`${node.name}: ${verb} ${path}`);
      // A listener may have cut the power, and the write must then not land in the empty mount point.
      if (!node.isOn && path.startsWith(`${MIRRORS_PATH}/`)) return;
      node.write(path, text);
      if (path.endsWith(".sh")) replaceProgram(node, path);
    });
    caller.afterChange?.();
    await ifAlive(undefined);
  };

  async function run(argv: Argv, options: RunOptions = {}): Promise<RunResult> {
    const startedMs = clock.monotonic();
    const endSession = beginSession();
    const reached = await connect();
    const node = endSession && reached;
    const result = node
      ? await runOn(node, argv, options)
      : { exitCode: 255, stderr: endSession ? UNREACHED.replace("host", `host ${address}`) : REFUSED };
    endSession?.();
    meter()?.(`${name}: ${argv.join(" ")}`, (options.input ?? "").length + (result.stdout ?? "").length);
    if (node && options.ownSession) caller.afterChange?.();
    const durationMs = clock.monotonic() - startedMs;
    return ifAlive({ argv, exitCode: 0, stdout: "", stderr: "", timedOut: false, durationMs, ...result });
  }

  async function runOn(node: SimNode, argv: Argv, options: RunOptions): Promise<Partial<RunResult>> {
    if (isDenied(node)) return { exitCode: 255, stderr: DENIED };
    const line = `${node.name}: ${normalize(argv).join(" ")}`;
    if (options.ownSession) record(line);
    const fault = faultAt(line, options.ownSession);
    const replaced = fault === "fails" ? resultOf(fault, line) : intercept(line);
    if (replaced) return replaced;
    // An interceptor may have caused a failure.
    await ifAlive(undefined);
    if (!caller.node.reaches(node)) return { exitCode: 255, stderr: UNREACHED };
    // A command on another node outlives its connection.
    const process = isLocal ? caller.process : node.system;
    const input = options.input ?? Buffer.from(options.inputBytes ?? []).toString();
    const { promise, resolve } = Promise.withResolvers<Partial<RunResult>>();
    const cancels = [
      clock.after(options.timeoutMs ?? 60_000, () =>
        resolve({ exitCode: null, timedOut: true, stderr: "it timed out" }),
      ),
    ];
    if (line.includes(": volumes.pl "))
      options.signal?.addEventListener("abort", () => resolve({ exitCode: 1, stderr: "it was interrupted" }));
    const isCut = () => !isLocal && !(process.isAlive && caller.node.reaches(node));
    if (!isLocal)
      cancels.push(
        clock.every(SSH_TIMEOUT_MS, () => isCut() && resolve({ exitCode: 255, stderr: UNREACHED })),
      );
    execute(node, process, argv, input).then(
      (stdout) => resolve({ stdout }),
      (error: unknown) => {
        if (!(error instanceof Exit)) defects.push(error);
        resolve(
          error instanceof Exit
            ? { exitCode: error.status, stderr: error.message, stdout: error.stdout }
            : { exitCode: 127, stderr: String(error) },
        );
      },
    );
    const result = await promise;
    for (const cancel of cancels) cancel();
    if (fault) return resultOf(fault, line);
    return isCut() ? { exitCode: 255, stderr: UNREACHED } : result;
  }

  function spawn(argv: Argv, signal?: AbortSignal): StreamingProcess {
    const isRefused = target && needsSshd() && !acceptsConnection(target, ROUND_TRIP_MS);
    const assertConnected = async () => {
      const node = await connect();
      if (isRefused) throw new Exit(REFUSED, 255);
      if (!node || signal?.aborted || faultAt(line)) throw new Exit(UNREACHED, 255);
      return node;
    };
    const [program, ...args] = normalize(argv);
    const line = `${name}: ${[program, ...args].join(" ")}`;
    if (program !== "cat" && !(program === "directory.sh" && args[0] === "list")) record(line);
    meter()?.(line, 0);
    intercept(line);
    if (program === "task.pl") return taskStream(caller.node, args);
    if (program === "directory.sh") return thinStream(assertConnected, args, caller, DIRECTORY_ENDS);
    if (program === "cat") return thinStream(assertConnected, [program, ...args], caller, DIRECTORY_ENDS);
    if (program === "volumes.pl") return thinStream(assertConnected, args, caller);
    if (program === "send-archive.sh")
      return thinStream(assertConnected, ["send", ...args], caller, ARCHIVE_ENDS);
    if (program === "receive-archive.sh") return thinStream(assertConnected, args, caller, ARCHIVE_ENDS);
    return argv[1] === "send"
      ? sendStream(assertConnected, argv.slice(2))
      : receiveStream(assertConnected, argv.slice(2), () => caller.afterChange?.());
  }

  /** Follows serve-reads.pl, which reads the files only after a write to the database, or every `everyMs`. */
  async function watch({ paths, version, ms, everyMs }: Watch): Promise<string> {
    const { node } = caller;
    const read = (path: string) => {
      if (path.endsWith("/brif/")) return node.ports.filter(({ bridge }) => path.includes(`/${bridge}/`));
      return path.endsWith("/") ? node.list(path.slice(0, -1)) : node.read(path);
    };
    let last = { written: -1, atMs: 0, version: "" };
    let tickMs = everyMs > 2_000 ? 2_000 : WATCH_TICK_MS;
    for (let atMs = 0; ; atMs += tickMs) {
      await ifAlive(undefined);
      // pmxcfs deletes its log when it exits.
      if (!node.isMounted || node.db.version !== last.written || atMs - last.atMs >= everyMs)
        last = { written: node.db.version, atMs, version: JSON.stringify(paths.map(read)) };
      if (last.version !== version || atMs >= ms) return last.version;
      if (ms - atMs < tickMs) tickMs = WATCH_TICK_MS;
      await clock.sleep(tickMs);
    }
  }

  return {
    name,
    run,
    spawn,
    watch,
    text(path) {
      readMeters.get(caller.node.world)?.(path);
      return onFiles(
        path,
        (node) => processFile(node, caller.process, path) ?? measurementsFile(node, path) ?? node.read(path),
      );
    },
    list: (path) => onFiles(path, (node) => node.list(path)),
    // corosync's key is the only file that is not text.
    write: (path, content) =>
      changeFile("write", path, Buffer.from(content).toString(path === AUTHKEY ? "latin1" : "utf8")),
    remove: (path) => changeFile("remove", path, undefined),
    connections: {
      ssh: (login) =>
        transportOf(
          caller,
          login.name,
          caller.node.world.nodeAt(login.address),
          login.askpass !== undefined,
          login.address,
        ),
      async tryTcp(address, port, timeoutMs) {
        // The control server is on island 0.
        if (address === "hs.example.org" && caller.node.island === 0)
          return { kind: "open", ms: ROUND_TRIP_MS };
        const node = caller.node.world.nodeAt(address);
        if (node && caller.node.reaches(node) && passesFirewall(caller.node, node, port))
          return [22, 8006].includes(port) ? { kind: "open", ms: ROUND_TRIP_MS } : { kind: "refused" };
        await clock.sleep(timeoutMs);
        return ifAlive({ kind: "silent", afterMs: timeoutMs });
      },
    },
  };
}

const DENIED = "root: Permission denied (publickey).";
const UNREACHED = "ssh: connect to host port 22: Connection timed out";
