import { z } from "zod";
import type { StateFile } from "../../host/state-file.ts";

const FILE = "/var/lib/tailmox/web-mode.json";

/** "auto" means that nobody has chosen a mode. */
export const webMode = z.enum(["serve", "cert", "none", "auto"], "expected serve, cert, none or auto");
export type WebMode = z.output<typeof webMode>;

const webJson = z.object({
  mode: webMode,
  /** `up` has chosen it, and it is not yet among the cluster's settings. */
  isNew: z.boolean(),
});

/**
 * The mode on which this host has last acted. It is outside /etc/pve, because a host may be in no cluster yet, and a join
 * replaces that directory.
 */
export const WEB_STATE: StateFile<z.output<typeof webJson>> = {
  path: FILE,
  schema: webJson,
  records: "the access mode of this host's web interface",
  fix: "choose the mode again: tailmox up --web MODE",
};
