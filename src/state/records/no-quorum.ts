import { isIP } from "node:net";
import { z } from "zod";
import type { Reader } from "../../host/host.ts";
import { line } from "../../host/json.ts";
import { type StateFile, usableState } from "../../host/state-file.ts";
import { nodeName } from "../../pve/membership.ts";

/** With the setting "tagged", only guests with this Proxmox tag start without quorum. */
export const START_TAG = "tailmox-start-without-quorum";
/** A guest with this tag never starts without quorum by itself. */
export const WAIT_TAG = "tailmox-wait-for-quorum";

export const START_UNIT = "tailmox-start-guests.service";
/** Proxmox's own start of the guests at boot. */
export const GUESTS_UNIT = "pve-guests.service";
/** The parts that make a node follow the setting. */
export const START_PARTS = ["start-without-quorum", "needed-guests"];
export const UNFIT_PROBLEM = "start-without-quorum-unfit";

const storedNeed = z.object({
  guest: z.string().regex(/^\d{1,9}$/),
  /** The node that needs it. The entry stays when the guest is failed over. */
  node: nodeName,
  /** Such as "the gateway 192.168.1.1 is guest 100 (router) of this host". */
  reason: line,
  /** The address at which the node uses it. A guess has none. */
  usedAt: line.optional(),
  isRouter: z.boolean(),
  /** It was recognized by its name, and not by its MAC address. */
  isGuess: z.boolean().optional(),
});
export type RecordedNeed = z.output<typeof storedNeed>;

/** Up to commit 8f9cf9ed, the address was recorded only in the reason. */
const neededJson = storedNeed.transform((need): RecordedNeed => {
  const usedAt = need.usedAt ?? need.reason.split(" ").find((word) => isIP(word));
  return usedAt === undefined ? need : { ...need, usedAt };
});

const NEEDED_FILE = "/etc/pve/tailmox-needed-guests.json";

/** It is stored because it can be seen only while the guest runs, and matters when it does not. */
export const NEEDED_STATE: StateFile<{ neededGuests: RecordedNeed[] }> = {
  path: NEEDED_FILE,
  schema: z.object({ neededGuests: z.array(neededJson) }),
  records: "which guests a node needs to reach the other nodes",
  fix: `rm ${NEEDED_FILE}; each node records its guests again within 5 minutes`,
};

/** Without the record, a router merely waits like any other guest. */
export async function readNeeded(here: Reader, node = here.name): Promise<string[]> {
  const needs = usableState(NEEDED_STATE, await here.text(NEEDED_STATE.path))?.neededGuests ?? [];
  return needs.filter((need) => need.node === node).map(({ guest }) => guest);
}
