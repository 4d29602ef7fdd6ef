/**
 * What has changed on purpose for the scripts of the last release. The tests apply these changes to its recordings, and
 * require that CHANGELOG.md has the upgrade step for each. See docs/dev/releasing.md#record-a-release.
 */

import { z } from "zod";
import { fieldsOf } from "../../src/host/json.ts";

/** The recorded flags that are refused now, by a pattern of "COMMAND FLAG VALUE", with words of their upgrade step. */
export const WITHDRAWN_FLAGS: readonly (readonly [pattern: RegExp, step: string])[] = [
  [/^forecast --ring$/, "`forecast --ring`"],
  [/ --no-service$/, "`--no-service`"],
  [/^failover --wait /, "`failover --wait`"],
  [/^tune --tag /, "`tune --tag`"],
  [/ --accept-risk alone$/, "`alone`"],
  [/^undo --accept-risk (?!lose-ssh$)/, "`undo` accepts only"],
];

/** `tailmox help` searches the manual for these words, instead of opening a certain page. */
export const WITHDRAWN_TOPICS =
  "guide trouble copies takeover lines vote policy login forming guests guard undo-by-hand".split(" ");

export const RENAMED_FIELDS: Readonly<Record<string, string>> = {
  thirdVote: "qdevice",
  takeovers: "failovers",
  rehearsals: "testFailovers",
  words: "message",
};

export const RENAMED_OUTCOMES: Readonly<Record<string, string>> = {
  "taken over": "failed over",
  rehearsed: "tested",
};

/** A recorded answer of a command, as the present code has to give it. */
export function upgraded(value: unknown, key = ""): unknown {
  if (Array.isArray(value))
    return value.map((one) => (key === "takeovers" ? failover.parse(one) : upgraded(one)));
  if (key === "outcome" && typeof value === "string") return RENAMED_OUTCOMES[value] ?? value;
  if (typeof value !== "object" || value === null) return value;
  const fields = [...fieldsOf(value)].filter(([name]) => name !== "mend");
  return Object.fromEntries(fields.map(([name, one]) => [RENAMED_FIELDS[name] ?? name, upgraded(one, name)]));
}

/** The same for /api/view, whose list of test failovers no page reads. */
export function upgradedView(view: unknown): unknown {
  return Object.fromEntries([...fieldsOf(view)].filter(([name]) => name !== "rehearsals"));
}

const STATES: Readonly<Record<string, string>> = { away: "waiting", kept: "finished", shown: "finished" };

/** `failover --json` printed the stored record. */
const failover = z
  .object({
    name: z.string(),
    guest: z.string(),
    lost: z.string(),
    stage: z.string(),
    takenMs: z.number(),
    copiedMs: z.number(),
    kept: z.array(z.object({ node: z.string(), dataset: z.string(), bytes: z.number() })),
  })
  .transform(({ name, guest, lost, stage, takenMs, copiedMs, kept }) => ({
    name,
    guest,
    node: lost,
    state: STATES[stage] ?? stage,
    time: takenMs / 1000,
    dataTime: copiedMs / 1000,
    savedDisks: kept.map(({ node, dataset, bytes }) => ({ node, volume: dataset, bytes })),
  }));
