import { dlopen } from "bun:ffi";
import { closeSync, ftruncateSync, mkdirSync, openSync, readFileSync, writeSync } from "node:fs";
import { dirname } from "node:path";
import { UserError } from "../errors.ts";
import type { Reader } from "./host.ts";
import { waitFor } from "./run.ts";
import { unix } from "./unix-text.ts";

/**
 * Prevents two runs of tailmox from changing one host at the same time. The kernel releases the lock when this process
 * ends in any way, and the returned function releases it earlier. Throws E_RUN_LOCKED.
 */
export function lockRun(path = RUN_LOCK): () => void {
  const file = openLock(path);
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

export const RUN_LOCK = "/run/tailmox/run.lock";

/** Whether a command holds the lock on a host. Trying to take the lock could make a command fail that is just starting. */
export async function hasRunningCommand(host: Pick<Reader, "text">): Promise<boolean> {
  const pid = (await host.text(RUN_LOCK))?.trim() ?? "";
  if (!/^\d+$/.test(pid)) return false;
  return unix(new RegExp(`^\\d+: FLOCK +ADVISORY +WRITE ${pid} `, "m")).test(
    (await host.text("/proc/locks")) ?? "",
  );
}

/** The step that applies the settings has a lock of its own, because commands run it while they hold theirs. */
const SETTINGS_LOCK = "/run/tailmox/config.lock";

/** Waits for that lock, and keeps it like `lockRun`. Throws E_RUN_LOCKED. */
export async function lockSettings(waitMs = 300_000, path = SETTINGS_LOCK): Promise<() => void> {
  const file = openLock(path);
  if (await waitFor(waitMs, 200, async () => tryLock(file))) return () => closeSync(file);
  closeSync(file);
  throw new UserError("E_RUN_LOCKED", "this node is still applying the cluster's settings", {
    likely: "a step is waiting for a slow node or disk",
    fix: "check journalctl -u tailmox-config -n 30, then try again",
  });
}

function openLock(path: string): number {
  mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
  return openSync(path, "a+", 0o600);
}

/** Neither Node nor Bun offers flock(2). Children do not inherit the lock, because the descriptor is close-on-exec. */
function tryLock(file: number): boolean {
  const { symbols } = dlopen("libc.so.6", { flock: { args: ["int", "int"], returns: "int" } });
  return symbols.flock(file, LOCK_EX | LOCK_NB) === 0;
}

const LOCK_EX = 2;
const LOCK_NB = 4;
