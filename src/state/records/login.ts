import { z } from "zod";
import type { StateFile } from "../../host/state-file.ts";

const FILE = "/var/lib/tailmox/login.json";

/** The values become part of a command that doctor advises, so they must need no quoting. */
const word = z.string().regex(/^[\w.:/@%[\]-]+$/);

const loginJson = z.object({
  /** It is absent for Tailscale's own control server. */
  loginServer: word.optional(),
  tag: word,
});

/** How `tailmox up` has logged this host in. Tailscale itself forgets that in `tailscale logout`. */
export type Login = z.output<typeof loginJson>;

export const LOGIN_STATE: StateFile<Login> = {
  path: FILE,
  schema: loginJson,
  records: "the control server and the tag of this host's login",
  fix: `delete it, after which doctor can no longer name them after a logout: rm ${FILE}`,
};
