import type { Reader } from "../../host/host.ts";
import type { Step } from "../../host/step.ts";
import { BACKUP_HOOK } from "../../state/records/backup-copies.ts";
import { endCopying } from "../../storage/archives/end-copying.ts";
import { ARCHIVES_STAY } from "../../storage/archives/jobs.ts";
import { copiesLostWith } from "../remove/backup-copies.ts";

/** own-part.ts drops the backup jobs. */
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
    do: (host) => endCopying(host).then(() => "done"),
  };
  const own = `tailmox no longer backs up the guests of ${node}, or copies their backups to another site. ${ARCHIVES_STAY}`;
  return { steps: [step], warnings: [own, ...lost] };
}
