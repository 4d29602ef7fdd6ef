import { mkdir, open, readdir, readFile, rename, rm } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { UserError } from "../errors.ts";
import { bytesOf, textOf } from "./bytes.ts";
import type { Gate } from "./gate.ts";
import type { Host, Transport } from "./host.ts";
import { openHost } from "./host.ts";
import type { Journal } from "./log.ts";
import { tryTcp } from "./network.ts";
import { run, withDeadline } from "./run.ts";
import { spawn } from "./spawn.ts";
import { sshTransport } from "./ssh.ts";

/** The transport for this machine. Tests set `root` to a temporary directory. */
export function localTransport(name: string, root = "/"): Transport {
  return {
    name,
    spawn,
    connections: { ssh: sshTransport, tryTcp },
    // The parsers expect the C locale. A German ping prints "21,0 ms".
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

/** Limits the time of a file operation, because a FUSE file system such as /etc/pve can hang forever. */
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

/** Only writes to /etc/pve have a limit, because they wait for all nodes. A slow disk is simply waited for. */
function boundedInPve(path: string, work: Promise<void>): Promise<void> {
  return path.startsWith("/etc/pve/") ? bounded(path, work, "changed", 60) : work;
}

/** A `catch` handler for reading a file. It rethrows any error that does not prove that the file is missing. */
export function undefinedIfMissing(error: unknown): undefined {
  const code = error instanceof Error && "code" in error ? error.code : undefined;
  if (code === "ENOENT" || code === "ENOTDIR") return undefined;
  throw error;
}

/** This also removes temporary files that a killed run has left. */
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
      // The umask may have cleared bits. The sync keeps a power failure after the rename from leaving an empty file.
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

/** Opens this machine under its node name, which is its host name without the domain. */
export async function ownHost(gate: Gate, journal: Journal): Promise<Host> {
  const { stdout } = await run(["uname", "-n"]);
  return openHost(localTransport(stdout.trim().split(".")[0] || "this host"), gate, journal);
}
