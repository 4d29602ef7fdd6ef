import { existsSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import type { StateFile } from "../../src/host/state-file.ts";
import type { Answer } from "./command-line.ts";
import type { Moment } from "./moments.ts";
import type { Notes } from "./play.ts";

/** It has a folder for each release, in which the files have the paths that they have on a host. */
export const RELEASED = join(import.meta.dir, "../data/released");

/** The samples of state files that no release has written yet. */
export const UNRELEASED = "unreleased";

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

export function readRecording(commit: string, story: string): Recording {
  return JSON.parse(readFileSync(storyPath(commit, story), "utf8"));
}

/** The ZFS pools of a release, by scene. A release from before the stories has them in moments.json. */
export function zfsMomentsOf(commit: string): Record<string, Moment> {
  if (!WITH_STORIES.includes(commit))
    return JSON.parse(readFileSync(join(RELEASED, commit, "moments.json"), "utf8"));
  const stories = storiesOf(commit).filter((name) => name.startsWith("zfs-"));
  return Object.assign({}, ...stories.map((name) => readRecording(commit, name).moments));
}
