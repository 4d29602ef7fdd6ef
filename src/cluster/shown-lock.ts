import type { Host } from "../host/host.ts";
import type { Progress } from "../host/ui.ts";
import type { Cluster } from "./cluster.ts";
import type { LockOptions } from "./lock.ts";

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
