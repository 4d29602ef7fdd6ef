/**
 * Notices that the settings file has been deleted, which switches most protection off without a sign. Each node keeps a
 * copy for that. It never puts the copy back by itself, because the owner may have meant to start afresh.
 */

import { usableState } from "../../host/state-file.ts";
import type { Part, PartStep } from "../../parts/part.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import type { Problem } from "../../state/problem.ts";
import { DELETED_SETTINGS, SETTINGS_COPY, SETTINGS_STATE } from "../../state/records/settings.ts";

/** It must run before any part that stores a setting, and thereby creates the file again. */
export const deletedSettingsPart: Part = {
  id: "deleted-settings",
  title: "the copy of deleted settings",
  async plan({ cluster: { here }, node, settings }) {
    const [text, copy, kept] = await Promise.all([
      readPveFile(here, SETTINGS_STATE.path),
      here.text(SETTINGS_COPY),
      here.text(DELETED_SETTINGS),
    ]);
    // After a second deletion, the first copy is still the one with the owner's settings.
    const deleted = kept ?? (text === undefined ? copy : undefined);
    if (deleted === undefined) return { steps: [] };
    const former = Object.entries(usableState(SETTINGS_STATE, deleted)?.settings ?? {});
    const isBack = text !== undefined && former.every(([key, value]) => settings.texts.get(key) === value);
    if (isBack) return { steps: [saving(DELETED_SETTINGS, undefined)], isBookkeeping: true };
    return {
      steps: kept === undefined ? [saving(DELETED_SETTINGS, deleted)] : [],
      isBookkeeping: true,
      problems: [problemOf(node, kept === undefined)],
    };
  },
};

/** It runs last, so that the copy has what the other parts have stored. */
export const settingsCopyPart: Part = {
  id: "settings-copy",
  title: "the copy of the settings",
  async plan({ cluster: { here } }) {
    const [text, copy, kept] = await Promise.all([
      readPveFile(here, SETTINGS_STATE.path),
      here.text(SETTINGS_COPY),
      here.text(DELETED_SETTINGS),
    ]);
    const isUsable = usableState(SETTINGS_STATE, text) !== undefined;
    const wanted = isUsable ? text : text === undefined && kept !== undefined ? undefined : copy;
    return { steps: wanted === copy ? [] : [saving(SETTINGS_COPY, wanted)], isBookkeeping: true };
  },
};

function saving(path: string, text: string | undefined): PartStep {
  const title = `${text === undefined ? "remove" : "write"} ${path}`;
  return {
    title,
    do: (here) =>
      here.change({ what: title, undo: "nothing" }, (writer) =>
        text === undefined ? writer.remove(path) : writer.write(path, text, 0o600),
      ),
  };
}

/** `doctor` may see it before the timer has set the copy aside. */
function problemOf(node: string, isFresh: boolean): Problem {
  const apply = "tailmox config apply --yes";
  const first = isFresh ? `${apply}; ` : "";
  return {
    id: "settings-deleted",
    level: "danger",
    members: [node],
    subjects: [`file:${SETTINGS_STATE.path}`],
    what: `the cluster's settings have been deleted, and ${node} has a copy of them`,
    why: "The defaults apply instead, with which new guests are not replicated, and there are no new restore points, backup copies or tests.",
    fix:
      `to restore them, on ${node}: ${first}cp ${DELETED_SETTINGS} ${SETTINGS_STATE.path}; ${apply}. ` +
      `To do without them, on ${node}: ${first}rm ${DELETED_SETTINGS}`,
  };
}
