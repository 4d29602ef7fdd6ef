import type { Cluster } from "../cluster/cluster.ts";
import { moveGuestsAtBoot } from "../membership/rename/rename.ts";

/** tailmox-rename.service exists while a host is being renamed. src/membership/rename/rename.ts installs it. */
export function continueRename({ here }: Cluster): Promise<void> {
  return moveGuestsAtBoot(here);
}
