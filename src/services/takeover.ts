import type { Cluster } from "../cluster/cluster.ts";
import { readWorkingAlone, workAlone } from "../failover/alone.ts";
import { findUnfinished, finishFailover } from "../failover/finish.ts";
import { readRun, SERVICE } from "../failover/handover.ts";
import { readOwnRecords, watchNode } from "../failover/unreplicated/service.ts";
import { clock } from "../host/clock.ts";
import { removeService } from "../host/service.ts";
import { because } from "../host/unattended.ts";

/**
 * tailmox-takeover.service takes each record that this node owns through the stages that src/failover/failover.ts
 * describes, and removes its own unit when none is open. It may be killed at any moment, because it reads its next
 * action from ZFS and /etc/pve.
 */
export async function serveFailovers(cluster: Cluster): Promise<void> {
  // A record about another failed node may be opened at any time.
  const watching = new Map<string, Promise<unknown>>();
  const ensure = (key: string, work: () => Promise<void>) => {
    if (!watching.has(key))
      watching.set(
        key,
        work().then(() => watching.delete(key)),
      );
  };
  for (;;) {
    while ((await readRun(cluster.here))?.isHolding) await clock.sleep(500);
    const failed = [...new Set((await readOwnRecords(cluster)).map((one) => one.fromNode))];
    for (const lost of failed)
      ensure(lost, () =>
        because(`the unreplicated changes on ${lost} are being saved, so that replication can resume`, () =>
          watchNode(cluster, lost),
        ),
      );
    const idle = failed.filter((lost) => !watching.has(`finish ${lost}`));
    for (const nodes of await findUnfinished(cluster, idle)) {
      const finishing = because(`the owner has confirmed the failover from ${nodes.join(" and ")}`, () =>
        finishFailover(cluster, nodes),
      );
      for (const lost of nodes) ensure(`finish ${lost}`, () => finishing);
    }
    if (await readWorkingAlone(cluster.here)) ensure("work alone", () => workAlone(cluster));
    if (watching.size === 0) break;
    await Promise.race([clock.sleep(3_000), ...watching.values()]);
  }
  await removeService(cluster.here, SERVICE);
}
