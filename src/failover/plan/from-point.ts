/** Lets a failover and its test start guests from an older point than their replica's last sync. */

import { endExchange, endSwitch } from "../../activity/pauses.ts";
import { hasBreakableLock } from "../../activity/rules.ts";
import type { Cluster } from "../../cluster/cluster.ts";
import { versionAt } from "../../directories/points.ts";
import { obstacleOf, reasonOf } from "../../errors.ts";
import { withoutMark } from "../../format.ts";
import type { Left, Placed } from "../../placement/assess.ts";
import { readSetup } from "../../pve/guests/guest.ts";
import type { PveNode } from "../../pve/nodes.ts";
import type { SettingChange } from "../../state/records/adjustments.ts";
import { readFailovers } from "../../state/records/failover-file.ts";
import { type FailoverRecord, nameOf } from "../../state/records/failovers.ts";
import { readSavedConfig, saveConfig } from "../../state/records/saved-configs.ts";
import { readOpenSwitches } from "../../state/records/switches.ts";
import { choosePoint, explainChoice, findVersion } from "../../versions/choose.ts";
import { readVersions, replicaName } from "../../versions/list.ts";
import { planSwitch } from "../../versions/plan-switch.ts";
import { parseTime } from "../../versions/times.ts";
import type { DiskVersion, Versions } from "../../versions/version.ts";
import { prepareStart, switchDisks } from "../make-live.ts";
import { withMirrorUses } from "./directories.ts";

/** Finds the point that `word` means for each guest on its new node. A guest without one must not start from its replica. */
export async function withPoints<T extends Placed & { readonly changes: readonly SettingChange[] }>(
  cluster: Cluster,
  all: readonly T[],
  word: string,
) {
  const placed: T[] = [];
  const left: Left[] = [];
  const ids = all.map(({ guest }) => guest.id);
  const byNode = new Map<string, Versions<DiskVersion>>();
  for (const planned of all) {
    const { guest, node } = planned;
    const found = byNode.get(node) ?? (await readVersions(cluster, ids, { only: node }));
    byNode.set(node, found);
    const error = await obstacleOf(async () => {
      const own = found.points.filter(
        (one) => one.guest === guest.id && one.snapshot && !one.saved && one.on.includes(node),
      );
      const point = choosePoint(own, guest.id, word);
      const plan = await planSwitch(cluster, { ...guest, home: node }, point, found, false);
      const remarks = [...planned.remarks, ...explainChoice(word, point), ...plan.remarks.map(withoutMark)];
      placed.push({
        ...withMirrorsAt(planned, parseTime(word)?.untilMs ?? point.timeMs),
        point,
        copiedMs: point.timeMs,
        remarks,
      });
    });
    if (error) left.push({ guest, why: `on ${node}, ${reasonOf(error)} (${error.fix})` });
  }
  return { placed, left };
}

/** Guests that share a directory get the same version of it, as long as `timeMs` is the same. */
function withMirrorsAt<T extends Placed & { readonly changes: readonly SettingChange[] }>(
  planned: T,
  timeMs: number,
): T {
  return withMirrorUses(planned, (use) => {
    const version = versionAt(use.versions, timeMs) ?? use.versions[0] ?? use.version;
    return version === use.version ? use : { ...use, version, timeMs: version.timeMs };
  });
}

/** Takes a guest that has been reassigned back to a snapshot, or to its last complete sync. It can be repeated. */
export async function goBackAfterFailover(
  cluster: Cluster,
  record: FailoverRecord,
  snapshot: string,
  onProgress: (message: string) => void,
): Promise<void> {
  const guest = await readSetup(await cluster.config(), record.guest);
  let change = await readBegun(cluster, guest.id, snapshot);
  if (!change) {
    // Only the order of the records says which came later, because their times are from the clocks of different nodes.
    const records = await readFailovers(cluster.here, guest.id);
    const position = records.findIndex((one) => nameOf(one) === nameOf(record));
    const isItsResult = ({ cause, copiedMs }: FailoverRecord, index: number) =>
      index > position && cause === "restore" && copiedMs === record.copiedMs;
    const mayBeThere = guest.settings.get("parent") === snapshot || !guest.sections.has(snapshot);
    if (mayBeThere && records.some(isItsResult)) return;
    const { found, point } = await findVersion(cluster, guest.id, guest.home, snapshot);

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

async function readBegun(cluster: Cluster, guest: string, name: string) {
  return (await readOpenSwitches(await cluster.config()))
    .filter((one) => one.kind === "restore")
    .find((one) => one.guest === guest && (one.snapshot ?? one.point) === name);
}

/**
 * Makes the replica live if a later sync has reached only some disks. Disks from two times are better than a guest that
 * stays off, so this returns why it cannot, and throws only once the exchange has begun.
 */
export async function dropPartialSync(
  cluster: Cluster,
  record: FailoverRecord,
  node: PveNode,
): Promise<string | undefined> {
  const name = replicaName(node.name);
  const read = async () => readSetup(await cluster.config(), record.guest);
  try {
    if (!(await readBegun(cluster, record.guest, name))) {
      const { point } = await findVersion(cluster, record.guest, node.name);
      if (
        point.kind !== "replica" ||
        !point.hasPartialSync ||
        (await cluster.guests.isRunning(node, await read()))
      )
        return undefined;
      if (point.wasUsed) return "they were written to after the last sync";
      if ((await read()).settings.has("vmstate")) return "it is hibernated";
    }
    await goBackAfterFailover(cluster, record, name, () => undefined);
    return undefined;
  } catch (error) {
    const begun = await readBegun(cluster, record.guest, name);
    if (begun && (await read()).settings.get("lock") === "rollback") throw error;
    if (begun) await endExchange(cluster, begun, "cancelled");
    return begun?.stage === "switched" ? undefined : reasonOf(error);
  }
}
