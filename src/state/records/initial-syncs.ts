import { z } from "zod";
import { ageOf } from "../../ages.ts";
import { longTime, size } from "../../format.ts";
import type { Reader } from "../../host/host.ts";
import { line } from "../../host/json.ts";
import { quote } from "../../host/ssh.ts";
import type { StateFile } from "../../host/state-file.ts";
import { readState, usableState } from "../../host/state-file.ts";
import { nodeName } from "../../pve/membership.ts";
import { rate } from "../uplinks.ts";

/** The queue of initial syncs that this node has yet to send. The file exists only while there are any. */
export const QUEUE_FILE = "/var/lib/tailmox/copies.json";

export const timeWindow = z
  .string()
  .regex(
    /^(?:[01]?\d|2[0-3]):[0-5]\d-(?:[01]?\d|2[0-3]):[0-5]\d$/,
    "expected a start and an end time, such as 23:00-07:00",
  )
  .refine((text) => lengthOf(text) > 0, "the start and end times are the same");

const initialSyncJson = z.object({
  guest: z.string().regex(/^\d{1,9}$/),
  target: nodeName,
  askedMs: z.number(),
  /** When the service first saw the latest request. Unlike `askedMs`, it is by the clock that dates the guest's tasks. */
  seenMs: z.number().optional(),
  /** Why it has been cancelled. The entry stays until what it has sent is deleted, for which the target has to be online. */
  cancelled: line.optional(),
  /** `replicate --remove` has cancelled it, with or without --keep. The entry then stays until its paused job is deleted. */
  removal: z.enum(["keep", "delete"]).optional(),
  /** The guest has moved to another node. The entry then also stays until the job that it has paused is enabled. */
  hasLeft: z.boolean().optional(),
  /** The ID of its job, whose target changes as the guest moves. */
  job: line.optional(),
  /** The hours during which it may send. */
  only: timeWindow.optional(),
  limitMbit: rate.optional(),
  /** By default, the schedule of an existing job or else Proxmox's default applies. */
  schedule: line.optional(),
  /** Nobody has requested it by name, so it is dropped if it is no longer wanted. */
  isAutomatic: z.boolean().optional(),
  /** Its plan was for LVM-thin. No other sync follows its guest's disks to that kind of storage. */
  isThin: z.boolean().optional(),
  stage: z.enum(["by disk", "queued", "sending", "handing over"]),
  /** The datasets that it sends. One that the guest has dropped stays here until it has been cleaned up. */
  datasets: z.array(line),
  /** The guids of the snapshots that it began to send. It may delete only these on the target. */
  sent: z.array(z.string()),
  totalBytes: z.number(),
  leftBytes: z.number(),
  /** The last measured rate, or the expected one before the first measurement. */
  mbit: z.number().positive(),
  /** The last error. One without a fix is a failed link or an offline node, which resolves itself. */
  trouble: z.object({ sinceMs: z.number(), what: line, fix: line.optional() }).optional(),
});
export type InitialSync = z.output<typeof initialSyncJson>;

const queueJson = z.object({
  schemaVersion: z.literal(1),
  /** The service writes it every few seconds. */
  writtenMs: z.number(),
  copies: z.array(initialSyncJson),
});
type Queue = z.output<typeof queueJson>;

export const QUEUE_STATE: StateFile<Queue> = {
  path: QUEUE_FILE,
  schema: queueJson,
  records: "the initial syncs that this node still has to send",
  fix: `on that node, delete the queue: rm ${QUEUE_FILE}. No disk or replica is deleted, but each unfinished sync must be requested again: tailmox replicate VMID NODE`,
  code: "E_COPY_FAILED",
};

export function parseQueue(text: string): Queue | undefined {
  return usableState(QUEUE_STATE, text);
}

/** The progress of an initial sync, for the list, the dashboard and `doctor`. */
export interface SyncProgress
  extends Pick<InitialSync, "guest" | "target" | "stage" | "totalBytes" | "leftBytes"> {
  /** The progress as a message. */
  readonly words: string;
  /** What the user must do before it can continue, or null. */
  readonly fix: string | null;
  readonly isCancelled?: true;
}

const SILENT_MS = 5 * 60_000;
/** An internet connection may be down for a night without anything being wrong. */
const NIGHT_MS = 12 * 3_600_000;

/** Reads the text of QUEUE_FILE. `nowMs` is the time on its node, which has been up for `upMs`. */
export function initialSyncs(text: string, nowMs: number, upMs = nowMs): SyncProgress[] {
  const { copies = [], writtenMs = nowMs } = parseQueue(text) ?? {};
  let aheadMs = 0;
  const stateOf = (sync: InitialSync): readonly [state: string, fix?: string | undefined] => {
    const { target, stage, trouble, only } = sync;
    const job = sync.hasLeft ? " or to resume its job" : "";
    if (sync.removal === "keep" && !trouble?.fix) return ["cancelled, and waiting to release its job"];
    if (sync.cancelled && !trouble?.fix)
      return [`cancelled, and waiting to delete its data on ${target}${job}`];
    if (stage === "by disk" && !trouble) return ["waiting for the seed disk"];
    if (Math.min(upMs, ageOf(writtenMs, nowMs) ?? Infinity) > SILENT_MS)
      return ["its service is not running", commandOf(sync)];
    if (trouble) {
      const ms = ageOf(trouble.sinceMs, nowMs);
      const fix = trouble.fix ?? ((ms ?? Infinity) > NIGHT_MS ? `tailmox check ${target}` : undefined);
      return [`stalled${ms === undefined ? "" : ` for ${longTime(ms)}`}: ${trouble.what}`, fix];
    }
    if (stage === "handing over") return [`handing over to ${sync.isThin ? "its job" : "Proxmox"}`];
    aheadMs += sendingMs(sync.leftBytes, sync.mbit);
    return [`${stage === "queued" ? "queued, " : ""}needs ${formatDuration(aheadMs, only)}`];
  };
  return copies.map((sync) => {
    const { guest, target, stage, totalBytes, leftBytes } = sync;
    const [state, fix = null] = stateOf(sync);
    const percent = totalBytes > 0 ? Math.floor(100 * (1 - leftBytes / totalBytes)) : 0;
    const words = `${percent} % of ${size(totalBytes)}, ${state}`;
    return {
      guest,
      target,
      stage,
      totalBytes,
      leftBytes,
      words,
      fix,
      ...(sync.cancelled && { isCancelled: true }),
    };
  });
}

/** The command that requests it again with the same settings. */
export function commandOf({ guest, target, only, limitMbit, schedule }: InitialSync): string {
  const given = Object.entries({ window: only, rate: limitMbit && `${limitMbit}mbit`, schedule });
  const flags = given.flatMap(([flag, value]) => (value ? [`--${flag}`, quote(value)] : []));
  return ["tailmox replicate", guest, target, ...flags].join(" ");
}

export function sendingMs(bytes: number, mbit: number): number {
  return (bytes * 8) / (mbit * 1000);
}

/** "about 1 day 3 h", or "about 4 days, sending only during 23:00-07:00". */
export function formatDuration(ms: number, only: string | undefined): string {
  if (only === undefined) return `about ${longTime(ms)}`;
  const days = Math.ceil(ms / 60_000 / lengthOf(only));
  return `about ${days > 1 ? `${days} days` : longTime(ms)}, sending only during ${only}`;
}

/** Whether `now` is within the window, in this host's time zone. */
export function isWithin(only: string | undefined, now: Date): boolean {
  if (only === undefined) return true;
  return lengthOf(`${only.split("-")[0]}-${now.getHours()}:${now.getMinutes()}`) < lengthOf(only);
}

/** The length in minutes of a window such as "23:00-07:00". */
function lengthOf(window: string): number {
  const [fromHour = 0, fromMinute = 0, toHour = 0, toMinute = 0] = window.split(/[:-]/).map(Number);
  return ((toHour - fromHour + 24) * 60 + toMinute - fromMinute) % 1_440;
}

/** An initial sync that has begun may depend on any snapshot. New points do not disturb it. */
export async function isSending(home: Reader, id: string): Promise<boolean> {
  const syncs = (await readState(home, QUEUE_STATE))?.copies ?? [];
  return syncs.some(
    ({ guest, stage, sent, cancelled }) =>
      guest === id && !cancelled && (stage !== "queued" || sent.length > 0),
  );
}

/** The sync that is going to give the guest a replica. It has stalled if it has a `fix`. */
export function awaitedSync(syncs: readonly SyncProgress[], id: string): SyncProgress | undefined {
  return awaitedSyncs(syncs, id)[0];
}

/** A cancelled sync stays in the queue until it has cleaned up, but brings no replica. */
export function awaitedSyncs(syncs: readonly SyncProgress[], id: string): SyncProgress[] {
  return syncs.filter(({ guest, isCancelled }) => guest === id && !isCancelled);
}
