/** A test from a backup writes whole disks, and so needs more than the clone of a replica does. */

import { isScheduledVmid } from "../../activity/test-failovers.ts";
import type { Cluster } from "../../cluster/cluster.ts";
import type { ClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import { backingOf, isAtSiteOf } from "../../cluster/storages/locate.ts";
import { size } from "../../format.ts";
import type { Reader } from "../../host/host.ts";
import { readSpace } from "../../pve/guests/backup-target.ts";
import { readVmidRules, whyVmidRefused } from "../../pve/guests/vmids.ts";
import { shortageOf } from "../../space/decide.ts";
import type { RestoreRecord } from "../../state/records/restores.ts";
import { readRestores } from "../from-backup/restore.ts";
import type { Restore } from "../from-backup/restore-plan.ts";

/** Nothing limits what Proxmox reads from a storage, so a restore across the internet would take the uplink for hours. */
export function isNearby(facts: ClusterFacts, { backup, node }: Restore): boolean {
  return backingOf(facts, backup.storage, node).machines.every((one) => isAtSiteOf(facts, one, node));
}

/** Says why this node does not begin the restore. No restore point gives way to a test. */
export async function whyNotRestored(
  here: Reader,
  restore: Restore,
  vmid: number,
): Promise<string | undefined> {
  const refused = whyVmidRefused(await readVmidRules(here), vmid);
  if (refused) return `its restore needs the VMID ${vmid}, but ${refused}`;
  const { target } = restore.backup;
  return lackOfStorage(here, restore, "needBytes" in target ? target.needBytes : 0);
}

/** Says why the storage should not take `bytes` more. */
export async function lackOfStorage(
  here: Reader,
  { storageId }: Restore,
  bytes: number,
): Promise<string | undefined> {
  const spaces = await readSpace(here);
  const space = typeof spaces === "string" ? undefined : spaces.find(({ storage }) => storage === storageId);
  if (!space) return `the free space on ${here.name} could not be read`;
  const shortage = shortageOf(
    { freeBytes: space.avail, totalBytes: space.total ?? 0 },
    { purpose: "test", bytes },
  );
  return (
    shortage &&
    `${storageId} on ${here.name} lacks ${size(shortage.missingBytes)} to restore it with room to spare`
  );
}

export async function findTestRestores(cluster: Cluster, node: string): Promise<RestoreRecord[]> {
  return (await readRestores(cluster)).filter(
    (one) => one.isTest && one.node === node && isScheduledVmid(one.vmid),
  );
}
