import type { Reader } from "../../host/host.ts";
import { detail } from "../../host/plan.ts";
import { isInstalledProgram } from "../../host/program.ts";
import { isOutdated, type Service, updateService } from "../../host/service.ts";
import { isActiveOrMasked, unitPath } from "../../host/unit.ts";
import type { RequestedPart } from "../../parts/part.ts";
import { THIN_JOBS_FILE } from "../../pve/files/job-files.ts";
import { percentOf } from "../../space/limits.ts";
import { parseQueue, QUEUE_FILE } from "../../state/records/initial-syncs.ts";
import { REPLICAS_STATE } from "../../state/records/replicas.ts";
import { THIN_UNIT } from "../../state/records/thin-pools.ts";
import { THIN_PREFIX } from "../../storage-tools/volume-names.ts";

export const GIVE_UP_NOTE =
  `A full thin pool stops its guests. From ${percentOf("history")} %, tailmox deletes older restore points. ` +
  `At ${percentOf("sync")} %, syncs into the pool wait, and a pool in which guests run gives up its points. ` +
  `At ${percentOf("guests")} %, that pool also gives up points from before an unusual change, sync snapshots, ` +
  "and replicas whose guest's node has the same data. tailmox never deletes saved data.";

export const FULL_POOL = detail(
  GIVE_UP_NOTE,
  `A full thin pool stops its guests. From ${percentOf("history")} %, tailmox deletes restore points, and at last replicas (tailmox help space).`,
);

export const THIN_SERVICE: Service = {
  unit: THIN_UNIT,
  command: "copy --thin",
  description: "replicates guests on LVM-thin, and watches the space in thin pools",
  isResident: true,
};

/** Keeps that service running with the installed release. The service removes itself when it has nothing to watch. */
export const thinPart: RequestedPart = {
  id: "thin",
  title: "the replication of LVM-thin",
  stepName: "replication of LVM-thin",
  isLocal: true,
  unit: THIN_SERVICE.unit,
  why: "it runs the jobs, and deletes tailmox's own snapshots before they can fill a thin pool",
  async plan({ cluster: { here }, isRequested }) {
    const { unit } = THIN_SERVICE;
    const isInstalled = (await here.text(unitPath(unit))) !== undefined;
    if (!isInstalled && !isRequested && !(await hasThinWork(here).catch(() => false))) return { steps: [] };
    if (isInstalled && (await isActiveOrMasked(here, unit)) && !(await isOutdated(here, THIN_SERVICE)))
      return { steps: [] };
    const step = { title: `install and start ${unit}`, do: () => updateService(here, THIN_SERVICE) };
    return { steps: isRequested || (await isInstalledProgram(here)) ? [step] : [] };
  },
};

/** Any job counts, because Proxmox may migrate its guest to this node at any time. */
export async function hasThinWork(here: Reader): Promise<boolean> {
  const queue = parseQueue((await here.text(QUEUE_FILE)) ?? "")?.copies ?? [];
  if (queue.some(({ isThin }) => isThin) || (await here.text(THIN_JOBS_FILE))) return true;
  // The target of an automatic initial sync knows of it only by its claim.
  return (await here.text(REPLICAS_STATE.path))?.includes(`"${THIN_PREFIX}`) ?? false;
}
