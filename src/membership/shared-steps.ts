import type { Host } from "../host/host.ts";
import type { Step } from "../host/step.ts";
import type { Progress } from "../host/ui.ts";
import { makeBackups } from "../pve/backups.ts";
import type { Cluster } from "../pve/cluster.ts";
import type { LockOptions } from "../pve/lock.ts";

export function backupStep(directory: string, contents = "/etc/pve"): Step {
  const title = `back up ${contents} to ${directory}`;
  return {
    name: "backup",
    title,
    usually: "usually 2 s",
    do: async (host) => {
      await host.change({ what: title, undo: `rm -r ${directory}` }, (writer) =>
        makeBackups(writer, directory),
      );
      return "saved";
    },
  };
}

/** `Cluster.withLock`, shown as a phase of the command. `blocked` is the subject of "... are blocked until this is done". */
export function withShownLock(
  cluster: Cluster,
  progress: Progress,
  { purpose, blocked = "joins", ...options }: LockOptions & { purpose: string; blocked?: string },
  work: () => Promise<unknown>,
): Promise<void> {
  const phase = progress.phase("Lock", "acquiring the cluster's join lock");
  const locked = async ({ name }: Host) => {
    phase.ok(`acquired on ${name}; ${blocked} are blocked until this is done`);
    await work();
  };
  return cluster.withLock(purpose, locked, { ...options, onProgress: phase.update });
}
