import { mkdir, open, readdir, readFile, rename, rm } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { UserError } from "../errors.ts";
import { bytesOf, textOf } from "./bytes.ts";
import type { Gate, Host, Transport } from "./host.ts";
import { openHost } from "./host.ts";
import type { Journal } from "./log.ts";
import { tryTcp } from "./network.ts";
import { run, withDeadline } from "./run.ts";
import { spawn } from "./spawn.ts";
import { sshTransport } from "./ssh.ts";

/** This machine. `root` lets tests use a folder instead of /. */
export function localTransport(name: string, root = "/"): Transport {
  return {
    name,
    spawn,
    connections: { ssh: sshTransport, tryTcp },
    // In the language that the parsers know: a German ping writes "21,0 ms".
    run: (argv, options) => run(argv, { ...options, env: { LC_ALL: "C", ...options?.env } }),
    text: async (path) => {
      const bytes = await bounded(path, readFile(join(root, path)).catch(undefinedIfMissing));
      return bytes && textOf(bytes);
    },
    list: async (path) => {
      const names = await bounded(path, readdir(join(root, path)).catch(undefinedIfMissing));
      return (names ?? []).sort();
    },
    write: (path, content, mode) => boundedInPve(path, replaceFile(join(root, path), content, mode)),
    remove: (path) => boundedInPve(path, removeFile(join(root, path))),
  };
}

/** A file system in user space (/etc/pve) can hang for ever, and a reader with it. */
function bounded<T>(path: string, work: Promise<T>, done = "read", seconds = 10): Promise<T> {
  return withDeadline(
    work,
    seconds * 1000,
    () =>
      new UserError("E_PVE_DOWN", `${path} could not be ${done} within ${seconds} s`, {
        likely: "pve-cluster is hanging, and this command may not exit until that service is restarted",
        fix: "in a second terminal on this host, run: tailmox doctor",
      }),
  );
}

/** There a change waits for all members; a disk that is slow is waited for. */
function boundedInPve(path: string, work: Promise<void>): Promise<void> {
  return path.startsWith("/etc/pve/") ? bounded(path, work, "changed", 60) : work;
}

/** For `catch` of what reads a file: any other error says nothing of whether it is there. */
export function undefinedIfMissing(error: unknown): undefined {
  const code = error instanceof Error && "code" in error ? error.code : undefined;
  if (code === "ENOENT" || code === "ENOTDIR") return undefined;
  throw error;
}

/** With what a run that was killed had not finished of it. */
async function removeFile(path: string): Promise<void> {
  const names = (await readdir(dirname(path)).catch(undefinedIfMissing)) ?? [];
  const unfinished = names.filter((name) => name.startsWith(`${basename(path)}.tailmox-`));
  for (const name of [basename(path), ...unfinished]) await rm(join(dirname(path), name), { force: true });
}

async function replaceFile(path: string, content: string | Uint8Array, mode: number): Promise<void> {
  await mkdir(dirname(path), { recursive: true });
  const unfinished = `${path}.tailmox-${process.pid}`;
  try {
    const file = await open(unfinished, "wx", mode);
    try {
      await file.writeFile(typeof content === "string" ? bytesOf(content) : content);
      // The umask may have taken bits away; a power cut after the rename must not leave an empty file.
      await file.chmod(mode);
      await file.sync();
    } finally {
      await file.close();
    }
    await rename(unfinished, path);
  } finally {
    await rm(unfinished, { force: true });
  }
  const folder = await open(dirname(path), "r");
  await folder.sync().finally(() => folder.close());
}

/** This machine under its node name, which is its hostname without the domain. */
export async function ownHost(gate: Gate, journal: Journal): Promise<Host> {
  const { stdout } = await run(["uname", "-n"]);
  return openHost(localTransport(stdout.trim().split(".")[0] || "this host"), gate, journal);
}
