import { readFile } from "node:fs/promises";
import { basename } from "node:path";
import { lastLines } from "../format.ts";
import { run, waitFor } from "./run.ts";

/** The systemd scope into which a run moves itself before it changes anything. */
export const APPLY_UNIT = applyUnit(process.pid);

function applyUnit(pid: number): string {
  return `tailmox-apply-${pid}.scope`;
}

/**
 * Names the programs that a killed run has left running, such as a systemctl that is stopping /etc/pve. The state of the
 * host cannot be judged until they have ended.
 */
export async function leftoversOf(pid: number): Promise<string[]> {
  const file = `/sys/fs/cgroup/system.slice/${applyUnit(pid)}/cgroup.procs`;
  const pids = (await readFile(file, "utf8").catch(() => "")).split("\n").filter((line) => line !== "");
  const commands = await Promise.all(
    pids.map((one) => readFile(`/proc/${one}/cmdline`, "utf8").catch(() => "")),
  );
  // An idle SSH master connection changes nothing.
  const busy = commands.filter((command) => command !== "" && !command.includes("[mux]"));
  return [...new Set(busy.map((command) => basename(command.split("\0")[0] ?? "")))];
}

/**
 * Moves this process and its future children into a scope of their own, because systemd kills everything in a login
 * session or in the web shell's service when that ends. Returns the reason if it could not be moved, otherwise
 * undefined. See StartTransientUnit in org.freedesktop.systemd1(5).
 */
export async function leaveSession(): Promise<string | undefined> {
  const { exitCode, stderr } = await run(["busctl", "call", ...MANAGER, "StartTransientUnit", ...CALL], {
    timeoutMs: 10_000,
  });
  if (exitCode !== 0) return lastLines(stderr) || "systemd gave no reason";
  const moved = await waitFor(5_000, 50, isInside);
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
  // Most steps end within these 10 s, and the automatic rollback of a join waits no longer.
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
