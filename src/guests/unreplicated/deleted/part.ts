/**
 * Proxmox gives a new disk the name of one that was just removed. If no run has deleted the old disk's replica in between,
 * the job then fails for ever. This part notices that failure on the guest's node. It protects the replica and starts the
 * comparison on the target, as a boot of that node would, and the comparison sets the replica aside (restored.ts).
 */

import { isMasked } from "../../../host/mask.ts";
import { commandFailed, runOrThrow } from "../../../host/run.ts";
import { isActive } from "../../../host/unit.ts";
import { driver } from "../../../model/disks/disks.ts";
import type { Scope } from "../../../model/disks/volume.ts";
import type { Part, PartStep } from "../../../model/parts/part.ts";
import { COMPARE_UNIT, PROTECT_UNIT } from "../../../model/records/protection.ts";
import { readSetup } from "../../../pve/guests/guest.ts";
import type { PveNode } from "../../../pve/nodes.ts";
import { findJob } from "../../../pve/replication/jobs.ts";
import { failedCopies, REPLICATION_STATE } from "../../../pve/replication/state.ts";

export const replacedDisksPart: Part = {
  id: "replaced-disks",
  title: "the replicas of replaced disks",
  async plan({ cluster, node }) {
    const failed = failedCopies((await cluster.here.text(REPLICATION_STATE)) ?? "");
    const steps: PartStep[] = [];
    for (const copy of failed.filter(({ error }) => error.includes("No common base snapshot"))) {
      const { guest } = copy;
      const config = await cluster.config();
      if (config.homes.get(guest) !== node || !findJob(config, copy)?.isEnabled) continue;
      if (!(await cluster.isOnline(copy.target))) continue;
      const target = await cluster.node(copy.target);
      if (!(await isActive(target, PROTECT_UNIT)) || (await isMasked(target, COMPARE_UNIT))) continue;
      const scope = { guest, otherPools: (await readSetup(config, guest)).pools };
      const replicas = [...(await driver.volumesOf(target, scope)).values()];
      const isComparing =
        replicas.some(({ isProtected }) => isProtected) && (await isActive(target, COMPARE_UNIT));
      if (!isComparing && (await driver.hasReplacedDisk(cluster, target, guest, replicas)))
        steps.push(compareOn(target, scope));
    }
    // The failed job is a finding already.
    return { steps, isBookkeeping: true };
  },
};

function compareOn(target: PveNode, scope: Scope): PartStep {
  const title = `compare guest ${scope.guest} with its replica on ${target.name}`;
  return {
    title,
    async do() {
      await driver.protect(target, [scope], "once");
      await target.change({ what: title, undo: "nothing" }, (writer) =>
        runOrThrow(writer, ["systemctl", "start", "--no-block", COMPARE_UNIT], commandFailed(target)),
      );
      return `started ${COMPARE_UNIT} on ${target.name}`;
    },
  };
}
