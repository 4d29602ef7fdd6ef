import { z } from "zod";
import type { StateFile } from "../../host/state-file.ts";
import type { AttemptLog } from "./attempts.ts";

/** Values are stored as they were typed, and checked when they are used, so that those of a later release survive. */
const settingsJson = z.object({ settings: z.record(z.string(), z.string()).default({}) });
export type StoredSettings = z.infer<typeof settingsJson>;

const SETTINGS_FILE = "/etc/pve/tailmox-settings.json";

export const SETTINGS_STATE: StateFile<StoredSettings> = {
  path: SETTINGS_FILE,
  schema: settingsJson,
  indent: 2,
  records: "the cluster's settings",
  fix: `correct the file, or give up the settings and enter them again with tailmox config set: mv ${SETTINGS_FILE} /root/`,
};

/** Each node's copy of the last usable settings file, and where it keeps that copy once the file has been deleted. */
export const SETTINGS_COPY = "/var/lib/tailmox/settings.json";
export const DELETED_SETTINGS = "/var/lib/tailmox/deleted-settings.json";

/** Only root can read /etc/pve/priv. The web server's group can read the rest of /etc/pve. */
const SECRETS_FILE = "/etc/pve/priv/tailmox-secrets.json";

export const SECRETS_STATE: StateFile<StoredSettings> = {
  path: SECRETS_FILE,
  schema: settingsJson,
  indent: 2,
  records: "the cluster's secret settings, such as webhook URLs",
  fix: `correct the file, or give up these settings and enter them again with tailmox config set: rm ${SECRETS_FILE}`,
};

const attemptJson = z.object({
  /** The sites and the online nodes afterwards. Any change is a reason to measure again. */
  situation: z.string(),
  atMs: z.number(),
  /** How many attempts in a row have ended in this situation. */
  count: z.number(),
});

const DETECTION_FILE = "/run/tailmox-sites.json";

/** It keeps the timer from probing all nodes every few minutes for a site that cannot be detected. */
export const SITE_DETECTION_STATE: StateFile<AttemptLog> = {
  path: DETECTION_FILE,
  schema: attemptJson.transform(
    ({ situation, ...last }): AttemptLog => ({ attempts: { [situation]: { ...last, cause: "failed" } } }),
  ),
  // Only the latest situation is stored.
  encode({ attempts }) {
    const [situation, last] = Object.entries(attempts).at(-1) ?? [];
    return { situation, atMs: last?.atMs, count: last?.count };
  },
  records: "the last detection that left a site unknown",
  fix: `rm ${DETECTION_FILE}`,
};
