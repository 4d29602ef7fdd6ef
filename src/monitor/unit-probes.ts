/** Starting systemctl is expensive, so the reader asks once. The checks and the other monitors get the usual answers. */

import { probesFor } from "../cluster/inspection/node-probes.ts";
import type { Answer, Gathered, Probe } from "../host/gather.ts";

const NAMES = ["units", "networkUnit", "protectUnits", "takeoverUnit"];

/** The probes that ALL_UNITS replaces, by name. */
export const UNIT_PROBES = new Map(
  Object.entries(probesFor("", [], false))
    .filter(([name]) => NAMES.includes(name))
    .map(([name, probe]) => {
      const [, verb, ...rest]: readonly string[] = probe.argv;
      const units = rest.filter((one) => !one.startsWith("-"));
      return [
        name,
        { verb, units: units.map((unit) => (unit.includes(".") ? unit : `${unit}.service`)) },
      ] as const;
    }),
);

const NAME = "allUnits";
const UNITS = new Set([...UNIT_PROBES.values()].flatMap(({ units }) => units));

export const ALL_UNITS: readonly [string, Probe] = [
  NAME,
  { argv: ["systemctl", "show", "--property=Id,ActiveState,LoadState,Result", ...UNITS], seconds: 6 },
];

type Results = Pick<Gathered, "answers" | "late">;

/** Replaces the result of ALL_UNITS with those of UNIT_PROBES. */
export function splitUnits(results: Results): Results {
  const [answers, late] = [new Map(results.answers), new Set(results.late)];
  const all = answers.get(NAME);
  answers.delete(NAME);
  const isLate = late.delete(NAME);
  for (const [name, { verb, units }] of UNIT_PROBES) {
    if (isLate) late.add(name);
    if (all) answers.set(name, all.exitCode === 0 ? answerIn(all.stdout, verb, units) : all);
  }
  return { answers, late };
}

function answerIn(output: string, verb: string | undefined, units: readonly string[]): Answer {
  const blocks = output.trimEnd().split("\n\n");
  const own = units.flatMap((unit) => blocks.filter((block) => block.split("\n").includes(`Id=${unit}`)));
  const stdout = `${own.join("\n\n")}\n`;
  if (verb === "show") return { exitCode: 0, stdout };
  const state = /ActiveState=(\w+)/.exec(stdout)?.[1] ?? "unknown";
  return { exitCode: state === "active" ? 0 : 3, stdout: `${state}\n` };
}
