import { basename } from "node:path/posix";
import { usableState } from "../host/state-file.ts";
import type { Part } from "../parts/part.ts";
import { createEmptyDirectory } from "../placement/placeholders.ts";
import { ADJUSTMENTS_STATE } from "../state/records/adjustments.ts";
import { EMPTY_DIRECTORY, MIRRORS_PATH } from "../storage-tools/mirror-names.ts";

/** HA or the owner may move a container with a placeholder to any node, where Proxmox would otherwise refuse its start. */
export const emptyDirectoryPart: Part = {
  id: "empty-directory",
  title: "the empty directory for mount points that a failover has left out",
  async plan({ cluster: { here } }) {
    const records = usableState(ADJUSTMENTS_STATE, await here.text(ADJUSTMENTS_STATE.path))?.records ?? [];
    const isUsed = records.some(({ adjustments }) =>
      adjustments.some(({ value }) => value?.startsWith(`${EMPTY_DIRECTORY},`)),
    );
    const isDue = isUsed && !(await here.list(MIRRORS_PATH)).includes(basename(EMPTY_DIRECTORY));
    const step = { title: `create ${EMPTY_DIRECTORY}`, do: createEmptyDirectory };
    return { steps: isDue ? [step] : [], isBookkeeping: true };
  },
};
