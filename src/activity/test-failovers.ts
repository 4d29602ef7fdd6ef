/** What commands need to know about a scheduled test failover that is in progress (src/failover/scheduled-tests). */

import type { Cluster } from "../cluster/cluster.ts";
import { waitFor, withDeadline } from "../host/run.ts";
import type { Progress } from "../host/ui.ts";
import { isUnitBusy } from "../host/unit.ts";
import { parseGuestNumbers } from "../pve/files/pve-files.ts";
import { GUEST_LIST } from "../pve/ha/stuck.ts";
import { listRunning, readMembers } from "../pve/membership.ts";
import { FIRST_SCHEDULED_VMID, TEST_UNIT } from "../state/records/scheduled-tests.ts";

export function isScheduledVmid(id: string): boolean {
  return Number(id) >= FIRST_SCHEDULED_VMID && Number(id) < FIRST_SCHEDULED_VMID + 400;
}

const GIVE_WAY_MS = 60_000;

/**
 * A test ends by itself when it sees the run lock. A command waits for that, because its plan would otherwise count the
 * clone as a guest, and the clone's memory as used. It never throws, and hardly delays the repair of a hanging /etc/pve.
 */
export async function untilTestsGiveWay(cluster: Cluster, progress: Pick<Progress, "phase">): Promise<void> {
  const isClear = () =>
    hasClone(cluster).then(
      (has) => !has,
      () => true,
    );
  if (await isClear()) return;
  const phase = progress.phase("Test clone", "waiting for a scheduled test to delete its clone");
  if (await waitFor(GIVE_WAY_MS, 500, isClear)) phase.ok("the scheduled test continues after this command");
  else phase.warn("a scheduled test has not deleted its clone yet");
}

async function hasClone(cluster: Cluster): Promise<boolean> {
  const { here } = cluster;
  const list = await withDeadline(here.text(GUEST_LIST), 2_000, () => new Error("/etc/pve hangs"));
  for (const [id, name] of parseGuestNumbers(list ?? "") ?? []) {
    const members = isScheduledVmid(id) ? await readMembers(here) : undefined;
    if (!members?.nodes.get(name)?.online) continue;
    const node = await cluster.node(name);
    // Without quorum the configuration cannot be deleted.
    const remains = members.cluster?.quorate || (await listRunning(node)).includes(id);
    if (remains && (await isUnitBusy(node, TEST_UNIT))) return true;
  }
  return false;
}
