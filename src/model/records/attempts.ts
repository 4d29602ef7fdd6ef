/** Unattended work that has failed is repeated ever more rarely, because each attempt costs traffic or carries a risk. */

import { z } from "zod";
import { reasonOf } from "../../errors.ts";
import { clock } from "../../host/clock.ts";
import type { Host, Reader } from "../../host/host.ts";
import { parseState, type StateFile } from "../../host/state-file.ts";
import { openState } from "./access.ts";

const FILE = "/run/tailmox/attempts.json";

const attemptJson = z.object({ count: z.number(), atMs: z.number(), error: z.string().optional() });
const attemptsJson = z.object({ attempts: z.record(z.string(), attemptJson) });
type Recorded = z.output<typeof attemptJson>;

export const ATTEMPTS_STATE: StateFile<z.output<typeof attemptsJson>> = {
  path: FILE,
  schema: attemptsJson,
  records: "when unattended work was last attempted",
  fix: `delete it: rm ${FILE}`,
};

type Work = "measuring" | "shaping" | "network packages" | "joining the network";

/** The pauses are 10 minutes, 1 hour, 6 hours and so on. */
const FIRST_PAUSE_MS = 10 * 60_000;

/** Describes the attempts since the last success or boot. `error` is that of the first one, so that it does not vary. */
export async function readAttempts(here: Reader, work: Work) {
  const {
    count = 0,
    atMs = 0,
    error,
  } = parseState(ATTEMPTS_STATE, await here.text(FILE))?.attempts[work] ?? {};
  const isDue = count === 0 || Math.abs(clock.now() - atMs) >= FIRST_PAUSE_MS * 6 ** (count - 1);
  return { count, error, isDue };
}

/** Counts the attempt first, so that one that is killed counts too. */
export async function attempt<T>(here: Host, work: Work, run: () => Promise<T>): Promise<T> {
  await countAttempt(here, work);
  const result = await run().catch(async (error: unknown) => {
    await update(here, work, (old) => old && { error: reasonOf(error), ...old });
    throw error;
  });
  await forgetAttempts(here, work);
  return result;
}

export function countAttempt(here: Host, work: Work): Promise<void> {
  return update(here, work, (old) => ({ ...old, count: (old?.count ?? 0) + 1, atMs: clock.now() }));
}

export function forgetAttempts(here: Host, work: Work): Promise<void> {
  return update(here, work, () => undefined);
}

function update(here: Host, work: Work, edit: (old: Recorded | undefined) => Recorded | undefined) {
  return openState(here, ATTEMPTS_STATE).update({ what: `write ${FILE}`, undo: `rm ${FILE}` }, (current) => {
    const { [work]: old, ...others } = current?.attempts ?? {};
    const next = edit(old);
    const attempts = { ...others, ...(next && { [work]: next }) };
    return Object.keys(attempts).length === 0 ? undefined : { attempts };
  });
}
