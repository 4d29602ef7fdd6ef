import { inNamespace } from "../../lab/fabric/in-namespace.ts";
import type { LabPlan } from "../../lab/plan.ts";
import { run } from "../../src/host/run.ts";
import { FOUNDERS_SETTINGS } from "../../src/links/forecast/timers.ts";
import { measureCells } from "../corosync-cells/batch.ts";
import { type PlacedCell, portAt, setLoss } from "../corosync-cells/fabric.ts";
import { happenedBetween, journalsOf } from "../corosync-cells/ring-log.ts";
import { programVersions } from "../corosync-cells/versions.ts";
import { writeOn } from "../corosync-cells/writer.ts";
import type { Study } from "../study.ts";
import { playSilences } from "./outages.ts";

const QUIET_S = 45;
const LOSSY_S = 120;
const OUTAGES_S = 300;
const LOSS = 0.05;
/** On an idle node, HA writes its status every 5 s, and pvestatd broadcasts every 10 s. */
const PAUSE_MS = 3_300;

const SHAPES = [
  { hosts: 2, rttMs: 20 },
  { hosts: 3, rttMs: 50 },
].flatMap((shape) =>
  [7_000, 8_000, 9_000].flatMap((outageMs) =>
    [30, 10].map((rotations) => ({ ...shape, outageMs, rotations })),
  ),
);

const study: Study = {
  summary: "idle clusters that hold the token after 30 or 10 rotations: packets, 5 % loss, and outages",
  async measure(say) {
    const batch = SHAPES.map((shape, index) => ({
      ...shape,
      name: `h${index}`,
      release: "pve9" as const,
      totem: { ...FOUNDERS_SETTINGS, seqno_unchanged_const: shape.rotations },
      oneWayMs: () => shape.rttMs / 2,
    }));
    const { cells, machine } = await measureCells("study-hold", batch, measureCell);
    for (const cell of cells) say(JSON.stringify(cell));
    return { programs: await programVersions(), machine, cells };
  },
};

export default study;

async function measureCell(plan: LabPlan, cell: PlacedCell & (typeof SHAPES)[number]) {
  const { hosts, rttMs, rotations, outageMs } = cell;
  const before = await countPackets(cell);
  const quiet = await writeOnAll(plan, cell, QUIET_S);
  const packetsPerS = Math.round(((await countPackets(cell)) - before) / QUIET_S);

  const lossyMs = Date.now();
  await setLoss(plan, cell, LOSS);
  const lossy = await writeOnAll(plan, cell, LOSSY_S);
  await setLoss(plan, cell, 0);
  const { rings } = happenedBetween(await journalsOf(plan, cell), lossyMs, Date.now());

  const [silences] = await Promise.all([
    playSilences(plan, cell, OUTAGES_S),
    writeOnAll(plan, cell, OUTAGES_S),
  ]);
  const survived = silences.filter(({ changes }) => changes === 0).length;
  return {
    hosts,
    rttMs,
    rotations,
    quiet: { ...quiet, packetsPerS },
    lossy: { ...lossy, changes: rings },
    outages: { outageMs, count: silences.length, survived },
  };
}

/** The pauses differ a little, so that the hosts do not write in step. */
async function writeOnAll(plan: LabPlan, cell: PlacedCell, seconds: number) {
  const writers = cell.ports.map((_, place) =>
    writeOn(plan, cell, place, { seconds, pauseMs: PAUSE_MS + 370 * place }),
  );
  const times = (await Promise.all(writers)).flatMap(({ latenciesMs }) => latenciesMs);
  const meanMs = Math.round(times.reduce((sum, ms) => sum + ms, 0) / times.length);
  return { writes: times.length, meanMs, longestMs: Math.round(Math.max(...times)) };
}

/** The UDP packets that the first host has received and sent. */
async function countPackets(cell: PlacedCell): Promise<number> {
  const { stdout } = await run(inNamespace(portAt(cell, 0).host.namespace, ["cat", "/proc/net/snmp"]));
  const [, received, sent] = /^Udp: (\d+) \d+ \d+ (\d+)/m.exec(stdout) ?? [];
  return Number(received) + Number(sent);
}
