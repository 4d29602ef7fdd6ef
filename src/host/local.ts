import { lstatSync, readFileSync } from "node:fs";
import { mkdir, open, readdir, readFile, rename, rm } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { UserError } from "../errors.ts";
import { bytesOf, textOf } from "./bytes.ts";
import type { Gate } from "./gate.ts";
import { type Host, openHost, type Transport } from "./host.ts";
import type { Journal } from "./log.ts";
import { tryTcp } from "./network.ts";
import {
  leadsIntoPve,
  listInPve,
  READ_S,
  readInPve,
  removeInPve,
  watchFiles,
  writeInPve,
} from "./pve-mount.ts";
import { isInPve, run, withDeadline } from "./run.ts";
import { spawn } from "./spawn.ts";
import { sshTransport } from "./ssh.ts";
import { unfinishedPath } from "./unfinished.ts";

/** The name of this machine in a command that may rename it, or that needs no cluster. Never compare it with a node name. */
export const THIS_HOST = "this host";

/** The transport for this machine. Tests set `root` to a temporary directory. */
export function localTransport(name: string, root = "/"): Transport {
  return {
    name,
    spawn,
    watch: (watch) => watchFiles(watch, root),
    connections: { ssh: sshTransport, tryTcp },
    // The parsers expect the C locale. A German ping prints "21,0 ms".
    run: (argv, options) => run(argv, { ...options, env: { LC_ALL: "C", ...options?.env } }),
    text: async (path) => {
      const kind = kindOfSystemFile(path, root);
      if (kind === "missing") return undefined;
      const reading =
        kind === "plain"
          ? Promise.try(() => readFileSync(join(root, path)))
          : readLocalFile(join(root, path), root);
      const bytes = await reading.catch(undefinedIfMissing);
      return bytes && textOf(bytes);
    },
    list: async (path) => {
      const folder = join(root, path);
      const names = await read<string[]>(folder, root, readdir, listInPve).catch(undefinedIfMissing);
      return (names ?? []).sort();
    },
    // A link is itself replaced or removed, so only its directory matters. A slow disk is simply waited for.
    write: async (path, content, mode) => {
      const write = (await leadsIntoPve(dirname(join(root, path)), root)) ? writeInPve : replaceFile;
      return write(join(root, path), typeof content === "string" ? bytesOf(content) : content, mode);
    },
    remove: async (path) => {
      const remove = (await leadsIntoPve(dirname(join(root, path)), root)) ? removeInPve : removeFile;
      return remove(join(root, path));
    },
  };
}

/** These are in memory or on the system disk. If that hangs, so does this executable, whose pages come from there. */
const SYSTEM_FILE = /^\/(?:etc|run|var\/lib)\/(?:corosync|systemd|tailmox)[\w-]*(?:\/\w[\w.@-]*)+$/;

/**
 * Finds the files that need neither a thread nor a deadline, which cost far more than the read. Returns undefined for any
 * other path, and for one with a link, which may lead anywhere.
 */
function kindOfSystemFile(path: string, root: string): "plain" | "missing" | undefined {
  if (!SYSTEM_FILE.test(path)) return undefined;
  let reached = root;
  for (const name of path.split("/").slice(1)) {
    reached = join(reached, name);
    const found = lstatSync(reached, { throwIfNoEntry: false });
    if (!found) return "missing";
    if (!found.isDirectory()) return found.isFile() ? "plain" : undefined;
  }
  return undefined;
}

/** Like `readFile`, for any path that may lead into /etc/pve. Throws E_PVE_DOWN or E_COMMAND_TIMEOUT if it is late. */
export function readLocalFile(path: string, root = "/"): Promise<Buffer> {
  return read<Buffer>(path, root, readFile, readInPve);
}

type Read<T> = (path: string) => Promise<T>;

async function read<T>(path: string, root: string, onDisk: Read<T>, inPve: Read<T>): Promise<T> {
  if (isInPve(path, root)) return inPve(path);
  const late = () =>
    new UserError("E_COMMAND_TIMEOUT", `${path} could not be read within ${READ_S} s`, {
      likely: "the disk or the network share that holds it does not respond",
      fix: "look for storage errors on this host with: dmesg",
    });
  const bounded = <R>(work: Promise<R>) => withDeadline(work, READ_S * 1000, late);
  return (await bounded(leadsIntoPve(path, root))) ? inPve(path) : bounded(onDisk(path));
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

async function replaceFile(path: string, content: Uint8Array, mode: number): Promise<void> {
  await mkdir(dirname(path), { recursive: true });
  const unfinished = unfinishedPath(path);
  try {
    const file = await open(unfinished, "wx", mode);
    try {
      await file.writeFile(content);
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
  return openHost(localTransport(stdout.trim().split(".")[0] || THIS_HOST), gate, journal);
}
