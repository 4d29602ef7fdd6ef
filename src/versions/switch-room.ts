/** Whether a switch fits into the pools of its node, and what the owner can do if it does not. */

import { dirname } from "node:path/posix";
import type { Cluster } from "../cluster/cluster.ts";
import { RoomError } from "../cluster/storages/space.ts";
import { obstacleOf } from "../errors.ts";
import { size } from "../format.ts";
import { type DataSwitch, isDiscarding, type RestoreSwitch } from "../state/records/switches.ts";
import { driver } from "../storage/disks.ts";
import { refusal } from "../storage/driver.ts";
import { bytesOf } from "../storage/replicas.ts";
import { SNAPSHOT_BYTES } from "../storage-tools/pool.ts";
import { isThin } from "../storage-tools/volume-names.ts";
import { assertIntake, type Intake, makeIntake, type Wording, waysOn } from "./intake.ts";

/** Only a snapshot can take the place of a discarded state. Saved data is exchanged with it. */
function canDiscard({ kind, source, disks }: DataSwitch): boolean {
  return kind === "restore" && source === undefined && disks.every(({ from }) => from !== undefined);
}

/** The same restore, without saving the present state. Throws E_RESTORE_POINT. */
export function asDiscarding(change: RestoreSwitch): RestoreSwitch {
  if (!canDiscard(change))
    throw refusal(
      "saved data is exchanged with the present state, which therefore cannot be discarded first",
      `leave out --accept-risk discard-present, and delete the former state afterwards: tailmox restore ${change.of} ${change.point}`,
    );
  // A thin volume is deleted, whereas a dataset is rolled back and stays the origin of its successor.
  const disks = change.disks.map((one) => (isThin(one.volume) ? { ...one, origin: undefined } : one));
  return { ...change, disks, discard: "pending" };
}

export function besideAdvice(guest: string, point: string): string {
  return `start the point as a second guest, on the node that has it: tailmox restore ${guest} ${point} --as NEWID`;
}

function wordingOf(change: DataSwitch, isSent: boolean): Wording {
  if (change.kind === "undo") {
    const ways = [`fail back with its present data: tailmox failback ${change.node} ${change.guest}`];
    return { what: `the original data of guest ${change.guest}`, ways, needed: change.source };
  }
  const { of, point } = change;
  const discard = `delete the present state instead of saving it: tailmox restore ${of} ${point} --accept-risk discard-present`;
  const mayDiscard = canDiscard(change) && !isDiscarding(change);
  return {
    what: `the point ${point}${isDiscarding(change) ? "" : " beside the present state"}`,
    needed: change.source,
    ways: [...(mayDiscard ? [discard] : []), ...(isSent ? [besideAdvice(of, point)] : [])],
  };
}

async function intakeOf(cluster: Cluster, change: DataSwitch) {
  const { arriving, isIncomplete, taken } = await driver.switchNeeds(cluster, change);
  const isSent = bytesOf(arriving) > SNAPSHOT_BYTES;
  // An upper limit refuses nothing, except where it is too late for that once the transfer knows better.
  const counted = isIncomplete && !isDiscarding(change) ? [] : arriving;
  const intake: Intake = {
    node: change.node,
    purpose: isSent ? "command" : "rescue",
    needs: [...counted, ...taken],
    spared: change.disks.flatMap(({ from, origin }) => [from ?? [], origin ?? []].flat()),
  };
  return {
    intake,
    wording: wordingOf(change, isSent),
    sentBytes: isSent ? bytesOf(arriving) : 0,
    isIncomplete,
  };
}

/** Returns what the plan has to say about the space. Throws E_COPY_ROOM. */
export async function assertSwitchFits(cluster: Cluster, change: DataSwitch) {
  const { intake, wording, sentBytes, isIncomplete } = await intakeOf(cluster, change);
  const givingWay = await assertIntake(cluster, intake, wording);
  const isOpen = isIncomplete && !isDiscarding(change);
  const deletesPoints = isOpen || givingWay.length > 0;
  if (sentBytes === 0) return { remarks: givingWay, deletesPoints };
  const sent = `Up to ${size(sentBytes)} has to be sent to ${change.node} first, and takes that much there.`;
  const unknown = "Restore points there may give way. If that is not enough, the guest stays as it is.";
  return { remarks: [isOpen ? `${sent} ${unknown}` : sent, ...givingWay], deletesPoints };
}

/** Checks again, and deletes the points that give way. Throws E_COPY_ROOM. */
export async function makeRoomForSwitch(cluster: Cluster, change: DataSwitch): Promise<void> {
  const { intake, wording } = await intakeOf(cluster, change);
  await makeIntake(cluster, intake, wording);
}

/** Adds the ways on to the refusal of a transfer, which knows nothing of the command. */
export async function withWaysOn(
  cluster: Cluster,
  change: DataSwitch,
  send: () => Promise<void>,
): Promise<void> {
  const error = await obstacleOf(send);
  if (!error) return;
  if (error.code !== "E_COPY_ROOM") throw error;
  const place = { node: change.node, pool: dirname(change.disks[0]?.volume ?? "") };
  const fix = await waysOn(cluster, place.node, place.pool, wordingOf(change, true));
  throw new RoomError(place, error.message, { likely: error.likely, fix });
}
