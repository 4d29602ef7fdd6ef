/** Lets a failover and its test start guests from an older point than their replica's last sync. */

import { obstacleOf, reasonOf } from "../../../errors.ts";
import { endSwitch } from "../../../model/activity/pauses.ts";
import { hasBreakableLock } from "../../../model/activity/rules.ts";
import type { Cluster } from "../../../model/cluster.ts";
import type { Left, Placed } from "../../../model/placement/assess.ts";
import { readFailovers } from "../../../model/records/failover-file.ts";
import type { FailoverRecord } from "../../../model/records/failovers.ts";
import { readSavedConfig, saveConfig } from "../../../model/records/saved-configs.ts";
import { readOpenSwitches } from "../../../model/records/switches.ts";
import { choosePoint, explainChoice, findVersion } from "../../../model/versions/choose.ts";
import { readVersions } from "../../../model/versions/list.ts";
import { planSwitch } from "../../../model/versions/plan-switch.ts";
import type { DiskVersion, Version, Versions } from "../../../model/versions/version.ts";
import { readSetup } from "../../../pve/guests/guest.ts";
import { prepareStart, switchDisks } from "../../make-live.ts";

/**
 * Finds the point that `word` means for each guest on its new node. A guest without one must not start from its replica.
 * Without `word`, only a replica whose last sync broke off has to go back, and no other one is read.
 */
export async function withPoints<T extends Placed>(
  cluster: Cluster,
  placed: readonly T[],
  word: string | undefined,
) {
  const wanted = placed.filter(
    ({ source }) => word !== undefined || (source.kind === "replica" && source.isUneven),
  );
  const changed = new Map<T, T>();
  const left: Left[] = [];
  for (const [node, own] of Map.groupBy(wanted, (one) => one.node)) {
    const ids = own.map(({ guest }) => guest.id);
    const found = await readVersions(cluster, ids, { only: node });
    for (const planned of own) {
      const { guest } = planned;
      const error = await obstacleOf(async () =>
        changed.set(planned, await withPoint(cluster, found, planned, word)),
      );
      // Disks from two times are better than a guest that stays off, and the plan mentions them.
      if (error && word !== undefined)
        left.push({ guest, why: `on ${node}, ${reasonOf(error)} (${error.fix})` });
    }
  }
  const starting = placed.filter((one) => !left.some(({ guest }) => guest === one.guest));
  return { placed: starting.map((one) => changed.get(one) ?? one), left };
}

async function withPoint<T extends Placed>(
  cluster: Cluster,
  found: Versions<DiskVersion>,
  planned: T,
  word: string | undefined,
): Promise<T> {
  const { guest, node } = planned;
  const own = found.points.filter((one) => one.guest === guest.id && !one.saved && one.on.includes(node));
  const snapshots = own.filter(({ snapshot }) => snapshot);
  const point = word === undefined ? own.find(hasPartialSync) : choosePoint(snapshots, guest.id, word);
  // A hibernated VM keeps its lock.
  if (!point || (word === undefined && guest.settings.has("vmstate"))) return planned;
  const plan = await planSwitch(cluster, { ...guest, home: node }, point, found, false);
  const remarks =
    word === undefined
      ? ["its disks go back to the last complete run, and what arrived later is saved"]
      : [...explainChoice(word, point), ...plan.remarks.map((line) => line.replace("!! ", ""))];
  return { ...planned, point, copiedMs: point.timeMs, remarks: [...planned.remarks, ...remarks] };
}

function hasPartialSync(version: Version): boolean {
  return version.kind === "replica" && version.hasPartialSync;
}

/** Takes a guest that has been reassigned back to a snapshot, or to its last complete sync. It can be repeated. */
export async function goBackAfterFailover(
  cluster: Cluster,
  record: FailoverRecord,
  snapshot: string,
  onProgress: (message: string) => void,
): Promise<void> {
  const config = await cluster.config();
  const guest = await readSetup(config, record.guest);
  let change = (await readOpenSwitches(config))
    .filter((one) => one.kind === "restore")
    .find((one) => one.guest === guest.id && (one.snapshot ?? one.point) === snapshot);
  if (!change) {
    const isItsResult = ({ guest: id, cause, takenMs, copiedMs }: FailoverRecord) =>
      id === guest.id && cause === "restore" && takenMs >= record.takenMs && copiedMs === record.copiedMs;
    const mayBeThere = guest.settings.get("parent") === snapshot || !guest.sections.has(snapshot);
    if (mayBeThere && (await readFailovers(cluster.here)).some(isItsResult)) return;
    const { found, point } = await findVersion(cluster, guest.id, guest.home, snapshot);
    if (point.kind === "replica" && !point.hasPartialSync) return;
    // The failover has paused the jobs and taken the guest from HA, and it starts the guest itself.
    change = (await planSwitch(cluster, { ...guest, ha: undefined }, point, found, false)).change;
    if (hasBreakableLock(guest)) await cluster.guests.unlock(await cluster.node(guest.home), guest);
  }
  if (change.stage !== "switched") await switchDisks(cluster, change, onProgress);
  // What the failed node has belongs to the later configuration too.
  const later = await readSavedConfig(cluster.here, change);
  if (later !== undefined) await saveConfig(cluster.here, record, later);
  await prepareStart(cluster, change);
  await endSwitch(cluster, guest.id);
}
