import { z } from "zod";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import { type StateFile, usableState } from "../../host/state-file.ts";

const FILE = "/var/lib/tailmox/created.json";

const createdJson = z.object({
  cluster: z.string(),
  /** The command that created it. */
  by: z.string(),
  /** ISO 8601. */
  at: z.string(),
  /** The directory of the configuration backup. It is set only while the cluster is being dissolved. */
  dissolving: z.string().optional(),
});

export const CREATED_STATE: StateFile<z.output<typeof createdJson>> = {
  path: FILE,
  schema: createdJson,
  indent: 1,
  records: "that tailmox created this node's cluster, and whether it has begun to dissolve it",
  fix:
    `if pvecm status shows the cluster as you expect it, the record is no longer needed: rm ${FILE}. ` +
    "Otherwise first restore the newest dissolve-TIME backup; see tailmox help recovery",
};

/** Whether `tailmox up` created this cluster within the last hour, by this host's clock. */
export async function isYoung(
  reader: Pick<Reader, "text">,
  cluster: string,
  now = clock.now(),
): Promise<boolean> {
  // Only a young cluster may be dissolved, so "no" is the safe answer if the record is unreadable.
  const created = usableState(CREATED_STATE, await reader.text(FILE));
  if (created?.cluster !== cluster) return false;
  const ageMs = now - Date.parse(created.at);
  // The clocks of two hosts differ by seconds. One that is minutes ahead is wrong, and proves nothing.
  return ageMs > -60_000 && ageMs < 3_600_000;
}
