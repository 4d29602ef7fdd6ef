import { dlopen } from "bun:ffi";
import { closeSync, ftruncateSync, mkdirSync, openSync, readFileSync, writeSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { basename, dirname } from "node:path";
import { UserError } from "../errors.ts";
import { lastLines } from "../format.ts";
import { clock } from "./clock.ts";
import type { Argv, Writer } from "./host.ts";
import { poll, run } from "./run.ts";

export interface UnitResult {
  readonly stdout: string;
  readonly stderr: string;
  /** True when it was ended because its time was over. */
  readonly timedOut: boolean;
  readonly durationMs: number;
}

interface UnitOptions {
  /** Name of the unit, without suffix. */
  readonly unit: string;
  /** Its standard input; kept in a file of mode 0600 under /run until the program has opened it. */
  readonly input?: string;
  readonly timeoutMs: number;
  /** How much longer it may take, by what it has printed so far. */
  readonly moreMs?: (stdout: string) => number;
  /**
   * What systemd runs when it has ended, though this process may be gone by then; each command only after the one
   * before it succeeded or has a hyphen before its name, with the file that holds its output. It has not ended before
   * they have.
   */
  readonly afterwards?: (output: string) => readonly Argv[];
  /** true: what the program started goes on when it ends, or is ended. */
  readonly leaveChildren?: boolean;
  /** Called about twice a second with all that it has printed so far. */
  readonly onOutput?: (stdout: string) => void;
}

/**
 * Runs a program as a transient systemd unit and waits for its end. The unit does not depend on this process,
 * its terminal or its pipes, and when its time is over systemd ends every process in it, provably: a program
 * such as pvecm forks workers that a signal to it alone would leave behind.
 */
export async function runInUnit(writer: Writer, argv: Argv, options: UnitOptions): Promise<UnitResult> {
  const { unit, timeoutMs } = options;
  const file = (kind: UnitFile) => unitFile(unit, kind);
  const started = clock.monotonic();
  try {
    // What an earlier run of the same name printed is not this one's.
    await removeUnitFiles(writer, unit);
    await writer.write(file("in"), options.input ?? "", 0o600);
    await start(writer, argv, options, file);
    // The program has opened it. Not removed: what runs afterwards is started with the same files.
    if (options.input !== undefined) await writer.write(file("in"), "", 0o600);
    const timedOut = !(await ended(writer, options, file("out")));
    if (timedOut) await writer.run(["systemctl", "stop", unit], { timeoutMs: 30_000 });
    return {
      stdout: (await writer.text(file("out"))) ?? "",
      stderr: (await writer.text(file("err"))) ?? "",
      timedOut,
      durationMs: clock.monotonic() - started,
    };
  } finally {
    await removeUnitFiles(writer, unit);
    await writer.run(["systemctl", "reset-failed", unit], { timeoutMs: 10_000 });
  }

  async function ended(reader: Writer, { onOutput, moreMs }: UnitOptions, out: string): Promise<boolean> {
    let endsMs = timeoutMs;
    for (let pauseMs = 50; clock.monotonic() - started < endsMs; pauseMs = Math.min(400, 2 * pauseMs)) {
      await clock.sleep(pauseMs);
      const stdout = (await reader.text(out)) ?? "";
      onOutput?.(stdout);
      endsMs = timeoutMs + (moreMs?.(stdout) ?? 0);
      if (!(await isActive(reader, unit))) return true;
    }
    return false;
  }
}

/**
 * A word as it stands in a unit file. Throws E_INTERNAL for what systemd would take for more: after a line break a setting
 * of its own, after a blank a further argument, behind % and $ something else (systemd.unit(5)).
 */
export function unitArgument(word: string): string {
  if (/^[\w./:@+=-]*$/.test(word)) return word;
  throw new UserError("E_INTERNAL", `${JSON.stringify(word)} cannot be used in a systemd unit`, {
    likely: "another host or the control server reported a name with unexpected characters",
    fix: "please report this bug, and include the log",
  });
}

/** What a run that was killed left of its unit: its output, and perhaps a secret that was meant for its input. */
export async function removeUnitFiles(writer: Writer, unit: string): Promise<void> {
  for (const kind of ["in", "out", "err"] as const) await writer.remove(unitFile(unit, kind));
}

type UnitFile = "in" | "out" | "err";

function unitFile(unit: string, kind: UnitFile): string {
  return `/run/tailmox/${unit}.${kind}`;
}

async function start(
  writer: Writer,
  argv: Argv,
  { unit, leaveChildren, afterwards }: UnitOptions,
  file: (kind: UnitFile) => string,
): Promise<void> {
  const properties = [
    `StandardInput=file:${file("in")}`,
    // Not truncate: what runs afterwards opens them anew.
    `StandardOutput=append:${file("out")}`,
    `StandardError=append:${file("err")}`,
    "TimeoutStopSec=10",
    ...(leaveChildren ? ["KillMode=process"] : []),
    // In quotes for systemd, which would split a word with a blank; none holds a quote or a dollar sign.
    ...(afterwards?.(file("out")) ?? []).map((argv) => {
      const mayFail = argv[0].startsWith("-") ? "-" : "";
      return `ExecStopPost=${mayFail}"${argv.join('" "').slice(mayFail.length)}"`;
    }),
    // pvecm runs ssh-copy-id, which looks for the keys under HOME.
    "Environment=HOME=/root LC_ALL=C PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
  ].map((property) => `--property=${property}`);
  const result = await writer.run(
    ["systemd-run", "--quiet", "--service-type=exec", `--unit=${unit}`, ...properties, "--", ...argv],
    { timeoutMs: 30_000 },
  );
  if (result.exitCode === 0) return;
  throw new UserError("E_COMMAND_FAILED", `${argv[0]} could not be started as unit ${unit}`, {
    likely: result.stderr.trim() || "systemd-run printed nothing",
    fix: "check systemctl status on that host, then try again",
  });
}

async function isActive(writer: Writer, unit: string): Promise<boolean> {
  const { stdout } = await writer.run(["systemctl", "show", unit, "--property=ActiveState"], {
    timeoutMs: 10_000,
  });
  return /^ActiveState=(active|activating|deactivating|reloading)$/m.test(stdout);
}

/** The scope that a changing run moves itself into: one for each run of tailmox. */
export const APPLY_UNIT = applyUnit(process.pid);

function applyUnit(pid: number): string {
  return `tailmox-apply-${pid}.scope`;
}

/**
 * The programs that a run had started and that go on though it was killed, such as a systemctl that stops /etc/pve: until
 * they have ended nobody knows what this host is.
 */
export async function leftoversOf(pid: number): Promise<string[]> {
  const file = `/sys/fs/cgroup/system.slice/${applyUnit(pid)}/cgroup.procs`;
  const pids = (await readFile(file, "utf8").catch(() => "")).split("\n").filter((line) => line !== "");
  const commands = await Promise.all(
    pids.map((one) => readFile(`/proc/${one}/cmdline`, "utf8").catch(() => "")),
  );
  // An ssh connection that is kept open for the next command does nothing by itself.
  const busy = commands.filter((command) => command !== "" && !command.includes("[mux]"));
  return [...new Set(busy.map((command) => basename(command.split("\0")[0] ?? "")))];
}

/**
 * Moves this process out of the login session, or the service of the web shell, that it was started in: systemd
 * ends those with every process in them. What it starts from now on is in the scope, too. Gives the reason, in
 * words, when it stays where it is; undefined when it moved. Source: org.freedesktop.systemd1(5), StartTransientUnit.
 */
export async function leaveSession(): Promise<string | undefined> {
  const { exitCode, stderr } = await run(["busctl", "call", ...MANAGER, "StartTransientUnit", ...CALL], {
    timeoutMs: 10_000,
  });
  if (exitCode !== 0) return lastLines(stderr) || "systemd gave no reason";
  const moved = await poll(5_000, 50, async () => ((await isInside()) ? true : undefined));
  return moved ? undefined : `systemd did not start ${APPLY_UNIT} in 5 s`;
}

async function isInside(): Promise<boolean> {
  const text = await readFile("/proc/self/cgroup", "utf8").catch(() => "");
  return text.includes(`/${APPLY_UNIT}`);
}

const MANAGER = [
  "org.freedesktop.systemd1",
  "/org/freedesktop/systemd1",
  "org.freedesktop.systemd1.Manager",
] as const;

const PROPERTIES: readonly (readonly [string, ...string[]])[] = [
  ["PIDs", "au", "1", String(process.pid)],
  ["Description", "s", "tailmox changes this host (tailmox attach)"],
  ["Slice", "s", "system.slice"],
  // Long enough for most steps to end; the guard does not wait for more.
  ["TimeoutStopUSec", "t", "10000000"],
  ["CollectMode", "s", "inactive-or-failed"],
];

const CALL = [
  "ssa(sv)a(sa(sv))",
  APPLY_UNIT,
  "fail",
  String(PROPERTIES.length),
  ...PROPERTIES.flat(),
  "0",
] as const;

/**
 * Keeps two runs of tailmox on one host apart. The kernel lets go of it with this process, however that ends.
 * Gives the function that lets go earlier. Throws E_RUN_LOCKED with the process id of the other.
 */
export function lockRun(path = RUN_LOCK): () => void {
  mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
  const file = openSync(path, "a+", 0o600);
  if (!tryLock(file)) {
    const pid = readFileSync(path, "utf8").trim();
    closeSync(file);
    throw new UserError(
      "E_RUN_LOCKED",
      `another tailmox (process ${pid || "unknown"}) is changing this host`,
      {
        likely: "it was started in another terminal, and keeps running even if that terminal was closed",
        fix: `follow its progress with tailmox attach and wait for it, or stop it after its current step with kill ${pid}`,
      },
    );
  }
  ftruncateSync(file);
  writeSync(file, `${process.pid}\n`);
  return () => closeSync(file);
}

const RUN_LOCK = "/run/tailmox/run.lock";

/** flock(2): neither Node nor Bun offers it. Not handed down to children: the descriptor is close-on-exec. */
function tryLock(file: number): boolean {
  const { symbols } = dlopen("libc.so.6", { flock: { args: ["int", "int"], returns: "int" } });
  return symbols.flock(file, LOCK_EX | LOCK_NB) === 0;
}

const LOCK_EX = 2;
const LOCK_NB = 4;
