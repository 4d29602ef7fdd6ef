/** Ends the copying of backups on one node: when the setting is switched off, in `leave`, and in the package's removal. */

import type { Host, Reader } from "../../host/host.ts";
import { routinely } from "../../host/unattended.ts";
import { stopUnit } from "../../host/unit.ts";
import type { PartStep } from "../../parts/part.ts";
import {
  BACKUP_HOOK,
  type BackupCopy,
  COPIES_UNIT,
  INCOMING_PATH,
} from "../../state/records/backup-copies.ts";
import { discardCopy } from "../../storage-tools/rsync/rsync.ts";

/** Deletes the unfinished copies on this node, except those of the `expected` guests. */
export async function discardSteps(here: Reader, expected: readonly BackupCopy[]): Promise<PartStep[]> {
  return (await here.list(INCOMING_PATH))
    .filter((id) => /^\d+$/.test(id) && !expected.some(({ guest }) => guest === id))
    .map((id) => ({
      title: `delete the unfinished copy of a backup of guest ${id}`,
      do: (host) =>
        routinely("the guest's backups are no longer copied here", () =>
          discardCopy(host, `${INCOMING_PATH}/${id}`),
        ),
    }));
}

/** Other nodes may go on sending the `expected` copies. The script goes last, because it tells a second run that work is left. */
export async function endCopying(here: Host, expected: readonly BackupCopy[] = []): Promise<void> {
  await routinely("its backups are no longer copied", () =>
    here.change({ what: `stop ${COPIES_UNIT}`, undo: "nothing" }, (writer) => stopUnit(writer, COPIES_UNIT)),
  );
  for (const step of await discardSteps(here, expected)) await step.do(here, () => undefined);
  await here.change({ what: `remove ${BACKUP_HOOK}`, undo: "nothing" }, (writer) =>
    writer.remove(BACKUP_HOOK),
  );
}
