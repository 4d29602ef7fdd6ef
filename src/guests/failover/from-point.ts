/** Lets a failover and its test start guests from an older point than their replica's last sync. */

import { reasonOf, UserError } from "../../errors.ts";
import { endSwitch } from "../../model/activity/pauses.ts";
import { hasBreakableLock } from "../../model/activity/rules.ts";
import type { Cluster } from "../../model/cluster.ts";
import type { Left, Placed } from "../../model/placement/assess.ts";
import { readFailovers } from "../../model/records/failover-file.ts";
import type { FailoverRecord } from "../../model/records/failovers.ts";
import { readSavedConfig, saveConfig } from "../../model/records/saved-configs.ts";
import { readOpenSwitches } from "../../model/records/switches.ts";
import { choosePoint, explainChoice } from "../../model/versions/choose.ts";
import { readPoints } from "../../model/versions/list.ts";
import { planSwitch, planToSnapshot } from "../../model/versions/plan-switch.ts";
import type { Point } from "../../model/versions/version.ts";
import { readSetup } from "../../pve/guests/guest.ts";
import { prepareStart, switchDisks } from "../make-live.ts";

/** Finds the point that `word` means for each guest on its new node. A guest without one must not start from its replica. */
export async function withPoints<T extends Placed>(cluster: Cluster, placed: readonly T[], word: string) {
  const ids = placed.map(({ guest }) => guest.id);
  const { points, trees } = await readPoints(cluster, ids, true);
  const result: { placed: (T & { point: Point; copiedMs: number })[]; left: Left[] } = {
    placed: [],
    left: [],
  };
  for (const planned of placed) {
    const { guest, node } = planned;
    try {
      const own = points.filter(
        ({ guest: id, saved, snapshot, disks }) =>
          id === guest.id &&
          !saved &&
          snapshot &&
          disks.some(({ copies }) => copies.some((one) => one.node === node)),
      );
      const point = choosePoint(own, guest.id, word);
      const { remarks } = await planSwitch(
        cluster,
        { ...guest, home: node },
        point,
        new Map([[node, trees.get(node) ?? new Map()]]),
        false,
      );
      const ofDisks = remarks
        .filter((line) => !line.includes("does not answer"))
        .map((line) => line.replace("!! ", ""));
      result.placed.push({
        ...planned,
        point,
        copiedMs: point.timeMs,
        remarks: [...planned.remarks, ...explainChoice(word, point), ...ofDisks],
      });
    } catch (error) {
      if (!(error instanceof UserError)) throw error;
      result.left.push({ guest, why: `on ${node}, ${reasonOf(error)} (${error.fix})` });
    }
  }
  return result;
}

/** Takes a guest that has been reassigned back to a snapshot. It can be repeated. */
export async function goBackAfterFailover(
  cluster: Cluster,
  record: FailoverRecord,
  snapshot: string,
  onProgress: (message: string) => void,
): Promise<void> {
  const config = await cluster.config();
  const guest = await readSetup(config, record.guest);
  let change = (await readOpenSwitches(config)).find(
    (one) => one.guest === guest.id && one.restore?.snapshot === snapshot,
  );
  if (!change) {
    const isItsResult = ({ guest: id, cause, takenMs, copiedMs }: FailoverRecord) =>
      id === guest.id && cause === "restore" && takenMs >= record.takenMs && copiedMs === record.copiedMs;
    const mayBeThere = guest.settings.get("parent") === snapshot || !guest.sections.has(snapshot);
    if (mayBeThere && (await readFailovers(cluster.here)).some(isItsResult)) return;
    // The failover has paused the jobs and taken the guest from HA, and it starts the guest itself.
    change = await planToSnapshot(cluster, { ...guest, ha: undefined }, snapshot);
    if (hasBreakableLock(guest)) await cluster.guests.unlock(await cluster.node(guest.home), guest);
  }
  if (change.stage !== "switched") await switchDisks(cluster, change, onProgress);
  // What the failed node has belongs to the later configuration too.
  const later = await readSavedConfig(cluster.here, change);
  if (later !== undefined) await saveConfig(cluster.here, record, later);
  await prepareStart(cluster, change);
  await endSwitch(cluster, guest.id);
}
