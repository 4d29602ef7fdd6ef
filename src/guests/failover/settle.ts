/**
 * Makes /etc/pve agree with the outcome of each dispute (disputes.ts). As in a failover, the record and the disabled jobs
 * come before the move. The failover service then stops the other instance and saves its data.
 */

import { reasonOf } from "../../errors.ts";
import { unix } from "../../host/unix-text.ts";
import { takeFromHa } from "../../model/activity/pauses.ts";
import type { Cluster } from "../../model/cluster.ts";
import { saveConflict } from "../../model/merge/conflicts.ts";
import { withoutTaskLock } from "../../model/merge/guest-config.ts";
import { mergeFile, mergeMovedGuest } from "../../model/merge/merge-file.ts";
import { UNDO } from "../../model/records/failover-file.ts";
import { knows } from "../../model/splits/decisions.ts";
import type { Period } from "../../model/splits/periods.ts";
import { recordStaleInstance } from "../../model/splits/stale-instance.ts";
import { movePveFile, updatePveFile } from "../../pve/files/write.ts";
import { isMeantToRun } from "../../pve/guests/guest.ts";
import { type Dispute, type Instance, runs } from "./disputes.ts";
import { updateRouter } from "./routers.ts";

export async function settleDisputes(
  cluster: Cluster,
  period: Period,
  disputes: readonly Dispute[],
): Promise<void> {
  for (const dispute of disputes) await recordLoser(cluster, period, dispute);
  const moving = disputes.flatMap(({ lost, current, lostWins }) =>
    lostWins && current && current.home !== lost.home ? current : [],
  );
  // An HA stack without a master does nothing to the guests either, and must not keep them running twice.
  await takeFromHa(cluster, moving).catch((error: unknown) => console.error(reasonOf(error)));
  for (const dispute of disputes) await writeConfig(cluster, period, dispute);
  for (const { lost, lostWins } of disputes)
    if (lostWins) await cluster.guests.hasArrived(lost.id, lost.home);
}

async function recordLoser(cluster: Cluster, { nodes }: Period, { base, lost, current, lostWins }: Dispute) {
  if (!current || current.home === lost.home) return;
  const [winner, loser] = lostWins ? [lost, current] : [current, lost];
  // A router that returns gets the configuration that its own side has had last.
  await updateRouter(cluster, { guest: loser.id, node: loser.home }, { config: loser.text });
  const config = await cluster.config();
  const isLoserRunning = await runs(cluster, loser);
  // A guest may have been migrated while it was off.
  const isMigration = lostWins && nodes.includes(loser.home);
  const mustStart =
    lostWins &&
    (isLoserRunning || (!isMigration && isMeantToRun({ ...winner, ha: current.ha }))) &&
    (await hasMissedItsStart(cluster, winner));
  const haState = lostWins ? current.ha : undefined;
  const isDecided = !knows(base.decision, winner.decision) && !isMigration;
  // Otherwise this was an ordinary migration or a recovery by HA, and the holds find whatever it has left behind.
  if (!config.members.has(loser.home) || !(isDecided || mustStart || haState || (lostWins && isLoserRunning)))
    return;
  const sinceMs = (loser.decision ?? winner.decision)?.madeOn.timeMs;
  await recordStaleInstance(cluster, { winner, loser, sinceMs, mustStart, haState });
}

/** A node that booted into the other side's /etc/pve did not know that the guest was its own. */
async function hasMissedItsStart(cluster: Cluster, guest: Instance): Promise<boolean> {
  if (!(await cluster.isOnline(guest.home)) || (await runs(cluster, guest))) return false;
  return !(await cluster.guests.wasStartedSinceBoot(await cluster.node(guest.home), guest));
}

/** These name the hardware of one node. */
const NODE_BOUND = unix(/^(?:hostpci|usb|dev|serial|parallel|virtiofs)\d+:.*\n/gm);

/** The winner's configuration with the other side's changes, and whether some of them do not fit. */
function mergeConfigs(base: Instance, winner: Instance, other: Instance | undefined) {
  const text = withoutTaskLock(winner.text, base.text);
  if (!other || withoutTaskLock(other.text, base.text) === base.text) return { text, hasConflict: false };
  if (other.home === winner.home) return mergeFile(winner.path, base.text, other.text, text);
  // A failover adjusts the configuration to its own target.
  if (!knows(base.decision, other.decision)) return { text, hasConflict: other.text !== text };
  const portable = (one: Instance) => one.text.replace(NODE_BOUND, "");
  const merged = mergeMovedGuest(winner.path, portable(base), portable(other), text);
  const hasOtherHardware = !Bun.deepEquals(base.text.match(NODE_BOUND), other.text.match(NODE_BOUND));
  return { text: merged.text, hasConflict: merged.hasConflict || hasOtherHardware };
}

async function writeConfig(cluster: Cluster, { id }: Period, { base, lost, current, lostWins }: Dispute) {
  const [winner, other] = lostWins && current?.home !== lost.home ? [lost, current] : [current, lost];
  const { text = winner?.text, hasConflict = true } = winner ? mergeConfigs(base, winner, other) : {};
  if (hasConflict && other) {
    const why = winner
      ? `the guest continues on ${winner.home}, where some of these changes do not apply`
      : "the guest has been deleted";
    await saveConflict(cluster, { id, nodes: [other.home], path: other.path, text: other.text, why });
  }
  if (
    !winner ||
    text === undefined ||
    (winner === current && text === withoutTaskLock(current.text, base.text))
  )
    return;
  const replace = (now: string | undefined) => {
    if (now !== current?.text) throw new Error(`the configuration of ${winner.title} has just changed`);
    return text;
  };
  const to = `/etc/pve/${winner.path}`;
  await cluster.here.change(
    { what: `keep ${winner.title} on ${winner.home}`, undo: UNDO, action: { verb: "put back", object: to } },
    async (writer) => {
      if (current && current !== winner) await movePveFile(writer, `/etc/pve/${current.path}`, to, replace);
      else await updatePveFile(writer, to, replace);
    },
  );
}
