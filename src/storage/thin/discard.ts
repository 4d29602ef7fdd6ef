/** What a switch takes in a thin pool, and how a restore that does not keep the present state frees the room for it. */

import type { Cluster } from "../../cluster/cluster.ts";
import type { SpaceNeed } from "../../cluster/storages/space.ts";
import { onlineNames } from "../../pve/membership.ts";
import type { PveNode } from "../../pve/nodes.ts";
import { readFailovers } from "../../state/records/failover-file.ts";
import { nameOf } from "../../state/records/failovers.ts";
import { type DataSwitch, isDiscarding, switchFailure } from "../../state/records/switches.ts";
import { freedBy } from "../../storage-tools/lvm/freed.ts";
import type { Lv } from "../../storage-tools/lvm/list.ts";
import { removeLvs, snapshotLvs } from "../../storage-tools/lvm/lvm.ts";
import { isThin, RESTORING_PREFIX, shownName } from "../../storage-tools/volume-names.ts";
import type { SwitchNeeds } from "../driver.ts";
import { assertClosed } from "./clones.ts";
import { findSnapshot, versionDisksIn } from "./inventory.ts";
import { PARTIAL_PREFIX, partialName, versionsIn } from "./layout.ts";
import { familyOf, meter } from "./next-sync.ts";
import { readThin, type ThinNode } from "./pools.ts";
import { deleteVersion, lvOf, type StoredVersion, storeOf } from "./store.ts";

/** A node's copy of a snapshot, or else the clone that `discardPresent` has made of it there. */
export async function findElsewhere(cluster: Cluster, guid: string, clone: string) {
  for (const node of (await cluster.nodes(await onlineNames(cluster.here))).values()) {
    const thin = await readThin(node);
    const lv = findSnapshot(thin, guid) ?? thin.volumes.get(clone);
    if (lv) return { node, thin, lv };
  }
  return undefined;
}

/** Clones take nothing, so only what another node has to send counts. */
export async function switchNeeds(cluster: Cluster, change: DataSwitch): Promise<SwitchNeeds> {
  const node = await cluster.node(change.node);
  const thin = await readThin(node);
  const doomed = isDiscarding(change) ? doomedLvs(thin, change) : [];
  const own = versionDisksIn(thin).filter(({ lv }) => !doomed.some(({ uuid }) => uuid === lv.uuid));
  const saved = (await readFailovers(cluster.here, change.guest))
    .flatMap((one) => (nameOf(one) === change.source ? one.savedDisks : []))
    .filter((one) => isThin(one.dataset) && one.node !== node.name);
  const arriving: SpaceNeed[] = [];
  let isIncomplete = false;
  for (const { volume, saved: clone, from } of change.disks) {
    if (thin.volumes.has(clone) || (from !== undefined && findSnapshot(thin, from))) continue;
    const holder = saved.find(({ dataset }) => dataset === clone)?.node;
    const source = holder
      ? await readSaved(await cluster.node(holder), clone)
      : await findElsewhere(cluster, from ?? "", clone);
    if (!source?.lv) continue;
    const { lv } = source;
    const similar = own.filter((one) => one.volume === volume);
    const bases = similar.flatMap(({ guid }) => findSnapshot(source.thin, guid) ?? []);
    const others = familyOf(source.thin, change.guest).filter(({ uuid }) => uuid !== lv.uuid);
    const measure = meter(source.node);
    const whole = measure.ask(lv, others);
    const deltas = bases.map((base) =>
      measure.ask(
        lv,
        others.filter(({ uuid }) => uuid !== base.uuid),
      ),
    );
    await measure.read();
    isIncomplete ||= similar.length > 0 && bases.length === 0;
    arriving.push({ dataset: volume, bytes: Math.min(...[whole, ...deltas].map(({ bytes }) => bytes)) });
  }
  const taken = change.disks.map(({ volume }) => ({ dataset: volume, bytes: 0 }));
  const gone = [...doomed, ...unfinishedCopies(thin, change)];
  return { arriving, isIncomplete, taken: [...taken, ...(await freedNeeds(node, thin, change, gone))] };
}

/** What an interrupted run has brought is either continued or deleted. */
function unfinishedCopies({ volumes }: ThinNode, { guest, disks }: DataSwitch): Lv[] {
  const clones = `${PARTIAL_PREFIX}${RESTORING_PREFIX}${guest}-`;
  return [...volumes].flatMap(([name, lv]) =>
    lv.name.startsWith(clones) || disks.some(({ saved }) => partialName(saved) === name) ? lv : [],
  );
}

async function readSaved(node: PveNode, name: string) {
  const thin = await readThin(node);
  return { node, thin, lv: thin.volumes.get(name) };
}

async function freedNeeds(node: PveNode, thin: ThinNode, change: DataSwitch, doomed: readonly Lv[]) {
  const disks = doomed.length > 0 ? change.disks : [];
  const needs: SpaceNeed[] = [];
  for (const [, [first]] of Map.groupBy(
    disks,
    ({ volume }) => thin.placeOf(volume).vg + thin.placeOf(volume).pool,
  )) {
    if (!first) continue;
    const { vg, pool } = thin.placeOf(first.volume);
    const [bytes = 0] = await freedBy(node, { vg, name: pool }, [doomed]);
    needs.push({ dataset: first.volume, bytes: -bytes });
  }
  return needs;
}

/** The later versions share their data with the present disks, which would free nothing alone. */
function laterVersions(thin: ThinNode, { guest, sinceMs, disks }: DataSwitch): StoredVersion[] {
  return versionsIn(storeOf(thin).lvs, guest).filter(
    (one) => one.timeMs > sinceMs && !one.disks.some(({ guid }) => disks.some(({ from }) => from === guid)),
  );
}

function doomedLvs(thin: ThinNode, change: DataSwitch): Lv[] {
  return [
    ...change.disks.flatMap(({ volume }) => thin.volumes.get(volume) ?? []),
    ...laterVersions(thin, change).flatMap(({ disks }) => disks.map(({ lv }) => lvOf(lv))),
  ];
}

/** The guest is off and locked. A point on another node first gets a clone there, which no full pool gives up. */
export async function discardPresent(cluster: Cluster, change: DataSwitch): Promise<void> {
  const node = await cluster.node(change.node);
  const thin = await readThin(node);
  for (const { volume, saved, from = "" } of change.disks) {
    if (thin.volumes.has(saved) || findSnapshot(thin, from)) continue;
    const source = await findElsewhere(cluster, from, saved);
    if (!source) throw switchFailure(change, `no node that answers has the data for ${shownName(volume)}`);
    if (!source.thin.volumes.has(saved))
      await snapshotLvs(source.node, [
        { origin: source.lv, name: source.thin.lvNameOf(saved), as: "sealed" },
      ]);
  }
  const disks = change.disks.flatMap(({ volume }) => thin.volumes.get(volume) ?? []);
  await assertClosed(node, disks);
  await deleteVersion(node, ...laterVersions(thin, change));
  await removeLvs(node, disks);
}
