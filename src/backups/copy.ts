/** Brings one archive to a node at another site. It may be killed at any moment, and derives its next step from the files. */

import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import { size } from "../format.ts";
import { clock } from "../host/clock.ts";
import type { Host } from "../host/host.ts";
import { routinely } from "../host/unattended.ts";
import { haveSameMarks, marksOf } from "../pve/guests/identity.ts";
import { ARCHIVES_PATH, type BackupCopy, INCOMING_PATH } from "../state/records/backup-copies.ts";
import { readSettings } from "../state/settings/settings.ts";
import { withAdmission } from "../storage/admission/admission.ts";
import { ownRate } from "../storage/admission/link.ts";
import { leastOf } from "../storage/archives/space.ts";
import { type Archive, type Label, listArchives } from "../storage-tools/rsync/archives.ts";
import { assertIntact, copyArchive, discardCopy, isBasisFor } from "../storage-tools/rsync/rsync.ts";
import { claimRoom, readRoom } from "./claim-space.ts";
import { adoptArchives, isOfGuest, labelAsNewest, readMarks, stayOf } from "./labels.ts";
import { isAtHome, readCopies, updateCopy } from "./promises.ts";
import { deleteArchive, deleteCrowding, surplusAmong } from "./retention.ts";
import type { Waiting } from "./waiting.ts";

/** Returns false if `mustStop` has ended it. Throws E_COPY_ROOM, E_COPY_FAILED or E_MEMBER_UNREACHED. */
export async function sendArchive(
  cluster: Cluster,
  waiting: Waiting,
  to: Host,
  mustStop: () => Promise<boolean>,
): Promise<boolean> {
  const { guest, copy, archive, isEarlier } = waiting;
  const isThere = (all: readonly Archive[]) =>
    all.some(({ name, bytes }) => name === archive.name && bytes === archive.bytes);
  const marks = archive.label?.marks ?? (await readMarks(cluster.here, copy.storage, archive));
  const before = await adoptArchives(to, guest.id);
  const mayBeOutdated =
    isEarlier && copy.sending !== archive.name && before.some((one) => isOfGuest(one, guest));
  const isAnothers = !haveSameMarks(marks, marksOf(guest));
  if (isAnothers || (mayBeOutdated && !isThere(before))) {
    const why = isAnothers ? "it is of another guest" : `${to.name} may have a newer one`;
    console.log(`${archive.name} is not copied, because ${why}.`);
    await updateCopy(cluster, copy, (stored) => ({ ...afterSuccess(stored), passedOver: archive.name }));
    return true;
  }
  let sentBytes: number | undefined = 0;
  if (!isThere(before)) {
    const label = { marks, timeMs: archive.timeMs, stay: archive.label?.stay ?? stayOf(copy) };
    sentBytes = await transfer(cluster, waiting, to, label, mustStop);
    if (sentBytes === undefined) return false;
    console.log(
      `Copied ${archive.name} to ${to.name}, and sent ${size(sentBytes)} for its ${size(archive.bytes)}.`,
    );
  }
  const there = await listArchives(to, ARCHIVES_PATH);
  if (!isThere(there)) {
    throw new UserError("E_COPY_FAILED", `${to.name} does not list the copy of ${archive.name}`, {
      likely: "it was deleted just now",
      fix: `on ${to.name}: ls -l ${ARCHIVES_PATH}`,
    });
  }
  for (const old of surplusAmong(there).filter((one) => isOfGuest(one, guest) && one.name !== archive.name))
    await deleteArchive(to, old, "a newer backup of the guest has arrived");
  const received = (await readCopies(cluster)).filter((one) => one.to === to.name || one.guest === guest.id);
  await deleteCrowding(cluster, to, received);
  const { name, bytes, serial } = archive;
  const last = { archive: name, bytes, sentBytes, atMs: clock.now(), serial };
  await updateCopy(cluster, copy, (stored) => ({
    ...afterSuccess(stored),
    to: to.name,
    last,
    passedOver: undefined,
  }));
  return true;
}

function afterSuccess(stored: BackupCopy): Partial<BackupCopy> {
  return { sending: undefined, ...(!isAtHome(stored) && { obstacle: undefined }) };
}

async function transfer(
  cluster: Cluster,
  { guest, copy, archive }: Waiting,
  to: Host,
  label: Omit<Label, "serial">,
  mustStop: () => Promise<boolean>,
): Promise<number | undefined> {
  const { here: from } = cluster;
  const work = `${INCOMING_PATH}/${copy.guest}`;
  const discard = () => routinely("there is no room for it", () => discardCopy(to, work));
  const there = await listArchives(to, ARCHIVES_PATH);
  const previous = there.findLast((one) => isOfGuest(one, guest) !== false);
  const basis = previous && isBasisFor(previous, archive) ? previous : undefined;
  // Each copy is replaced only by a complete one, so a further guest must leave room for that.
  const reserve = previous ? 0 : Math.max(archive.bytes, ...there.map(({ bytes }) => bytes));
  const begin = () => claimRoom(cluster, to, archive.bytes + reserve);
  // To resume, the receiver builds a second basis. Without room for that, the copy starts again from the first one.
  const resume = () =>
    claimRoom(cluster, to, archive.bytes + (basis?.bytes ?? 0)).catch(async (error: unknown) => {
      if (!lacksRoom(error)) throw error;
      await discard();
      await begin();
    });
  await ((await to.list(INCOMING_PATH)).includes(copy.guest) ? resume() : begin());
  const measured = copy.sending !== archive.name && { unpackedBytes: await assertIntact(from, archive) };
  const moved = to.name !== copy.to && { to: to.name, last: undefined };
  await updateCopy(cluster, copy, () => ({ sending: archive.name, ...moved, ...measured }));
  await labelAsNewest(to, archive.name, label);

  const isShort = async () => leastOf(await readRoom(cluster, to)) < 0;
  const watch = async () => {
    if (!(await isShort())) return mustStop();
    throw new UserError("E_COPY_ROOM", `${to.name} has run short of space during the copy of a backup`, {
      likely: "something else has taken the space meanwhile",
      fix: "tailmox doctor",
    });
  };
  const request = {
    ...({ from, to, guest: copy.guest, kind: "backup" } as const),
    leftBytes: (basis && copy.last?.sentBytes) || archive.bytes,
    ownMbit: await ownRate(cluster, await readSettings(from), from.name, to.name),
  };
  return withAdmission(request, ({ pace }) =>
    copyArchive({ from, to, archive, basis, work, folder: ARCHIVES_PATH, pace, mustStop: watch }),
  ).catch(async (error: unknown) => {
    if (await isShort().catch(() => false)) await discard();
    throw error;
  });
}

export function lacksRoom(error: unknown): boolean {
  return error instanceof UserError && error.code === "E_COPY_ROOM";
}
