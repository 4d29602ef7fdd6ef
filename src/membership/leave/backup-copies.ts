import type { Reader } from "../../host/host.ts";
import type { Step } from "../../host/step.ts";
import { stopUnit } from "../../host/unit.ts";
import { ARCHIVES_STAY } from "../../model/backup-job.ts";
import { BACKUP_HOOK, COPIES_UNIT, INCOMING_PATH } from "../../model/records/backup-copies.ts";
import { discardCopy } from "../../storage/archives/rsync.ts";
import { copiesLostWith } from "../remove/backup-copies.ts";

/** own-part.ts drops the backup jobs. The script goes last, because it tells a second run that work is left. */
export async function planEndOfCopies(
  here: Reader,
  node: string,
): Promise<{ steps: Step[]; warnings: string[] }> {
  const lost = await copiesLostWith(here, node);
  if ((await here.text(BACKUP_HOOK)) === undefined) return { steps: [], warnings: lost };
  const step: Step = {
    name: "backup copies",
    title: "stop copying backups, and delete the unfinished copies",
    usually: "usually 1 s",
    async do(host) {
      await host.change({ what: `stop ${COPIES_UNIT}`, undo: "nothing" }, (writer) =>
        stopUnit(writer, COPIES_UNIT),
      );
      await discardCopy(host, INCOMING_PATH);
      await host.change({ what: `remove ${BACKUP_HOOK}`, undo: "nothing" }, (writer) =>
        writer.remove(BACKUP_HOOK),
      );
      return "done";
    },
  };
  const own = `tailmox no longer backs up the guests of ${node}, or copies their backups to another site. ${ARCHIVES_STAY}`;
  return { steps: [step], warnings: [own, ...lost] };
}
