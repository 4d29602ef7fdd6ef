/** How the runs of tailmox's own jobs went. Each guest has a file on its node, because runs of several guests may overlap. */

import { z } from "zod";
import type { Probe } from "../../host/gather.ts";
import type { Host, Reader } from "../../host/host.ts";
import { line, parseJson } from "../../host/json.ts";

export const THIN_STATES_DIR = "/var/lib/tailmox/replication";

const changesJson = z.object({
  /** What the syncs of the last day have changed, with one entry for each hour. */
  recent: z.array(z.object({ atMs: z.number(), bytes: z.number() })),
  /** The bytes that the guest has changed on each of the last days, and when the last of these was noted. */
  daily: z.array(z.number()),
  sampledMs: z.number(),
  /** The point from before an unusual change. */
  kept: z.object({ point: line, untilMs: z.number() }).optional(),
});
export type SyncChanges = z.output<typeof changesJson>;

/** What a sync that did not fit would have taken. `origins` identifies the disks of which that was measured. */
const waitingJson = z.object({
  needs: z.array(z.object({ dataset: line, bytes: z.number() })),
  origins: z.string(),
  measuredMs: z.number(),
  /** It has not displaced the kept point. */
  isGuarded: z.boolean(),
});

/** A sync that has had to leave the link or the space to another transfer. */
const queuedJson = z.object({ bytes: z.number(), notBeforeMs: z.number() });
export type QueuedSync = z.output<typeof queuedJson>;

/** The fields that Proxmox's state has too keep its names, and its times in seconds since 1970. */
const stateJson = z.looseObject({
  last_sync: z.number().default(0),
  /** When the last run began. With 0, the job is due. */
  last_try: z.number().default(0),
  fail_count: z.number().default(0),
  duration: z.number().default(0),
  error: line.default(""),
  code: line.optional(),
  fix: line.optional(),
  /** The last run has failed because the target was offline. */
  wasOffline: z.boolean().optional(),
  /** The last run has failed because the target had no room. */
  isTargetFull: z.boolean().optional(),
  /** The command that has asked for the next run is moving the guest to the target. */
  isForMove: z.boolean().optional(),
  /** When a sync for a move last began, or the guest arrived by a move. */
  movedMs: z.number().optional(),
  /** Since when its runs have been giving way. */
  waitingSinceMs: z.number().optional(),
  /** Counts the runs that have ended, by which a command recognises the result of its own. */
  runs: z.number().default(0),
  changes: changesJson.optional(),
  waiting: waitingJson.optional(),
  queued: queuedJson.optional(),
  /** The guest's points that the target has had. If it has given one up, that is not sent again. */
  sentPoints: z.array(line).optional(),
});
export type ThinState = z.output<typeof stateJson>;

const fileJson = z.looseObject({ guest: z.string().regex(/^\d+$/), targets: z.record(line, stateJson) });

function pathOf(guest: string): string {
  return `${THIN_STATES_DIR}/${guest}.json`;
}

function parseFile(text = "") {
  return fileJson.safeParse(parseJson(text)).data;
}

/** Prints each guest's file as one line. */
export const THIN_STATES_PROBE = {
  argv: ["grep", "-E", "-rhs", "--include=*.json", "^", THIN_STATES_DIR],
  seconds: 5,
} as const satisfies Probe;

export function parseThinStates(lines: string): z.output<typeof fileJson>[] {
  return lines.split("\n").flatMap((text) => parseFile(text) ?? []);
}

/** By target. A damaged file only makes the jobs due, because a sync finds its base on the disks. */
export async function readThinStates(source: Reader, guest: string): Promise<Record<string, ThinState>> {
  return parseFile(await source.text(pathOf(guest)))?.targets ?? {};
}

/** Changes some fields of a job's state, or deletes the state for undefined. */
export async function updateThinState(
  source: Host,
  { guest, target }: { readonly guest: string; readonly target: string },
  edit: (old: ThinState) => Partial<ThinState> | undefined,
): Promise<void> {
  const path = pathOf(guest);
  const stored = parseFile(await source.text(path));
  const { [target]: old = stateJson.parse({}), ...targets } = stored?.targets ?? {};
  const changes = edit(old);
  if (changes) targets[target] = stateJson.parse({ ...old, ...changes });
  await source.change({ what: `write ${path}`, undo: "nothing" }, (writer) =>
    Object.keys(targets).length === 0
      ? writer.remove(path)
      : writer.write(path, `${JSON.stringify({ ...stored, guest, targets })}\n`, 0o600),
  );
}
