/** A guest may have left a disk on a NAS that is itself a guest. It can only be planned once that guest is back. */

import type { Cluster } from "../../cluster/cluster.ts";
import { readClusterFacts } from "../../cluster/guests/cluster-facts.ts";
import { formerStorages } from "../../cluster/guests/former-storages.ts";
import { leftOutOn } from "../../cluster/guests/left-out.ts";
import { backingOf, servingGuests } from "../../cluster/storages/locate.ts";
import { assertNotStopped } from "../../host/interrupt.ts";
import { waitFor } from "../../host/run.ts";
import { listVolumes } from "../../pve/guests/storage.ts";
import { readAdjustments } from "../../state/records/adjustments.ts";
import type { Returning } from "./find.ts";

export interface Served extends Returning {
  readonly storage: string;
  readonly server: string;
}

/** Those of `guests` that have left a disk on, or return to, a storage which one of the `moving` guests serves. */
export async function findServed(
  { here }: Cluster,
  guests: readonly Returning[],
  moving: readonly Returning[],
): Promise<Served[]> {
  if (guests.length === 0 || moving.length === 0) return [];
  const [facts, records] = await Promise.all([readClusterFacts(here), readAdjustments(here)]);
  return guests.flatMap((one) => {
    const volids = leftOutOn(records, one.guest, one.target)?.volumes ?? [];
    const former = [...formerStorages(facts, records, one.guest, one.target).values()];
    const served = facts.storages
      .filter(({ id }) => former.includes(id) || volids.some((volid) => volid.startsWith(`${id}:`)))
      .flatMap((storage) =>
        servingGuests(backingOf(facts, storage)).map((server) => ({ ...one, storage: storage.id, server })),
      );
    return served.find(({ server }) => moving.some(({ guest }) => guest.id === server)) ?? [];
  });
}

/** A NAS takes minutes to boot. If it takes longer, the next plan reports its storage. */
const BOOT_MS = 10 * 60_000;

export async function untilServed(cluster: Cluster, served: readonly Served[]): Promise<void> {
  await waitFor(BOOT_MS, 10_000, async () => {
    assertNotStopped();
    for (const { target, storage } of served)
      if (typeof (await listVolumes(await cluster.node(target), target, storage)) === "string") return false;
    return true;
  });
}
