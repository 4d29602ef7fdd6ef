/**
 * Access to this machine's /etc/pve, which is always left to child processes. A thread that waits for a hanging pmxcfs
 * cannot be killed, so its process could never exit (docs/dev/facts/proxmox.md#a-hanging-etcpve).
 */

import { readlink } from "node:fs/promises";
import { join, resolve } from "node:path";
import { getSystemErrorName } from "node:util";
import { UserError } from "../errors.ts";
import { clock } from "./clock.ts";
import type { Argv, Watch } from "./host.ts";
import { DATABASE } from "./pve-database.ts";
import { isInPve, type RunOptions, run, waitFor, withDeadline, workingDirectory } from "./run.ts";
import SERVE_READS from "./scripts/serve-reads.pl" with { type: "text" };
import WRITE_PVE_FILE from "./scripts/write-pve-file.sh" with { type: "text" };
import { isStuck, noteKilled } from "./stuck.ts";
import { unfinishedPath } from "./unfinished.ts";

/**
 * Whether a path leads into /etc/pve, also through symbolic links such as /root/.ssh/authorized_keys. It follows them
 * one at a time, because realpath would enter the mount.
 */
export async function leadsIntoPve(path: string, root = "/"): Promise<boolean> {
  const names = resolve(path).split("/");
  let reached = "/";
  let links = 0;
  for (let name = names.shift(); name !== undefined && links < MOST_LINKS; name = names.shift()) {
    if (name === "") continue;
    const next = join(reached, name);
    if (isInPve(next, root)) return true;
    const target = await readlink(next).catch(() => undefined);
    if (target === undefined) reached = next;
    else {
      links += 1;
      if (target.startsWith("/")) reached = "/";
      names.unshift(...target.split("/"));
    }
  }
  return false;
}

/** The kernel's limit (path_resolution(7)). */
const MOST_LINKS = 40;

/** Like `readFile`, and it throws errors with the same codes. Throws E_PVE_DOWN if /etc/pve hangs. */
export function readInPve(path: string): Promise<Buffer> {
  return ask("read", resolve(path));
}

/** Like `readdir`, and it throws errors with the same codes. Throws E_PVE_DOWN if /etc/pve hangs. */
export async function listInPve(path: string): Promise<string[]> {
  return (await ask("list", resolve(path))).toString().split("/").filter(Boolean);
}

/** Implements `Host.watch`. A child does the waiting, because each wake-up of this process costs much more. */
export async function watchFiles({ paths, version = "", ms, everyMs }: Watch, root = "/"): Promise<string> {
  const late = () => hanging(`${paths.join(", ")} could not be read within ${READ_S} s`);
  if (isStuck(WATCH)) throw late();
  const timing = [join(root, `${DATABASE}-wal`), `${ms / 1000}`, `${everyMs / 1000}`].map(hexOf);
  const request = [WATCH, ...timing, version, ...paths.map((path) => hexOf(join(root, path)))].join(" ");
  const line = await exchange(`${request}\n`, ms + READ_S * 1000, late, WATCH);
  if (line === undefined) throw new Error("perl exited while it was watching files");
  return line.slice("0 ".length, -1);
}

const WATCH = "watch";

function hexOf(text: string): string {
  return Buffer.from(text).toString("hex");
}

export function writeInPve(path: string, bytes: Uint8Array, mode: number): Promise<void> {
  const umask = (0o777 & ~mode).toString(8);
  const argv = ["sh", "-c", WRITE_PVE_FILE, "tailmox", path, unfinishedPath(path), umask] as const;
  return change(path, argv, { inputBytes: bytes });
}

/** This also removes temporary files that a killed run has left. */
export function removeInPve(path: string): Promise<void> {
  return change(path, ["sh", "-c", 'rm -f -- "$1" "$1".tailmox-*', "tailmox", path]);
}

export const READ_S = 10;
/** A change waits for all nodes. */
const CHANGE_S = 60;

async function change(path: string, argv: Argv, input: RunOptions = {}): Promise<void> {
  const options = { ...input, env: { LC_ALL: "C" }, ownSession: true, timeoutMs: CHANGE_S * 1000 };
  const { exitCode, stderr, timedOut } = await run(argv, options);
  if (timedOut) throw hanging(`${path} could not be changed within ${CHANGE_S} s`);
  if (exitCode === 0) return;
  throw new UserError("E_PVE_DOWN", `${path} could not be changed`, {
    likely: `/etc/pve is read-only without quorum, and while pve-cluster restarts: ${stderr.trim()}`,
    fix: "on this host, run: tailmox doctor",
  });
}

function hanging(what: string): UserError {
  return new UserError("E_PVE_DOWN", what, {
    likely: "/etc/pve hangs, because pve-cluster is stuck on this node or is waiting for another node",
    fix: "on this host, run: tailmox doctor --fix",
  });
}

/** The child that has no request. A process that reads while it watches has a second one until the watch ends. */
let spare: ReadingChild | undefined;
/** All reads go through one child, one after the other, because some services read several files a second. */
let queue: Promise<unknown> = Promise.resolve();
/** When the last read was answered, so that the reads behind one that hangs do not each wait for the full time. */
let answeredMs = 0;

function ask(verb: "read" | "list", path: string): Promise<Buffer> {
  const askedMs = clock.monotonic();
  const answer = queue.then(async () => {
    const request = `${verb} ${hexOf(path)}\n`;
    const dueMs = Math.max(askedMs, Math.min(answeredMs, clock.monotonic())) + READ_S * 1000;
    const leftMs = () => dueMs - clock.monotonic();
    const late = () => hanging(`${path} could not be read within ${READ_S} s`);
    if (leftMs() <= 0 || !(await waitFor(leftMs(), 200, async () => !isStuck(request)))) throw late();
    // The child dies with the login session in which it was started, even if tailmox has since left that session.
    const line = (await exchange(request, leftMs(), late)) ?? (await exchange(request, leftMs(), late));
    if (line === undefined) throw new Error(`perl exited while it was reading ${path}`);
    answeredMs = clock.monotonic();
    const [errno = "", content = ""] = line.trimEnd().split(" ");
    if (errno === "0") return Buffer.from(content, "hex");
    const code = getSystemErrorName(-Number(errno));
    throw Object.assign(new Error(`${path} could not be read (${code})`), { code });
  });
  queue = answer.catch(() => undefined);
  return answer;
}

/** Returns the child's answer, or undefined if it has exited. `work` names the request in stuck.ts. */
async function exchange(request: string, ms: number, late: () => Error, work = request) {
  const child = spare ?? startReader();
  spare = undefined;
  try {
    const line = await withDeadline(child.ask(request), ms, late);
    if (line !== undefined) keepAsSpare(child);
    return line;
  } catch (error) {
    child.process.kill("SIGKILL");
    noteKilled(work, child.process.pid);
    throw error;
  }
}

function keepAsSpare(child: ReadingChild): void {
  spare?.process.kill();
  spare = child;
}

type ReadingChild = ReturnType<typeof startReader>;

/** The child exits when its input ends, which is when this process does. */
function startReader() {
  const child = Bun.spawn(["perl", "-e", SERVE_READS, String(READ_S + 5)], {
    stdio: ["pipe", "pipe", "ignore"],
    ...workingDirectory(),
    // Ctrl-C must not reach it, because tailmox first finishes the current step.
    detached: true,
  });
  child.unref();
  const output = child.stdout.getReader();
  return {
    process: child,
    async ask(request: string): Promise<string | undefined> {
      try {
        await Promise.all([child.stdin.write(request), child.stdin.flush()]);
      } catch {
        return undefined;
      }
      for (let line = ""; ;) {
        const { value } = await output.read();
        if (value === undefined) return undefined;
        line += Buffer.from(value).toString("latin1");
        if (line.endsWith("\n")) return line;
      }
    },
  };
}
