import { z } from "zod";
import type { StateFile } from "../../host/state-file.ts";

const RUNNING_FILE = "/etc/pve/tailmox-running.json";

/** What the guest's node has last seen. An entry stays with its guest when that moves to another node. */
const entryJson = z.object({ guest: z.string().regex(/^\d{1,9}$/), isRunning: z.boolean() });
export type GuestPower = z.output<typeof entryJson>;

export const RUNNING_STATE: StateFile<{ guestPower: GuestPower[] }> = {
  path: RUNNING_FILE,
  schema: z.object({ guestPower: z.array(entryJson) }),
  // A power failure may leave it empty while it is being created.
  mayBeEmpty: true,
  records: "which of the guests that do not start at boot are running",
  fix: `run mv ${RUNNING_FILE} /root/. Each node records its guests again within 5 minutes`,
};
