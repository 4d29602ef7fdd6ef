import { dirname } from "node:path/posix";
import type { Cluster } from "../../cluster/cluster.ts";
import { reasonOf } from "../../errors.ts";
import type { Host } from "../../host/host.ts";
import { mapPerNode } from "../../host/limit.ts";
import { isMasked } from "../../host/mask.ts";
import { startService } from "../../host/service.ts";
import { because } from "../../host/unattended.ts";
import { unix } from "../../host/unix-text.ts";
import { LOCAL_CONF } from "../../pve/corosync/files.ts";
import { thinPoolsOf } from "../../pve/guests/storage.ts";
import { parseMembers } from "../../pve/membership.ts";
import type { ClusterConfig, PveNode } from "../../pve/nodes.ts";
import { hasCurrentFiles } from "../../quorum/splits/current-files.ts";
import { editFailovers, readFailovers, readOpenFailovers } from "../../state/records/failover-file.ts";
import { type Failover, type FailoverRecord, isOpen, nameOf } from "../../state/records/failovers.ts";
import { REPLICATED_FILE } from "../../state/records/hold-units.ts";
import type { HeldGuest } from "../../state/records/holds.ts";
import { readOpenSwitches } from "../../state/records/switches.ts";
import { driver } from "../../storage/disks.ts";
import { guestOfDisk, parseVolume, shownName } from "../../storage-tools/volume-names.ts";
import { findForeignInstances } from "../instances.ts";
import { withdrawConfirmations } from "../plan/confirmed.ts";
import { readOwnRouters, returnRouters } from "../return-router.ts";
import { SERVICE } from "../service-unit.ts";
import { listCopies, retiredIn } from "./deleted/copies.ts";
import { dropEarlier, handleDeleted } from "./deleted/handle.ts";
import { noticeRestore } from "./deleted/restored.ts";
import { NOT_MERGED, openRecords, type Pending, reconcile } from "./reconcile.ts";
import { startRound } from "./round.ts";

/*
 * Only the storage knows for certain what a node has not replicated, because another partition can overwrite the records.
 *
 * 1. src/holds/protect.sh takes a snapshot with a hold of the replicated volumes at boot, on loss of quorum,
 *    when a guest changes its node without a migration, and when another node's guest is deleted or restored. No
 *    replication run can roll a volume back past a hold.
 * 2. It then starts src/services/compare.ts, which first puts back what /etc/pve has lost in a split (../after-split/). Its
 *    passes set the volumes of deleted guests aside (deleted/), and hand each guest with a hold to `reconcile`.
 * 3. `reconcile` releases the holds, or opens a record.
 * 4. service.ts works through the record (see ../failover.ts). It releases the holds only in the stage "saved".
 *
 * On LVM-thin there are no holds. A disk of another node's guest is itself the mark, and stays until it has been saved.
 *
 * If a record is lost at any stage, the holds are still there, and step 2 opens a new one. If it is lost after the data
 * has been saved, `adoptSaved` finds the saved datasets by their names.
 */

/** Returns the guests whose holds stay, or undefined when there is nothing left to do. */
export async function comparePass(cluster: Cluster): Promise<HeldGuest[] | undefined> {
  const { here } = cluster;
  const known = (await here.text(REPLICATED_FILE)) ?? "";
  const usesThin = known.split("\n").includes("thin");
  const pools = [...known.matchAll(unix(/^pool (.+)$/gm))].map(([, one = ""]) => one);
  const toCompare = await readProtected(here, pools);
  const members = parseMembers((await here.text("/etc/pve/.members").catch(() => "")) ?? "");
  if (members && !members.cluster && (await here.text(LOCAL_CONF)) === undefined) {
    for (const [guest, own] of toCompare)
      await because("nothing replicates to a standalone host", () =>
        driver.zfsGuard.release(here, { guest, pools: own }),
      );
    return undefined;
  }
  const hasFormerGuests = retiredIn(await listCopies(here)).size > 0;
  // A failed search must neither delay the protected guests nor end the loop.
  let mustSearchAgain = false;
  let hasRouters = false;
  try {
    if (members?.cluster?.quorate) mustSearchAgain = await addSecondInstances(cluster, pools, toCompare);
    hasRouters = members !== undefined && (await readOwnRouters(cluster)).length > 0;
  } catch (error) {
    console.error(reasonOf(error));
    mustSearchAgain = true;
  }
  const all = (state: HeldGuest["state"], reason: string) =>
    [...toCompare.keys()].map((guest) => ({ guest, isOwn: false, state, reason }));
  if (members?.cluster?.quorate && toCompare.size === 0) await ensureServiceRuns(here);
  if (!members?.cluster?.quorate || !(await hasCurrentFiles(cluster)))
    return toCompare.size === 0 &&
      !mustSearchAgain &&
      !usesThin &&
      !hasRouters &&
      !hasFormerGuests &&
      !(await hasSavedData(here, pools))
      ? undefined
      : all("waiting", members?.cluster?.quorate ? NOT_MERGED : "the node has no quorum");
  const records: Failover[] = [];
  const round = startRound(cluster);
  // Trouble with LVM must not keep the holds of the guests on ZFS.
  const onThin = async (work: (config: ClusterConfig) => Promise<void>) => {
    try {
      if (usesThin) await work(await round.config());
    } catch (error) {
      console.error(reasonOf(error));
      mustSearchAgain = true;
    }
  };
  await onThin(async (config) => {
    for (const [guest, own] of await driver.findLeftOver(config, here))
      toCompare.set(guest, [...(toCompare.get(guest) ?? []), ...own]);
  });
  const held = await returnRouters(round);
  for (const { guest } of held) toCompare.delete(guest);
  // This node is back and keeps its guests. The node that ran its failover may be offline now, and must not use the
  // owner's old confirmation in a later outage.
  await withdrawConfirmations(cluster, here.name).catch((error: unknown) => console.error(reasonOf(error)));
  const copies = await listCopies(here);
  const deleted = [...copies].flatMap(([guest, { former }]) => (former.length > 0 ? [guest] : []));
  const changed = [...copies].flatMap(([guest, { earlier }]) => (earlier.length > 0 ? [guest] : []));
  const guests = new Set([
    ...toCompare.keys(),
    ...[...deleted, ...changed].filter((id) => !held.some(({ guest }) => guest === id)),
  ]);
  const unfinished = new Set(deleted);
  await mapPerNode([...guests], async (guest) => {
    try {
      const node = await round.node(here.name);
      const outcome = copies.has(guest) ? await handleDeleted(round, node, guest, pools) : "done";
      if (outcome === "done") unfinished.delete(guest);
      if (outcome === "compare") mustSearchAgain = true;
      const own =
        toCompare.get(guest) ??
        (outcome === "compare" ? poolsOf(await namesIn(node, pools), guest) : undefined);
      const config = await round.config();
      let pending: Pending | undefined;
      if (typeof outcome === "object") pending = outcome;
      else if (own) pending = await reconcile(round, config, node, guest, own);
      // `handleDeleted` has already checked the `deleted` guests for a restore.
      if (pending?.record && !deleted.includes(guest))
        pending = (await noticeRestore(round, node, guest, pools)) ?? pending;
      if (!pending && changed.includes(guest)) pending = await dropEarlier(round, node, guest, pools);
      if (!pending) return;
      const { record, ...why } = pending;
      if (record) records.push(record);
      held.push({ guest, isOwn: config.homes.get(guest) === here.name, ...why });
    } catch (error) {
      console.error(`guest ${guest}: ${reasonOf(error)}`);
      held.push({ guest, isOwn: false, state: "failed", reason: reasonOf(error) });
    }
  });
  await openRecords(round, records).catch((error: unknown) => {
    console.error(reasonOf(error));
    for (const [index, one] of held.entries())
      if (records.some(({ guest }) => guest === one.guest))
        held[index] = { ...one, state: "failed", reason: reasonOf(error) };
  });
  await adoptSaved(cluster, pools, unfinished);
  await onThin((config) => adoptSaved(cluster, thinPoolsOf(config), unfinished));
  await ensureServiceRuns(here);
  // protect.sh does not start this service while it runs, so the pass looks again for what has appeared meanwhile: a hold
  // that was taken or renamed, or the configuration of a deleted guest.
  if (held.length > 0 || mustSearchAgain || (await readProtected(here, pools)).size > 0) return held;
  return retiredIn(await listCopies(here)).isSubsetOf(retiredIn(copies)) ? undefined : held;
}

/** Returns the pools in which each guest has a hold. */
async function readProtected(here: PveNode, pools: readonly string[]): Promise<Map<string, string[]>> {
  const volumes = await driver.read(here, (await namesIn(here, pools)).filter(guestOfDisk));
  const names = [...volumes.values()].flatMap(({ name, isProtected }) => (isProtected ? name : []));
  const byGuest = Map.groupBy(names, (name) => guestOfDisk(name) ?? "");
  return new Map([...byGuest].map(([guest, own]) => [guest, poolsOf(own, guest)]));
}

/**
 * A guest that is not replicated has no hold, but `reconcile` has to stop its second instance all the same. Returns whether
 * this node runs a guest of another node that is off there, which becomes a second instance if that node starts it.
 */
async function addSecondInstances(
  cluster: Cluster,
  pools: readonly string[],
  toCompare: Map<string, string[]>,
) {
  const instances = await findForeignInstances(cluster, [...toCompare.keys()]);
  const twice = instances.filter(({ runsTwice }) => runsTwice);
  const names = twice.length > 0 ? await namesIn(cluster.here, pools) : [];
  for (const { id } of twice) toCompare.set(id, poolsOf(names, id));
  return twice.length < instances.length;
}

function poolsOf(datasets: readonly string[], guest: string): string[] {
  return [...new Set(datasets.filter((name) => guestOfDisk(name) === guest).map(dirname))];
}

async function namesIn(here: PveNode, pools: readonly string[]): Promise<string[]> {
  return (await driver.names(here, pools)).filter((name) => pools.includes(dirname(name)));
}

async function hasSavedData(here: PveNode, pools: readonly string[]): Promise<boolean> {
  return (await namesIn(here, pools)).some((name) => parseVolume(name)?.savedMs);
}

/**
 * Creates records for the saved datasets whose record has been lost. It passes over the `unfinished` guests, because the
 * record of a deleted guest lists no dataset until all of them have been set aside.
 */
async function adoptSaved(
  cluster: Cluster,
  pools: readonly string[],
  unfinished: ReadonlySet<string>,
): Promise<void> {
  const { here } = cluster;
  const isListed = (records: readonly FailoverRecord[], name: string, dataset: string) =>
    records.some(
      (one) =>
        nameOf(one) === name &&
        (isOpen(one) || one.savedDisks.some((disk) => disk.node === here.name && disk.dataset === dataset)),
    );
  // The records are read before the datasets, because a deletion removes the dataset before its record.
  const before = await readFailovers(here);
  const datasets = (await namesIn(here, pools)).filter((name) => parseVolume(name)?.savedMs !== undefined);
  if (datasets.length === 0) return;
  // A restore or an undo lists its former disks once it has exchanged all of them. `doctor` reports a damaged file.
  const switches = await readOpenSwitches(await cluster.config()).catch(() => []);
  for (const dataset of datasets) {
    const { guest, savedMs: takenMs } = parseVolume(dataset) ?? {};
    if (guest === undefined || takenMs === undefined || unfinished.has(guest)) continue;
    const name = nameOf({ guest, takenMs });
    if (switches.some((one) => one.stage === "switching" && nameOf(one) === name)) continue;
    if (isListed(before, name, dataset)) continue;
    const scope = { guest, takenMs, pools: [], otherPools: [...pools] };
    const found = (await driver.listSaved([here], scope)).filter((one) => one.dataset === dataset);
    const copiedMs = (await driver.read(here, [dataset])).get(dataset)?.originMs || takenMs;
    await editFailovers(here, `list ${shownName(dataset)} again`, (records) => {
      if (isListed(records, name, dataset)) return records;
      const record: FailoverRecord = records.find((one) => nameOf(one) === name) ?? {
        ...{ ...scope, copiedMs, fromNode: here.name, serviceNode: here.name },
        ...{ cause: "detected", stage: "closed", jobs: [], savedDisks: [] },
      };
      const savedDisks = [...record.savedDisks, ...found];
      return [...records.filter((one) => one !== record), { ...record, savedDisks }];
    });
  }
}

/** The service removes itself when it finds no work, which may have been just before a record was opened. */
export async function ensureServiceRuns(here: Host): Promise<void> {
  const hasWork = (await readOpenFailovers(here)).some((one) => one.serviceNode === here.name);
  if (!hasWork || (await isMasked(here, SERVICE.unit))) return;
  const { exitCode, stdout } = await here.run(["systemctl", "is-active", SERVICE.unit], {
    timeoutMs: 10_000,
  });
  // A start would make a stop or a restart fail that is in progress, as during an update.
  if (exitCode !== 0 && stdout.trim() !== "deactivating") await startService(here, SERVICE);
}
