import type { Reader } from "../../host/host.ts";
import type { Step } from "../../host/step.ts";
import { isUnitBusy, stopUnit } from "../../host/unit.ts";
import { MIRRORS_STATE, MIRRORS_UNIT } from "../../state/records/mirrors.ts";

/** A second run no longer finds the records, which are deleted when the node becomes standalone. */
export async function planEndOfMirrors(here: Reader): Promise<Step[]> {
  const step: Step = {
    name: "directories",
    title: "stop mirroring directories",
    usually: "usually 1 s",
    async do(host) {
      await host.change({ what: `stop ${MIRRORS_UNIT}`, undo: "nothing" }, (writer) =>
        stopUnit(writer, MIRRORS_UNIT),
      );
      return "done";
    },
  };
  const isInUse =
    (await here.text(MIRRORS_STATE.path)) !== undefined || (await isUnitBusy(here, MIRRORS_UNIT));
  return isInUse ? [step] : [];
}
