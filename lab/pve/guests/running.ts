import { spawn } from "node:child_process";
import { open, readFile, rm } from "node:fs/promises";
import { runOk } from "../../../scripts/run-ok.ts";
import { run, waitFor } from "../../../src/host/run.ts";
import { PveError } from "../errors.ts";
import { makeFolder, readText, setContents } from "../node/files.ts";
import { at, type PveNode } from "../node/pve-node.ts";
import { processStart } from "../tasks/task-files.ts";
import { guestCommand, hasGuestNetwork, removeCards } from "./cards.ts";
import { hasHypervisor } from "./hypervisor.ts";
import { HYPERVISOR_SOCKET } from "./hypervisor-protocol.ts";

export interface RunningVm {
  readonly pid: number;
  readonly paused: boolean;
  /** Seconds. */
  readonly uptime: number;
}

/**
 * A VM runs as long as its process does, as with Proxmox: it dies with the host, and its pid file lies in /run.
 * undefined for a VM that is off.
 */
export async function runningVm(node: PveNode, vmid: number): Promise<RunningVm | undefined> {
  const pid = Number(await readText(node, pidFile(vmid)));
  if (!(pid > 0)) return undefined;
  const commandLine = await readFile(`/proc/${pid}/cmdline`, "utf8").catch(() => "");
  if (!commandLine.startsWith(`${KVM}\0`)) return undefined;
  const start = (await processStart(pid)) ?? 0;
  const [up = "0"] = (await readFile("/proc/uptime", "utf8")).split(" ");
  return {
    pid,
    paused: (await readText(node, pausedFile(vmid))) !== undefined,
    uptime: Math.max(0, Math.floor(Number(up) - start / TICKS)),
  };
}

interface Start {
  /** The volume from which it boots. */
  readonly volume?: string | undefined;
  /** The node from which it migrates. */
  readonly source?: string | undefined;
  /** Real block devices, which it keeps open as QEMU does. */
  readonly devices?: readonly string[];
}

/** Only a VM with real devices has QEMU's `-pidfile`, by which tailmox recognizes its process before a snapshot. */
function idleLine(vmid: number, devices: readonly string[]): [string, ...string[]] {
  return devices.length > 0
    ? ["perl", "-e", "sleep", "--", "-pidfile", pidFile(vmid)]
    : ["sleep", "infinity"];
}

/**
 * Switches a VM on. With the lab's hypervisor the process is its line to the machine, which lives and dies with it;
 * on a host with bridges it holds the VM's network namespace; else, and for a VM whose disk holds nothing, nothing is
 * behind it. Returns the process ID. Throws what the hypervisor complains of.
 */
export async function startProcess(
  node: PveNode,
  vmid: number,
  { volume, source, devices = [] }: Start,
): Promise<number> {
  await removeScope(vmid);
  await makeFolder(node, "/run/qemu-server");
  await rm(at(node, pausedFile(vmid)), { force: true });
  const machine = volume !== undefined && hasHypervisor(node) ? lineTo(node, vmid, volume) : undefined;
  const line =
    machine ?? ((await hasGuestNetwork(node)) ? await guestCommand(node, vmid, source) : undefined);
  const [file, ...args] = line ?? idleLine(vmid, devices);
  const opened = await Promise.all(devices.map((device) => open(device, "r+")));
  const child = spawn(file, args, {
    argv0: KVM,
    detached: true,
    cwd: "/",
    stdio: ["ignore", line ? "pipe" : "ignore", "ignore", ...opened.map(({ fd }) => fd)],
  });
  await new Promise<void>((resolve, reject) => child.once("spawn", resolve).once("error", reject));
  await Promise.all(opened.map((device) => device.close()));
  child.unref();
  if (child.stdout) {
    const answer = await firstLine(child.stdout);
    child.stdout.destroy();
    if (answer !== "on") throw new PveError(`start failed: ${answer || "the lab's hypervisor hung up"}`);
  }
  await giveScope(vmid, Number(child.pid));
  await setContents(node, pidFile(vmid), `${child.pid}\n`);
  return Number(child.pid);
}

/** Proxmox waits until systemd has forgotten the previous scope, which never happens while another unit names it. */
async function removeScope(vmid: number): Promise<void> {
  const scope = `${vmid}.scope`;
  const bound = { timeoutMs: 30_000 };
  const isGone = async () =>
    (await run(["busctl", "call", ...MANAGER, "GetUnit", "s", scope], bound)).exitCode !== 0;
  if (await isGone()) return;
  for (const verb of ["kill", "stop", "reset-failed"]) await run(["systemctl", verb, scope], bound);
  if (!(await waitFor(20_000, 100, isGone))) throw new PveError("timeout waiting on systemd");
}

/**
 * A VM outlives the service or login that started it, in a unit of its own, as with Proxmox. When the host shuts down
 * that unit is stopped after pve-guests, which lets VMs go in good order. Stopping it signals no process.
 */
async function giveScope(vmid: number, pid: number): Promise<void> {
  const properties = [
    ...["4", "PIDs", "au", "1", `${pid}`, "KillMode", "s", "process"],
    ...["Slice", "s", "qemu.slice", "Before", "as", "1", "pve-guests.service"],
  ];
  await runOk(
    [
      ...(["busctl", "--quiet", "call", ...MANAGER, "StartTransientUnit"] as const),
      ...["ssa(sv)a(sa(sv))", `${vmid}.scope`, "fail", ...properties, "0"],
    ],
    { timeoutMs: 30_000 },
  );
}

/** Kills a VM's process: the plug is pulled. Returns when it is gone. */
export async function killProcess(node: PveNode, vmid: number): Promise<void> {
  const running = await runningVm(node, vmid);
  if (!running) return;
  process.kill(running.pid, "SIGKILL");
  while (await runningVm(node, vmid)) await Bun.sleep(20);
  await rm(at(node, pidFile(vmid)), { force: true });
  if (await hasGuestNetwork(node)) await removeCards(vmid);
}

/** Notes that a VM stands still, or goes on. */
export async function markPaused(node: PveNode, vmid: number, paused: boolean): Promise<void> {
  if (paused) await setContents(node, pausedFile(vmid), "");
  else await rm(at(node, pausedFile(vmid)), { force: true });
}

const MANAGER = ["org.freedesktop.systemd1", "/org/freedesktop/systemd1", "org.freedesktop.systemd1.Manager"];
const KVM = "/usr/bin/kvm";
/** Clock ticks per second in /proc/PID/stat. */
const TICKS = 100;

/** curl, which every host has: its connection is the VM's power cable. */
function lineTo(node: PveNode, vmid: number, volume: string): [string, ...string[]] {
  const query = new URLSearchParams({ vmid: `${vmid}`, volume });
  return [
    ...(["curl", "--silent", "--no-buffer", "--unix-socket", at(node, HYPERVISOR_SOCKET)] as const),
    `http://hypervisor/run?${query}`,
  ];
}

async function firstLine(stream: NodeJS.ReadableStream): Promise<string> {
  return await new Promise((resolve) => {
    let text = "";
    stream.on("data", (chunk: Buffer) => {
      text += chunk.toString();
      if (text.includes("\n")) resolve(text.split("\n")[0] ?? "");
    });
    stream.once("end", () => resolve(text.trim()));
  });
}

function pidFile(vmid: number): `/${string}` {
  return `/run/qemu-server/${vmid}.pid`;
}

function pausedFile(vmid: number): `/${string}` {
  return `/run/qemu-server/${vmid}.paused`;
}
