import { z } from "zod";
import { longTime, size } from "../../format.ts";
import { line, parseJson } from "../../host/json.ts";
import { quote } from "../../host/ssh.ts";
import type { StateFile } from "../../host/state-file.ts";
import { nodeName } from "../membership.ts";
import { rate } from "../uplinks.ts";

/** The first copies that a host still has to send, in their order. It is there only while there are any. */
export const QUEUE_FILE = "/var/lib/tailmox/copies.json";

export const timeWindow = z
  .string()
  .regex(
    /^(?:[01]?\d|2[0-3]):[0-5]\d-(?:[01]?\d|2[0-3]):[0-5]\d$/,
    "expected a start and an end time, such as 23:00-07:00",
  )
  .refine((text) => lengthOf(text) > 0, "the start and end times are the same");

const firstCopy = z.object({
  guest: z.string().regex(/^\d{1,9}$/),
  target: nodeName,
  askedMs: z.number(),
  only: timeWindow.optional(),
  limitMbit: rate.optional(),
  /** Absent: that of its job, or Proxmox's default. */
  schedule: line.optional(),
  stage: z.enum(["by disk", "queued", "sending", "handing over"]),
  /** All that it has made snapshots of: the guest may have dropped some since, or be gone. */
  datasets: z.array(line),
  /** Guids of the snapshots that it began to send. Only these may it delete on the target. */
  sent: z.array(z.string()),
  totalBytes: z.number(),
  leftBytes: z.number(),
  /** As last measured; expected, before that. */
  mbit: z.number().positive(),
  /** Without a fix it is the line, or a host that is off: that passes by itself. */
  trouble: z.object({ sinceMs: z.number(), what: line, fix: line.optional() }).optional(),
});
export type InitialSync = z.output<typeof firstCopy>;

const queueJson = z.object({
  schemaVersion: z.literal(1),
  /** The service writes it every few seconds. */
  writtenMs: z.number(),
  copies: z.array(firstCopy),
});
export type Queue = z.output<typeof queueJson>;

export const QUEUE_STATE: StateFile<Queue> = {
  path: QUEUE_FILE,
  schema: queueJson,
  records: "the initial syncs that this node still has to send",
  fix: `on that node, delete the queue: rm ${QUEUE_FILE}. No disk or replica is deleted, but each unfinished sync must be requested again: tailmox replicate VMID NODE`,
  code: "E_COPY_FAILED",
};

export function parseQueue(text: string): Queue | undefined {
  return queueJson.safeParse(parseJson(text)).data;
}

/** How a first copy stands, for the list, the page and `doctor`. */
export interface SyncProgress
  extends Pick<InitialSync, "guest" | "target" | "stage" | "totalBytes" | "leftBytes"> {
  readonly words: string;
  /** What somebody has to do before it can go on; null where nothing. */
  readonly fix: string | null;
}

const SILENT_MS = 5 * 60_000;
/** A line may be down for a night. */
const NIGHT_MS = 12 * 3_600_000;

/** From the text of QUEUE_FILE; `nowMs` by the clock of its host, which has been up for `upMs`. */
export function initialSyncs(text: string, nowMs: number, upMs = nowMs): SyncProgress[] {
  const { copies = [], writtenMs = nowMs } = parseQueue(text) ?? {};
  let aheadMs = 0;
  const stateOf = (copy: InitialSync): readonly [words: string, fix?: string | undefined] => {
    const { target, stage, trouble, only } = copy;
    if (stage === "by disk" && !trouble) return ["waiting for the seed disk"];
    if (Math.min(upMs, nowMs - writtenMs) > SILENT_MS) return ["its service is not running", commandOf(copy)];
    if (trouble) {
      const ms = nowMs - trouble.sinceMs;
      const fix = trouble.fix ?? (ms > NIGHT_MS ? `tailmox check ${target}` : undefined);
      return [`stalled for ${longTime(ms)}: ${trouble.what}`, fix];
    }
    if (stage === "handing over") return ["handing over to Proxmox"];
    aheadMs += sendingMs(copy.leftBytes, copy.mbit);
    return [`${stage === "queued" ? "queued, " : ""}needs ${formatDuration(aheadMs, only)}`];
  };
  return copies.map((copy) => {
    const { guest, target, stage, totalBytes, leftBytes } = copy;
    const [state, fix = null] = stateOf(copy);
    const percent = totalBytes > 0 ? Math.floor(100 * (1 - leftBytes / totalBytes)) : 0;
    const words = `${percent} % of ${size(totalBytes)}, ${state}`;
    return { guest, target, stage, totalBytes, leftBytes, words, fix };
  });
}

/** What asks for it again, with the same settings. */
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

/** By this host's time zone. */
export function isWithin(only: string | undefined, now: Date): boolean {
  if (only === undefined) return true;
  return lengthOf(`${only.split("-")[0]}-${now.getHours()}:${now.getMinutes()}`) < lengthOf(only);
}

/** Of "23:00-07:00", in minutes. */
function lengthOf(window: string): number {
  const [fromHour = 0, fromMinute = 0, toHour = 0, toMinute = 0] = window.split(/[:-]/).map(Number);
  return ((toHour - fromHour + 24) * 60 + toMinute - fromMinute) % 1_440;
}
