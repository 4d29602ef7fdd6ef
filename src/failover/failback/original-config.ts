import { leftOutOn } from "../../cluster/guests/left-out.ts";
import { UserError } from "../../errors.ts";
import type { Reader } from "../../host/host.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { settingsIn, withSettings } from "../../pve/guests/edit-config.ts";
import { configPath, type GuestSetup } from "../../pve/guests/guest.ts";
import { isUidTaken } from "../../pve/guests/taken-uids.ts";
import { uidOf } from "../../pve/guests/uid.ts";
import { type AdjustmentRecord, withChanges } from "../../state/records/adjustments.ts";

/** A failover does not record `cipassword` and `sshkeys`, and `parent` and `lock` describe a past state. */
const NOT_RESTORED = ["cipassword", "sshkeys", "parent", "lock"];

/** The present configuration with the settings that the guest had before its failover from `node`. Throws E_MOVE. */
export async function readOriginalConfig(
  here: Reader,
  records: readonly AdjustmentRecord[],
  guest: GuestSetup,
  node: string,
): Promise<string> {
  const present = await readPveFile(here, configPath(guest, guest.home));
  if (present === undefined) {
    throw new UserError("E_MOVE", `${guest.title} cannot return to ${node}`, {
      likely: "its configuration has just moved",
      fix: "run the same command again",
    });
  }
  const original = records.findLast((one) => one.guest === guest.id && one.node === node)?.original;
  if (!original) return present;
  const keys = Object.keys({ ...settingsIn(present), ...original }).filter(
    (key) => !NOT_RESTORED.includes(key),
  );
  const inSnapshots = leftOutOn(records, guest, node)?.changes.filter(({ section }) => section !== undefined);
  const former = { settings: new Map(Object.entries(original)) };
  // A uid that the guest has been given since stays, unless it had one before.
  const hadUid = uidOf(former) !== undefined && !(await isUidTaken(here, guest.id, former));
  const restored = keys.filter((key) => key !== "meta" || hadUid);
  return withChanges(
    withSettings(present, new Map(restored.map((key) => [key, original[key]]))),
    inSnapshots ?? [],
  );
}
