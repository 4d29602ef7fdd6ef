import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { z } from "zod";
import { done, membersInLab, NAMES, note } from "../bench/bandwidth.ts";
import { sendBulk } from "../bench/bulk.ts";
import { removeHostLine, setHostLine } from "../lab/fabric/host-line.ts";
import { heal } from "../lab/fabric/relay-control.ts";
import { median } from "../lab/measure.ts";
import { projectDir } from "../lab/paths.ts";
import type { Fixture } from "../test/scenarios/fixture.ts";
import { LAB } from "./bandwidth.ts";
import type { Study } from "./study.ts";

const LINES = {
  pve1: { upMbit: 5, downMbit: 20 },
  pve2: { upMbit: 10, downMbit: 40 },
  pve3: { upMbit: 30, downMbit: 30 },
} as const;
const QUEUE_BYTES = 1_500_000;

/**
 * One kind of timers in each run, so that the machine is free between: `npm run research -- bandwidth-soak up`, then
 * `... bandwidth-soak pve-9`. A minute is enough to try it: `... bandwidth-soak up 1`.
 */
const study: Study = {
  summary: "three homes of different widths, bulk data on all six ways at once, with two kinds of timers",
  async measure(say, [timers = "up", minutes = "10"]) {
    const fixture = await membersInLab(LAB);
    await heal(fixture.plan);
    const to = timers === "up" ? [] : ["--to", timers, "--accept-risk", "worse"];
    await done(fixture, "pve1", ["tune", ...to]);
    for (const name of NAMES) {
      const { upMbit: up, downMbit: down } = LINES[name];
      await note(fixture, name, { up, down });
    }
    await done(fixture, "pve1", ["bandwidth", "apply"]);
    for (const name of NAMES)
      await setHostLine(fixture.host(name), { ...LINES[name], queueBytes: QUEUE_BYTES });
    try {
      const run = { timers, minutes: Number(minutes), ...(await soak(fixture, Number(minutes) * 60)) };
      say(JSON.stringify(run));
      const runs = [...(await lastRuns()).filter((one) => one.timers !== timers), run];
      const broken = runs.flatMap((one) =>
        one.changes === 0 ? [] : [`${one.changes} membership changes with the timers of ${one.timers}`],
      );
      return { lines: LINES, queueBytes: QUEUE_BYTES, runs, broken };
    } finally {
      for (const name of NAMES) await removeHostLine(fixture.host(name));
    }
  },
};

/** With other timers. */
async function lastRuns(): Promise<{ timers: string; changes: number }[]> {
  const run = z.looseObject({ timers: z.string(), changes: z.number() });
  const evidence = z.object({ measured: z.object({ runs: z.array(run) }) });
  const file = join(projectDir, "docs/dev/evidence", "bandwidth-soak.json");
  const read = evidence.safeParse(JSON.parse(await readFile(file, "utf8").catch(() => "{}")));
  return read.success ? read.data.measured.runs : [];
}

async function soak(fixture: Fixture, seconds: number) {
  const { plan, host } = fixture;
  const idle = await writes(fixture, 10);
  const before = await ringsFormed(fixture);
  const ways = NAMES.flatMap((from) => NAMES.filter((to) => to !== from).map((to) => ({ from, to })));
  const load = Promise.all(
    ways.map(async ({ from, to }, place) => {
      const ends = { from: host(from), to: host(to) };
      return {
        from,
        to,
        mbit: await sendBulk(plan, { ...ends, streams: 2, seconds, port: 60_000 + 2 * place }),
      };
    }),
  );
  await Bun.sleep(5_000);
  const busy = await writes(fixture, seconds - 10);
  const rates = await load;
  const after = await ringsFormed(fixture);
  const { ringsFormed: changes, linkDowns } = {
    ringsFormed: after.rings - before.rings,
    linkDowns: after.downs - before.downs,
  };
  return { changes, linkDowns, idle, busy, rates };
}

/** Changes of a small file in /etc/pve on the host with the thinnest line, ms. */
async function writes(fixture: Fixture, seconds: number) {
  const script = `end=$((SECONDS + ${seconds}))
    while [ $SECONDS -lt $end ]; do
      from=\${EPOCHREALTIME/./}; echo $from >/etc/pve/soak-write; echo $((\${EPOCHREALTIME/./} - from)); sleep 0.2
    done`;
  const times = (await fixture.sh("pve1", script, (seconds + 60) * 1000)).trim().split("\n");
  const ms = times.map((time) => Number(time) / 1000);
  return { count: ms.length, medianMs: median(ms) ?? null, longestMs: Math.max(...ms) };
}

async function ringsFormed(fixture: Fixture) {
  const stats = await Promise.all(
    NAMES.map((name) =>
      fixture.sh(name, "corosync-cmapctl -m stats | grep -E 'operational_entered|down_count'"),
    ),
  );
  const sum = (key: string) =>
    [...stats.join("\n").matchAll(new RegExp(`${key} \\(\\w+\\) = (\\d+)`, "g"))].reduce(
      (total, [, count]) => total + Number(count),
      0,
    );
  return { rings: sum("operational_entered"), downs: sum("down_count") };
}

export default study;
