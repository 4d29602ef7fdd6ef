import { programVersions } from "../corosync-cells/versions.ts";
import type { Study } from "../study.ts";
import { judgeOutages, outageBeside } from "./judge-silences.ts";
import { measureOutages } from "./outages.ts";

const SECONDS = 330;

const study: Study = {
  summary: "one host cut off for 1, 2, 5 and 8 s, again and again, beside the forecast",
  async measure(say) {
    const { cells, machine } = await measureOutages(say, SECONDS);
    return {
      programs: await programVersions(),
      machine,
      cells: cells.map((cell) => ({ ...cell, changesEach: outageBeside(cell) })),
      broken: judgeOutages(cells),
    };
  },
};

export default study;
