/**
 * The present code plays the stories that were recorded with each release. It must print all that the last release did,
 * apart from the upgrade steps, and name its volumes and jobs as every release did. Do not record a release again to make
 * these tests pass: see docs/dev/releasing.md#record-a-release.
 */

import { describe, expect, test } from "bun:test";
import { parseJson } from "../../src/host/json.ts";
import { brokenFields, outsideLists, type Shape, seriesIn, shapeOf } from "../released/compare.ts";
import type { Moment } from "../released/moments.ts";
import { type Notes, play } from "../released/play.ts";
import { LAST_RELEASE, readRecording, storiesOf, WITH_STORIES } from "../released/recordings.ts";
import { STORIES } from "../released/stories.ts";

const played = new Map<string, Promise<Notes>>();

function playOnce(name: string): Promise<Notes> {
  const story = STORIES[name];
  if (!story) throw new Error(`the story ${name} has been recorded, and must stay`);
  const notes = played.get(name) ?? play(story);
  played.set(name, notes);
  return notes;
}

type Check = (recorded: readonly Notes[], present: readonly Notes[]) => void;

/** Compares all stories together, so that it does not matter in which of them a finding or a tag appears. */
function overall(commit: string, title: string, check: Check): void {
  const compare = async () => {
    const present: Notes[] = [];
    for (const name of storiesOf(commit)) present.push(await playOnce(name));
    check(
      storiesOf(commit).map((name) => readRecording(commit, name)),
      present,
    );
  };
  test(title, compare);
}

describe.each([LAST_RELEASE])("compared with the output of %s", (commit) => {
  test.each(storiesOf(commit))(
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
  );

  overall(commit, "the entries of lists keep their fields", (recorded, present) => {
    expect(brokenFields(shapeByCommand(recorded), shapeByCommand(present))).toEqual([]);
  });

  overall(commit, "the metrics keep their names, types and labels", (recorded, present) => {
    const series = (all: readonly Notes[]) =>
      seriesIn(all.flatMap(({ metrics }) => Object.values(metrics)).join(""));
    expect(missing(series(recorded), series(present))).toEqual([]);
  });
});

describe.each(WITH_STORIES)("compared with the data of %s", (commit) => {
  overall(commit, "volumes get the same names, tags, snapshots and holds", (recorded, present) => {
    const forms = (all: readonly Notes[]) =>
      all
        .flatMap(({ names }) => Object.entries(names))
        .flatMap(([name, marks]) => [name, ...marks.map((mark) => `${name} ${mark}`)]);
    expect(missing(forms(recorded), forms(present))).toEqual([]);
  });

  overall(commit, "the jobs on LVM-thin and their state are written as before", (recorded, present) => {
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
