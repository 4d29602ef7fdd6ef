/**
 * The present code plays the stories that were recorded with each release. Scripts read what it prints, and that release
 * may run on another node and read what it writes, so nothing of a recording may be missing. Do not record a release again
 * to make these tests pass: see docs/dev/releasing.md#record-a-release.
 */

import { describe, expect, test } from "bun:test";
import { parseJson } from "../../src/host/json.ts";
import { brokenFields, outsideLists, type Shape, seriesIn, shapeOf } from "../released/compare.ts";
import type { Moment } from "../released/moments.ts";
import { type Notes, play } from "../released/play.ts";
import { readRecording, storiesOf, WITH_STORIES } from "../released/recordings.ts";
import { STORIES } from "../released/stories.ts";

const TIMEOUT_MS = 600_000;
const played = new Map<string, Promise<Notes>>();

function playOnce(name: string): Promise<Notes> {
  const story = STORIES[name];
  if (!story) throw new Error(`the story ${name} has been recorded, and must stay`);
  const notes = played.get(name) ?? play(story);
  played.set(name, notes);
  return notes;
}

describe.each(WITH_STORIES)("compared with %s", (commit) => {
  const stories = storiesOf(commit);
  const recorded = stories.map((name) => readRecording(commit, name));

  test.each(stories)(
    "each command of the story %s has the same exit status, outcome and fields",
    async (name) => {
      const { answers } = await playOnce(name);
      const broken = Object.entries(readRecording(commit, name).answers).flatMap(([step, old]) => {
        const now = answers[step];
        const problems =
          now?.exitCode === old.exitCode
            ? brokenFields(outsideLists(shapeOf(old.json)), shapeOf(now.json))
            : [`it exited with ${old.exitCode}, and now gives ${JSON.stringify(now)}`];
        return problems.map((problem) => `${step}: ${problem}`);
      });
      expect(broken).toEqual([]);
    },
    TIMEOUT_MS,
  );

  /** These compare all stories together, so that it does not matter in which of them a finding or a tag appears. */
  const overall = (title: string, check: (present: readonly Notes[]) => void) =>
    test(
      title,
      async () => {
        const present: Notes[] = [];
        for (const name of stories) present.push(await playOnce(name));
        check(present);
      },
      TIMEOUT_MS,
    );

  overall("the entries of lists keep their fields", (present) => {
    expect(brokenFields(shapeByCommand(recorded), shapeByCommand(present))).toEqual([]);
  });

  overall("the metrics keep their names, types and labels", (present) => {
    const series = (all: readonly Notes[]) =>
      seriesIn(all.flatMap(({ metrics }) => Object.values(metrics)).join(""));
    expect(missing(series(recorded), series(present))).toEqual([]);
  });

  overall("volumes get the same names, tags, snapshots and holds", (present) => {
    const forms = (all: readonly Notes[]) =>
      all
        .flatMap(({ names }) => Object.entries(names))
        .flatMap(([name, marks]) => [name, ...marks.map((mark) => `${name} ${mark}`)]);
    expect(missing(forms(recorded), forms(present))).toEqual([]);
  });

  overall("the jobs on LVM-thin and their state are written as before", (present) => {
    expect(missing(jobLines(recorded), jobLines(present))).toEqual([]);
    expect(brokenFields(shapeOf(jobStates(recorded)), shapeOf(jobStates(present)))).toEqual([]);
  });
});

function missing(recorded: readonly string[], present: readonly string[]): string[] {
  expect(recorded).not.toBeEmpty();
  return [...new Set(recorded).difference(new Set(present))];
}

/** Its paths begin with the command, as in "status.result.guests[].name". */
function shapeByCommand(all: readonly Notes[]): Shape {
  const shape: Shape = new Map();
  for (const [step, { json }] of all.flatMap(({ answers }) => Object.entries(answers)))
    shapeOf(json, step.split(": ")[1]?.split(" ")[0], shape);
  return shape;
}

function momentsIn(all: readonly Notes[]): Moment[] {
  return all.flatMap(({ moments }) => Object.values(moments));
}

function jobLines(all: readonly Notes[]): string[] {
  return momentsIn(all).flatMap(
    ({ shared }) => shared["/etc/pve/tailmox-replication.cfg"]?.split("\n") ?? [],
  );
}

function jobStates(all: readonly Notes[]): unknown[] {
  const nodes = momentsIn(all).flatMap(({ nodes }) => nodes);
  return nodes.flatMap(({ files }) => parseJson(files["/var/lib/tailmox/replication/100.json"] ?? "") ?? []);
}
