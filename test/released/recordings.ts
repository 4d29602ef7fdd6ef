import { existsSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import type { StateFile } from "../../src/host/state-file.ts";
import type { Answer } from "./command-line.ts";
import type { Moment } from "./moments.ts";
import type { Notes } from "./play.ts";
import { upgraded, upgradedView } from "./upgrade-steps.ts";

/** It has a folder for each release, in which the files have the paths that they have on a host. */
export const RELEASED = join(import.meta.dir, "../data/released");

/** The samples of state files that no release has written yet. */
export const UNRELEASED = "unreleased";

/** The release whose scripts must keep working. The recordings of earlier ones have no `answers` and `metrics`. */
export const LAST_RELEASE = "8f9cf9ed";

export interface Recording extends Notes {
  /** What that release listed after it had booted on each of the moments. */
  readonly readings: Record<string, Record<string, Answer>>;
}

/** The releases for which record.ts has played the stories. */
export const WITH_STORIES = readdirSync(RELEASED).filter((commit) =>
  existsSync(join(RELEASED, commit, "stories")),
);

export function samplePath(commit: string, { path }: Pick<StateFile<unknown>, "path">): string {
  return join(RELEASED, commit, path.replace("VMID", "100"));
}

export function storyPath(commit: string, story: string): string {
  return join(RELEASED, commit, "stories", `${story}.json`);
}

/** The stories that were recorded with a release. */
export function storiesOf(commit: string): string[] {
  return readdirSync(join(RELEASED, commit, "stories")).map((name) => name.replace(/\.json$/, ""));
}

/** Its answers have the form that the upgrade steps describe. */
export function readRecording(commit: string, story: string): Recording {
  const recorded: Recording = {
    answers: {},
    metrics: {},
    ...JSON.parse(readFileSync(storyPath(commit, story), "utf8")),
  };
  const readings = Object.entries(recorded.readings).map(([scene, all]) => [scene, upgradedAnswers(all)]);
  return { ...recorded, answers: upgradedAnswers(recorded.answers), readings: Object.fromEntries(readings) };
}

function upgradedAnswers(answers: Record<string, Answer>): Record<string, Answer> {
  const entries = Object.entries(answers).map(([step, { exitCode, json }]) => [
    step,
    { exitCode, json: step.endsWith("/api/view") ? upgradedView(json) : upgraded(json) },
  ]);
  return Object.fromEntries(entries);
}

/** The ZFS pools of a release, by scene. A release from before the stories has them in moments.json. */
export function zfsMomentsOf(commit: string): Record<string, Moment> {
  if (!WITH_STORIES.includes(commit))
    return JSON.parse(readFileSync(join(RELEASED, commit, "moments.json"), "utf8"));
  const stories = storiesOf(commit).filter((name) => name.startsWith("zfs-"));
  return Object.assign({}, ...stories.map((name) => readRecording(commit, name).moments));
}
