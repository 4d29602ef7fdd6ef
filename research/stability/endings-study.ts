import { programVersions } from "../corosync-cells/versions.ts";
import type { Study } from "../study.ts";
import { measureEndings } from "./endings.ts";
import { judgeEndings } from "./judge-endings.ts";

const ROUNDS = 3;

const study: Study = {
  summary:
    "power cut, network cut, clean stop, join and healing of one host: until all serve, beside the forecast",
  async measure(say) {
    const { cells, machine } = await measureEndings(say, ROUNDS);
    return { programs: await programVersions(), machine, cells, broken: judgeEndings(cells) };
  },
};

export default study;
