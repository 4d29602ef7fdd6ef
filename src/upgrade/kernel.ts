/**
 * A new kernel is booted on trial. The running kernel is pinned as the default and the new one for the next boot only;
 * without the first pin the default would be the newest kernel, and a power cycle would change nothing. Both pins are
 * removed once the node is back in the cluster (docs/dev/facts/proxmox.md#reboots).
 */

import { UserError } from "../errors.ts";
import { advised } from "../host/advised.ts";
import { type BootChoice, NEXT_BOOT_PIN, readBootChoices, UNPIN } from "../host/boot-choice.ts";
import type { Host, Reader, Writer } from "../host/host.ts";
import { type Failure, runOrThrow } from "../host/run.ts";
import { readState } from "../host/state-file.ts";
import { writeState } from "../state/records/access.ts";
import { type KernelTrial, TRIAL_STATE } from "../state/records/upgrade.ts";

const TOOL = "/usr/sbin/proxmox-boot-tool";

export interface Kernels {
  readonly running: string;
  /** The newest installed kernel, if it is newer than the running one. */
  readonly newer: string | undefined;
  /** What the owner has told the boot loader to boot. tailmox leaves that alone. */
  readonly ownChoice: BootChoice | undefined;
  /** Whether the running kernel can be made the fallback. */
  readonly hasFallback: boolean;
  readonly trial: KernelTrial | undefined;
}

/** Throws E_STATE_FILE if the record of a trial cannot be read. */
export async function readKernels(host: Reader): Promise<Kernels> {
  const [uname, boot, tool, trial] = await Promise.all([
    runOrThrow(host, ["uname", "-r"], failure, { timeoutMs: 20_000 }),
    host.list("/boot"),
    host.run(["stat", "--dereference", TOOL], { timeoutMs: 20_000 }),
    readState(host, TRIAL_STATE),
  ]);
  const running = uname.stdout.trim();
  const installed = boot.flatMap((name) => /^vmlinuz-(\w[\w.+~-]*)$/.exec(name)?.[1] ?? []);
  // Debian's kernels may be installed beside Proxmox's, with higher numbers.
  const family = installed.filter((kernel) => !running.endsWith("-pve") || kernel.endsWith("-pve"));
  const newest = [running, ...family].sort((a, b) => a.localeCompare(b, "en", { numeric: true })).at(-1);
  const [ownChoice] = await readBootChoices(host, trial);
  return {
    running,
    newer: newest === running ? undefined : newest,
    ownChoice,
    // stat exits with 1 for a missing file. Any other failure is left for the tool itself to report.
    hasFallback: tool.exitCode !== 1 && installed.includes(running),
    trial,
  };
}

/** The kernel that a reboot would try, or undefined if there is none or it cannot be booted on trial. */
export function kernelToTry({ newer, ownChoice, hasFallback }: Kernels): string | undefined {
  return ownChoice === undefined && hasFallback ? newer : undefined;
}

/** It is undefined if the owner's choice decides. */
export function kernelOfNextBoot({ running, newer, ownChoice }: Kernels): string | undefined {
  return ownChoice === undefined ? (newer ?? running) : undefined;
}

/** Sets the pins for the coming reboot, if there is a kernel to try. Throws E_UPGRADE. */
export async function beginTrial(host: Host, bootId: string): Promise<void> {
  // The pins of an earlier trial would send this reboot back to an old kernel.
  const failed = await endTrial(host, bootId);
  if (failed) throw failed;
  const kernels = await readKernels(host);
  const kernel = kernelToTry(kernels);
  if (kernel === undefined) return;
  const trial = { bootId, fallback: kernels.running, kernel };
  await host.change({ what: `boot kernel ${kernel} once`, undo: UNPIN }, async (writer) => {
    await writeState(writer, TRIAL_STATE, trial);
    await bootTool(writer, "kernel", "pin", trial.fallback);
    await bootTool(writer, "kernel", "pin", kernel, "--next-boot");
    await refresh(writer);
  });
}

/**
 * Removes tailmox's pins from a node that runs the new kernel, or that has not rebooted after all. If the node came back
 * with the old kernel, that one stays pinned, and the returned error says so.
 */
export async function endTrial(host: Host, bootId: string): Promise<UserError | undefined> {
  const { trial, running, ownChoice } = await readKernels(host);
  if (!trial) return undefined;
  const hasFailed = trial.bootId !== bootId && running === trial.fallback && ownChoice === undefined;
  await host.change({ what: `end the trial of kernel ${trial.kernel}`, undo: "nothing" }, async (writer) => {
    // A plain unpin would also remove a pin that the owner has set meanwhile.
    if (hasFailed) await bootTool(writer, "kernel", "pin", running);
    const nextPin = (await writer.text(NEXT_BOOT_PIN))?.trim();
    if (ownChoice === undefined && !hasFailed) await bootTool(writer, "kernel", "unpin");
    else if (nextPin === trial.kernel) await bootTool(writer, "kernel", "unpin", "--next-boot");
    await refresh(writer);
    await writeState(writer, TRIAL_STATE, undefined);
  });
  if (!hasFailed) return undefined;
  return new UserError("E_UPGRADE", `${host.name} runs kernel ${running}, not the new ${trial.kernel}`, {
    likely: `the new kernel did not work, or the node was booted a second time; ${running} stays pinned there`,
    fix: `on ${host.name}, journalctl -b -1 shows the previous boot. To try the new kernel again: ${UNPIN}`,
  });
}

/** On hosts that boot from an ESP, pins take effect only with a refresh. */
async function refresh(writer: Writer): Promise<void> {
  await bootTool(writer, "refresh");
  await runOrThrow(writer, ["sync"], failure, { timeoutMs: BOOT_TOOL_MS });
}

const BOOT_TOOL_MS = 600_000;

function bootTool(writer: Writer, ...args: string[]): Promise<unknown> {
  return runOrThrow(writer, [TOOL, ...args], failure, { timeoutMs: BOOT_TOOL_MS });
}

const failure: Failure = (command, likely) =>
  new UserError("E_UPGRADE", `${command} failed`, {
    likely,
    fix: `on the node that is being upgraded: proxmox-boot-tool status; then run ${advised("upgrade")} again`,
  });
