import { formatGuests } from "../../format.ts";
import type { Reader } from "../../host/host.ts";
import { usableState } from "../../host/state-file.ts";
import { BACKUP_COPIES_STATE, COPIES_STORAGE } from "../../state/records/backup-copies.ts";

/** What becomes of the copies of backups when a node goes. The remaining nodes then adjust the jobs by themselves. */
export async function copiesLostWith(here: Reader, node: string): Promise<string[]> {
  const copies =
    usableState(BACKUP_COPIES_STATE, await here.text(BACKUP_COPIES_STATE.path))?.backupCopies ?? [];
  const received = copies.flatMap(({ guest, to }) => (to === node ? guest : []));
  const sent = copies.filter(({ from, last }) => from === node && last);
  return [
    ...(received.length > 0
      ? [
          `The backups of ${formatGuests(received)} are no longer copied to ${node}. They go to another node at another site. If there is none, tailmox's backup job ends, and the last archives stay.`,
        ]
      : []),
    ...[...Map.groupBy(sent, ({ to }) => to)].map(
      ([to, own]) =>
        `The last backups of ${formatGuests(own.map(({ guest }) => guest))} stay in the storage ${COPIES_STORAGE} on ${to}, until you delete them.`,
    ),
  ];
}
