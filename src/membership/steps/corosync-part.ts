import { lanFallbackUpdate } from "../../cluster/access/lan-fallback.ts";
import type { Reader } from "../../host/host.ts";
import { isInstalledProgram } from "../../host/program.ts";
import type { Step } from "../../host/step.ts";
import { DROP_IN_PATH, isManagedTailnetNode } from "../../parts/managed.ts";
import type { Part } from "../../parts/part.ts";
import { corosyncOrder, hasCurrentDropIn, hasDropIn } from "./corosync-drop-in.ts";

/** Keeps the drop-in and the LAN fallback at the installed release. The drop-in takes effect at corosync's next start. */
export const corosyncPart: Part = {
  id: "corosync",
  title: "the corosync drop-in and the LAN fallback",
  isLocal: true,
  async plan({ cluster: { here }, node }) {
    const steps = [...(await dropInUpdate(here, node)), ...(await lanFallbackUpdate(here))];
    return { steps: steps.length > 0 && (await isInstalledProgram(here)) ? steps : [] };
  },
};

async function dropInUpdate(here: Reader, node: string): Promise<Step[]> {
  if (await hasCurrentDropIn(here)) return [];
  if (await hasDropIn(here))
    return [{ ...corosyncOrder(), title: "update the systemd drop-in for corosync" }];
  // A file without tailmox's first line is the owner's.
  const isMissing = !(await here.text(DROP_IN_PATH));
  return isMissing && (await isManagedTailnetNode(here, node)) ? [corosyncOrder()] : [];
}
