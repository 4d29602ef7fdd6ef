/** A story is a list of steps in one lab. docs/dev/testing.md#the-acceptance-run says how to run and to write one. */

import { afterAll, beforeAll, test } from "bun:test";
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { takeDown } from "../../lab/down.ts";
import { labExists, loadLab } from "../../lab/store.ts";
import { describeLab } from "../lab-only.ts";
import { type Fixture, fixtureOf } from "../scenarios/fixture.ts";
import { STEPS_VARIABLE } from "../slice.ts";

/**
 * Each step continues where the one before ended, and keeps nothing in memory, so that another process can take over.
 * The manual prints its title, so that must claim no more than the step checks.
 */
export type Steps<Hosts> = readonly (readonly [title: string, play: (hosts: Hosts) => Promise<unknown>])[];

interface Story<Hosts> {
  /** The lab's name. */
  readonly lab: string;
  prepare(name: string): Promise<Hosts>;
  /** Finds the hosts in a lab that an earlier process has kept. */
  reopen(lab: Fixture): Hosts | Promise<Hosts>;
  readonly steps: Steps<Hosts>;
}

export function tell<Hosts>(title: string, story: Story<Hosts>): void {
  const chosen = process.env[STEPS_VARIABLE];
  const [first = 1, last = story.steps.length] = chosen?.split("-").filter(Boolean).map(Number) ?? [];

  describeLab(title, () => {
    let hosts: Hosts;
    let failed: string | undefined;

    beforeAll(async () => {
      const isKept = chosen !== undefined && (first > 1 || labExists(story.lab));
      hosts = await (isKept ? story.reopen(fixtureOf(await loadLab(story.lab))) : story.prepare(story.lab));
    });
    afterAll(async () => {
      const isRetained = chosen !== undefined || (failed !== undefined && process.env.TAILMOX_RETAIN === "1");
      if (!isRetained && labExists(story.lab)) await takeDown(await loadLab(story.lab));
    });

    for (const [step, play] of story.steps.slice(first - 1, last))
      test(step, async () => {
        // A later step would wait for its whole time limit, and then report a consequence instead of the cause.
        if (failed !== undefined) throw new Error(`not played, because this step has failed: ${failed}`);
        failed = step;
        await play(hosts);
        failed = undefined;
      });
  });
}

/** Keeps a value for a later step. */
export function remember({ plan }: Fixture, name: string, value: string): Promise<void> {
  return writeFile(join(plan.dir, `remembered-${name}`), value);
}

export function recall({ plan }: Fixture, name: string): Promise<string> {
  return readFile(join(plan.dir, `remembered-${name}`), "utf8");
}
