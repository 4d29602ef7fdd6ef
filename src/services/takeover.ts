import type { Cluster } from "../cluster/cluster.ts";
import { readWorkingAlone, workAlone } from "../failover/alone.ts";
import { findUnfinished, finishFailover } from "../failover/finish.ts";
import { beginTurn, type Turn } from "../failover/lock.ts";
import { SERVICE } from "../failover/service-unit.ts";
import { readOwnRecords, watchNode } from "../failover/unreplicated/service.ts";
import { clock } from "../host/clock.ts";
import { removeService, startService } from "../host/service.ts";
import { because } from "../host/unattended.ts";

/**
 * tailmox-takeover.service takes each record that this node owns through the stages that src/failover/failover.ts
 * describes, and removes its own unit when none is open. It may be killed at any moment, because it reads its next
 * action from ZFS and /etc/pve.
 */
export async function serveFailovers(cluster: Cluster): Promise<void> {
  const workers: Workers = new Map();
  let turn = await beginTurn(cluster);
  // A record about another failed node may be opened at any time.
  for (;;) {
    if (await turn.isOver()) turn = await beginTurn(cluster);
    const hasWork = await startWorkers(turn, workers);
    if (hasWork || workers.size > 0) {
      await Promise.race([clock.sleep(3_000), ...workers.values()]);
      continue;
    }
    await removeService(cluster.here, SERVICE);
    if (!(await turn.isOver())) return;
    // A command has begun meanwhile. It may have found this unit active, and then relies on it.
    await startService(cluster.here, SERVICE);
  }
}

/** The loops that are running, by their purpose. Each ends with the turn in which it has begun. */
type Workers = Map<string, Promise<unknown>>;

/** Returns whether there is work. `workers` cannot tell, because the loop of an earlier turn may end at any moment. */
async function startWorkers(turn: Turn, workers: Workers): Promise<boolean> {
  const { cluster } = turn;
  const ensure = (key: string, work: () => Promise<void>) => {
    if (workers.has(key)) return;
    const working = work().catch(async (error: unknown) => {
      if (!(await turn.isOver())) throw error;
    });
    workers.set(
      key,
      working.then(() => workers.delete(key)),
    );
  };
  const failed = [...new Set((await readOwnRecords(cluster)).map((one) => one.fromNode))];
  for (const lost of failed)
    ensure(lost, () =>
      because(`the unreplicated changes on ${lost} are being saved, so that replication can resume`, () =>
        watchNode(turn, lost),
      ),
    );
  const idle = failed.filter((lost) => !workers.has(`finish ${lost}`));
  for (const nodes of await findUnfinished(cluster, idle)) {
    const finishing = because(`the owner has confirmed the failover from ${nodes.join(" and ")}`, () =>
      finishFailover(turn, nodes),
    );
    for (const lost of nodes) ensure(`finish ${lost}`, () => finishing);
  }
  const isAlone = (await readWorkingAlone(cluster.here)) !== undefined;
  if (isAlone) ensure("work alone", () => workAlone(turn));
  return isAlone || failed.length > 0;
}
