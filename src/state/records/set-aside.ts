import { z } from "zod";
import type { StateFile } from "../../host/state-file.ts";

export const SET_ASIDE = "/var/lib/tailmox/periods/set-aside";

const setAsideJson = z.object({
  /** The IDs of the periods whose copies are in the same directory, oldest first. */
  periods: z.array(z.string().regex(/^[\w.-]+$/)),
  /** The guests that were created or moved in them. */
  guests: z.array(z.string().regex(/^\d+$/)),
});
export type SetAside = z.output<typeof setAsideJson>;

export const SET_ASIDE_STATE: StateFile<SetAside> = {
  path: `${SET_ASIDE}/index.json`,
  schema: setAsideJson,
  records: "the changes that /etc/pve has lost, and that wait for your decision",
  fix: `to give up those changes, run on that node: mv ${SET_ASIDE} /root/`,
};
