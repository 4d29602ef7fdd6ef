import { hasCurrentHoldService, hasHoldService, startHoldService } from "../holds/install.ts";
import { isInstalledProgram } from "../host/program.ts";
import { CONFIG_TIMER } from "../state/records/applied.ts";
import { PROTECT_UNIT } from "../state/records/hold-units.ts";
import { isManaged, isManagedTailnetNode } from "./managed.ts";
import type { PartStep, RequestedPart } from "./part.ts";
import { hasCurrentTimer, installTimer } from "./timer.ts";

/**
 * Keeps the protection and the timer running with the installed release. It installs them on a node of a cluster that
 * tailmox manages, and on any node whose data a command is about to rely on.
 */
export const holdServicePart: RequestedPart = {
  id: "protection",
  title: "the data protection",
  stepName: "data protection",
  isLocal: true,
  unit: PROTECT_UNIT,
  why: "after an outage, nothing may overwrite what exists only on that node; a timer keeps the node up to date",
  async plan({ cluster: { here }, node, isRequested }) {
    const isInstalled = await hasHoldService(here);
    const isDue = isInstalled
      ? !(await hasCurrentHoldService(here))
      : isRequested || (await isManagedTailnetNode(here, node));
    const steps: PartStep[] = [];
    if (isDue)
      steps.push({
        title: `${isInstalled ? "update and start" : "install"} ${PROTECT_UNIT}`,
        do: () => startHoldService(here),
      });
    if (!(await hasCurrentTimer(here)) && (isDue || isRequested || (await isManaged(here, node))))
      steps.push({ title: `install and start ${CONFIG_TIMER}`, do: () => installTimer(here) });
    return { steps: steps.length > 0 && (isRequested || (await isInstalledProgram(here))) ? steps : [] };
  },
};
