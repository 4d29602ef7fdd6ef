import { openCluster } from "../../../src/cluster/cluster.ts";
import { closedGate, type Gate } from "../../../src/host/gate.ts";
import { waitFor } from "../../../src/host/run.ts";
import { findService } from "../../../src/services/table.ts";
import { applySettings } from "../../../src/settings/apply.ts";
import { hostOf } from "../transport.ts";
import type { Process, Program, SimNode } from "../world.ts";

/* `tailmox config apply` on one node, and the lock that lets only one such run change it. */

const settingsLock = (): { holder?: Process | undefined } => ({});

export async function applyInTurn<T>(node: SimNode, process: Process, work: () => Promise<T>): Promise<T> {
  const lock = node.remember(settingsLock);
  while (lock.holder?.isAlive) await node.world.clock.sleep(200);
  lock.holder = process;
  try {
    return await work();
  } finally {
    if (lock.holder === process) lock.holder = undefined;
  }
}

export function isApplying(node: SimNode, process: Process): boolean {
  return node.remember(settingsLock).holder === process;
}

/** A command waits for such a run as `changeHere` does. */
export function untilApplied<T>(node: SimNode, work: () => Promise<T>): Promise<T> {
  const isIdle = () => !node.remember(settingsLock).holder?.isAlive;
  return isIdle() ? work() : waitFor(33_000, 200, async () => isIdle()).then(work);
}

export const programs: Record<string, Program> = {
  async tailmox({ node, process, args }) {
    if (args[0] !== "config" || args[1] !== "apply" || findService(args)) return undefined;
    const flag = (name: string) => args.find((arg) => arg.startsWith(`--${name}=`))?.split("=")[1];
    const compare = args.includes("--compare");
    const apply = (gate?: Gate) =>
      applySettings(openCluster(hostOf({ node, process }, gate)), {
        compare,
        caller: flag("caller"),
        parts: flag("parts")?.split(","),
      });
    return JSON.stringify(await (compare ? apply(closedGate) : applyInTurn(node, process, apply)));
  },
};
