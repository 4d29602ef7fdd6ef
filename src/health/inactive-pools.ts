/** Tells `tailmox doctor` why the thin pool of a storage is not active, on a source or a target of replicas. */

import type { Inspection } from "../cluster/inspection/inspect.ts";
import { isStarting } from "../cluster/inspection/node-facts.ts";
import { withDeadline } from "../host/run.ts";
import type { NodeFacts } from "../placement/node-facts.ts";
import type { Section } from "../pve/files/section-file.ts";
import { listedPoolsOf } from "../storage/probed.ts";
import {
  activationAdvice,
  finishActivation,
  type Inactivity,
  whyInactive,
} from "../storage-tools/lvm/inactive.ts";
import { lvPath, type ThinPool } from "../storage-tools/lvm/list.ts";
import type { Finding } from "./finding.ts";

export async function readInactivePools(
  { facts, shells }: Inspection,
  storages: readonly Section[],
  nodes: readonly NodeFacts[],
  withinMs: number,
): Promise<Finding[]> {
  const found = nodes.flatMap((node) => {
    const [shell, member] = [shells.get(node.name), facts.members.find(({ name }) => name === node.name)];
    if (!shell || !member || isStarting(member)) return [];
    return listedPoolsOf(storages, node)
      .filter(({ isActive }) => !isActive)
      .map(async (pool) => {
        // LVM itself has a fault on record, such as a missing disk.
        if (pool.health !== "ok") return findingOf(node.name, pool, "other");
        const reading = withDeadline(whyInactive(shell, pool), withinMs, () => new Error("it is late"));
        return findingOf(node.name, pool, await reading.catch((): Inactivity => "unknown"));
      });
  });
  return Promise.all(found);
}

function findingOf(node: string, pool: ThinPool, cause: Inactivity): Finding {
  const path = lvPath(pool);
  const what = `the thin pool ${path} on ${node} is not active`;
  const effect = "Its guests cannot start, and its replicas get no syncs.";
  const common = {
    id: "thin-pool-inactive",
    level: "broken",
    members: [node],
    subjects: [`pool:${path}`],
  } as const;
  if (cause === "checking")
    return {
      ...common,
      what: `${what}, and a program such as thin_check is still at work`,
      why: `${effect} LVM checks a pool's metadata before it activates it, which can take minutes.`,
      fix: `do not interrupt it, and run tailmox doctor again in a few minutes. If nothing changes, look for failed checks on ${node}: journalctl -b --grep "Check of pool"`,
    };
  if (cause === "abandoned")
    return {
      ...common,
      what: `${what}, because its activation was broken off`,
      why: `${effect} The boot gives up if thin_check takes more than 3 minutes, and leaves parts of the pool active, which blocks every later attempt. That does not damage the pool.`,
      fix: `tailmox doctor --fix, or on ${node}: lvchange -an ${path}_tmeta ${path}_tdata && vgchange -aay ${pool.vg}`,
      repair: {
        title: `${node}: check and activate the thin pool ${path}`,
        usually: "usually a few minutes",
        keepsHaArmed: true,
        async do(shellOf) {
          await finishActivation(shellOf(node), pool);
          return "active";
        },
      },
    };
  const reason =
    cause === "unknown"
      ? "The state of its devices could not be read. If LVM calls the activation prohibited, see: tailmox help failures"
      : "It may have failed its check, or lack a disk.";
  return { ...common, what, why: `${effect} ${reason}`, fix: `on ${node}, run: ${activationAdvice(pool)}` };
}
