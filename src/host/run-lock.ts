import { dlopen } from "bun:ffi";
import { closeSync, ftruncateSync, mkdirSync, openSync, readFileSync, writeSync } from "node:fs";
import { dirname } from "node:path";
import { UserError } from "../errors.ts";

/**
 * Prevents two runs of tailmox from changing one host at the same time. The kernel releases the lock when this process
 * ends in any way, and the returned function releases it earlier. Throws E_RUN_LOCKED.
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

/** Neither Node nor Bun offers flock(2). Children do not inherit the lock, because the descriptor is close-on-exec. */
function tryLock(file: number): boolean {
  const { symbols } = dlopen("libc.so.6", { flock: { args: ["int", "int"], returns: "int" } });
  return symbols.flock(file, LOCK_EX | LOCK_NB) === 0;
}

const LOCK_EX = 2;
const LOCK_NB = 4;
