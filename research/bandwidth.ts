import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { z } from "zod";
import {
  type FullLine,
  filled,
  HEADING,
  LINES,
  type Line,
  lineMeasurer,
  membersInLab,
  row,
} from "../bench/bandwidth.ts";
import { projectDir } from "../lab/paths.ts";
import { type Cell, fullLines, isDisturbed } from "./figures/full-lines.ts";
import type { Study } from "./study.ts";

/** Of this study, and of bandwidth-soak. */
export const LAB = "research-bandwidth";

/**
 * In pieces, for a machine that is quiet only now and then: `npm run research -- bandwidth 4` begins no line after 4 min,
 * and the next run goes on with the others in the same lab. With 0 it only makes the lab.
 */
const study: Study = {
  summary: "a change in /etc/pve and bulk data on a full line, before and after tailmox bandwidth apply",
  measure: async (say, [minutes = "60"]) => {
    const fixture = await membersInLab(LAB);
    const last = await lastCells();
    const isDone = LINES.every((line) => last.some((cell) => isSame(cell, line) && !isDoubtful(cell)));
    let cells: readonly Cell[] = isDone ? [] : last;
    const next = () =>
      LINES.find((line) => !cells.some((cell) => isSame(cell, line))) ?? cells.find(isDoubtful);
    const measure = lineMeasurer(fixture);
    const deadline = Date.now() + Number(minutes) * 60_000;
    say(HEADING);
    let line = next();
    for (; line && Date.now() < deadline; line = next()) {
      const { rateMbit, rttMs, loss, queueBytes, streams } = line;
      const cell = await measure({ rateMbit, rttMs, loss, queueBytes, streams });
      say(row(cell));
      const earlier = cells.find((one) => isSame(one, cell));
      cells = [...cells.filter((one) => one !== earlier), earlier ? { ...cell, earlier } : cell];
    }
    say(line ? "the next run goes on from here" : `all is measured; npm run lab -- --name ${LAB} down`);
    const sorted = LINES.flatMap((one) => cells.filter((cell) => isSame(cell, one)));
    return { cells: sorted, broken: sorted.flatMap(missedAims) };
  },
};

/** What missed an aim, or was measured while the machine was too busy, is measured once more; both runs are kept. */
function isDoubtful(cell: Cell): boolean {
  return cell.earlier === undefined && (isDisturbed(cell) || missedAims(cell).length > 0);
}

function isSame(cell: Line, line: Line): boolean {
  const key = ({ rateMbit, rttMs, loss, queueBytes, streams }: Line) =>
    [rateMbit, rttMs, loss, queueBytes, streams].join();
  return key(cell) === key(line);
}

/** What `tailmox bandwidth` promises: the cluster hardly feels the load, and the load gets the line. */
function missedAims(cell: FullLine): string[] {
  const { rateMbit, rttMs, loss, queueBytes, idleMs, after } = cell;
  const slower = after.writeMs / idleMs;
  const share = filled(rateMbit, after);
  const missed = [
    ...(slower > 1.3 ? [`a change takes ${slower.toFixed(2)} times as long as idle`] : []),
    ...(share < 0.85 ? [`bulk data fills ${(share * 100).toFixed(0)} % of the line`] : []),
  ];
  const line = `${rateMbit} Mbit/s, ${rttMs} ms, ${loss * 100} % lost, ${queueBytes / 1000} kB of queue`;
  const mark = isDisturbed(cell) ? " (the machine was too busy)" : "";
  return missed.length === 0 ? [] : [`${line}: ${missed.join(", ")}${mark}`];
}

async function lastCells(): Promise<readonly Cell[]> {
  const text = await readFile(join(projectDir, "docs/dev/evidence", "bandwidth.json"), "utf8").catch(
    () => "{}",
  );
  const read = z.object({ measured: fullLines }).safeParse(JSON.parse(text));
  return read.success ? read.data.measured.cells : [];
}

export default study;
