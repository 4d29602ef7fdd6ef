/** What precedes exchange.ts while the guest still runs: everything that is slow, or likely to fail. */

import type { Cluster } from "../../cluster/cluster.ts";
import { size } from "../../format.ts";
import { interrupted, stopAsked } from "../../host/interrupt.ts";
import { onlineNames } from "../../pve/membership.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { moveSavedDisk, readFailovers } from "../../state/records/failover-file.ts";
import { nameOf } from "../../state/records/failovers.ts";
import { type DataSwitch, isDiscarding, switchFailure } from "../../state/records/switches.ts";
import { unblockPoolsOf } from "../../storage-tools/lvm/health.ts";
import { removeLvs, sealLv, snapshotLvs, tagLv } from "../../storage-tools/lvm/lvm.ts";
import { isThin, RESTORING_PREFIX, shownName } from "../../storage-tools/volume-names.ts";
import { assertClosed, partsOf, unmountVolume } from "./clones.ts";
import { findElsewhere } from "./discard.ts";
import { findSnapshot } from "./inventory.ts";
import { PARTIAL_PREFIX } from "./layout.ts";
import { readThin, type ThinNode } from "./pools.ts";
import { sendVolume } from "./send.ts";
import { SNAPSHOT_PREFIX, snapshotGuid } from "./volumes.ts";

type Send = (from: PveNode, name: string, nameOnTarget: string) => Promise<void>;

/** Brings the version to the node of the switch. Saved data stays listed as saved. */
export async function gatherVolumes(
  cluster: Cluster,
  change: DataSwitch,
  limitMbit: number | undefined,
  onProgress: (message: string) => void,
): Promise<void> {
  const node = await cluster.node(change.node);
  const send: Send = async (from, name, nameOnTarget) => {
    const isSent = await sendVolume(from, node, name, nameOnTarget, {
      limitMbit,
      purpose: "command",
      onProgress: (bytes) => onProgress(`sending its data from ${from.name} to ${node.name}: ${size(bytes)}`),
      mustStop: async () => stopAsked(),
    });
    if (!isSent) throw interrupted("between");
  };
  const record = (await readFailovers(cluster.here, change.guest)).find(
    (one) => nameOf(one) === change.source,
  );
  for (const one of record?.savedDisks ?? [])
    if (isThin(one.dataset) && one.node !== node.name)
      await moveSaved(cluster, change, await cluster.node(one.node), one.dataset, send);
  const thin = await readThin(node);
  const clones = `${RESTORING_PREFIX}${change.guest}-`;
  // A request that this one has replaced may have left its clones.
  const stale = [...thin.volumes.values()].filter(
    ({ name }) => name.replace(PARTIAL_PREFIX, "").startsWith(clones) && !name.includes(nameOf(change)),
  );
  await removeLvs(node, stale);
  for (const { saved, from } of change.disks) {
    if (from === undefined) {
      await unmountVolume(node, thin, saved);
      await assertClosed(node, partsOf(thin, saved));
    } else if (!thin.volumes.has(saved) && !findSnapshot(thin, from))
      await fetchSnapshot(cluster, from, saved, send);
  }
  // A pool that fills up during the shutdown gives up the version, which would leave the guest locked.
  const made = change.disks.flatMap(({ saved, from }) => {
    const origin = from === undefined || thin.volumes.has(saved) ? undefined : findSnapshot(thin, from);
    return origin ? ({ origin, name: thin.lvNameOf(saved), as: "scratch" } as const) : [];
  });
  await unblockPoolsOf(
    node,
    made.map(({ origin }) => origin),
  );
  await snapshotLvs(node, made);
  if (isDiscarding(change)) await removeFarClones(cluster, change, await readThin(node));
}

/** Nothing is removed before all of it has arrived. */
async function moveSaved(cluster: Cluster, change: DataSwitch, from: PveNode, saved: string, send: Send) {
  const thin = await readThin(from);
  const parts = partsOf(thin, saved);
  await unmountVolume(from, thin, saved);
  await assertClosed(from, parts);
  const named = parts.flatMap((part) => [...thin.volumes].filter(([, lv]) => lv === part));
  // The disk goes first, so that its snapshots can build on it.
  for (const [name, lv] of named.toReversed()) {
    if (!lv.isReadOnly) await sealLv(from, lv);
    if (lv.name.startsWith(SNAPSHOT_PREFIX)) await tagLv(from, lv, { add: [`tmx.guid=${snapshotGuid(lv)}`] });
    await send(from, name, name);
  }
  if (!(await readThin(await cluster.node(change.node))).volumes.has(saved)) {
    if (!change.disks.some((one) => one.saved === saved)) return;
    throw switchFailure(change, `${shownName(saved)} is missing on ${from.name}`);
  }
  await removeLvs(from, parts);
  await moveSavedDisk(cluster.here, saved, change.node);
}

/** The guest's node gives up its snapshot of the replica when its pool fills. The caller notices if no node has it. */
async function fetchSnapshot(cluster: Cluster, guid: string, clone: string, send: Send): Promise<void> {
  const found = await findElsewhere(cluster, guid, clone);
  const [name] = [...(found?.thin.volumes ?? [])].find(([, lv]) => lv === found?.lv) ?? [];
  if (found && name !== undefined) await send(found.node, name, clone);
}

/** Removes the clones that have kept a point on another node until it had arrived. */
async function removeFarClones(cluster: Cluster, change: DataSwitch, own: ThinNode): Promise<void> {
  const arrived = change.disks.filter(({ saved }) => own.volumes.has(saved));
  for (const node of (await cluster.nodes(await onlineNames(cluster.here))).values()) {
    if (node.name === change.node) continue;
    const { volumes } = await readThin(node);
    await removeLvs(
      node,
      arrived.flatMap(({ saved }) => volumes.get(saved) ?? []),
    );
  }
}
