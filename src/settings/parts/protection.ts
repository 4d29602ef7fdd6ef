import { isInstalledProgram } from "../../host/program.ts";
import type { Step } from "../../host/step.ts";
import { isManaged, isManagedTailnetNode } from "../../model/parts/managed.ts";
import type { Part } from "../../model/parts/part.ts";
import { installProtection } from "../../model/parts/protection.ts";
import { hasCurrentTimer, installTimer } from "../../model/parts/timer.ts";
import { hasCurrentProtection, hasProtection } from "../../model/protection/protection.ts";
import { CONFIG_TIMER } from "../../model/records/applied.ts";
import { PROTECT_UNIT } from "../../model/records/protection.ts";

/** Keeps the protection and the timer running with the installed release, and installs them on a node that lacks them. */
export const protectionPart: Part = {
  id: "protection",
  title: "the data protection",
  isLocal: true,
  async plan({ cluster: { here }, node }) {
    const isInstalled = await hasProtection(here);
    const isDue = isInstalled ? !(await hasCurrentProtection(here)) : await isManagedTailnetNode(here, node);
    if (!isDue && ((await hasCurrentTimer(here)) || !(await isManaged(here, node)))) return { steps: [] };
    if (!(await isInstalledProgram(here))) return { steps: [] };
    return { steps: [isDue ? protectionStep(isInstalled ? "update and start" : "install") : TIMER_STEP] };
  },
};

function protectionStep(verb: string): Step {
  return {
    name: "data protection",
    title: `${verb} ${PROTECT_UNIT}`,
    usually: "usually 5 s",
    do: installProtection,
  };
}

const TIMER_STEP: Step = {
  name: "timer",
  title: `install and start ${CONFIG_TIMER}`,
  usually: "usually 1 s",
  do: async (host) => {
    await installTimer(host);
    return `${CONFIG_TIMER} is up to date`;
  },
};
