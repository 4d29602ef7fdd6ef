import { z } from "zod";
import { line, parseJson } from "../../host/json.ts";
import { isOn, parseSections, setting } from "../files/section-file.ts";

/** A guest that was not replicated to another member when it should have been. */
export interface FailedCopy {
  readonly guest: string;
  readonly target: string;
  /** In a row. */
  readonly times: number;
  readonly error: string;
  /** When the last good copy was made, ms since 1970; 0 for never. */
  readonly lastMs: number;
}

/** A guest whose next copy should have been made by now, and nobody says why it was not. */
export interface LateCopy extends Pick<FailedCopy, "guest" | "target" | "lastMs"> {
  /** Its job, such as 100-0. */
  readonly job: string;
  readonly schedule: string;
}

/** How the jobs of a host went (docs/facts/proxmox.md#migration-and-replication). */
export const REPLICATION_STATE = "/var/lib/pve-manager/pve-replication-state.json";

/** From the text of that file. */
export function failedCopies(state: string): FailedCopy[] {
  return parseReplicationState(state).flatMap(
    ({ guest, target, fail_count: times, error, last_sync: last }) =>
      times === 0 ? [] : [{ guest, target, times, error, lastMs: last * 1000 }],
  );
}

/** The jobs of /etc/pve/replication.cfg against that; `nowMs` by the clock of the host that makes the copies. */
export function lateCopies(state: string, jobs: string, nowMs: number): LateCopy[] {
  const all = parseSections(jobs);
  return parseReplicationState(state).flatMap(
    ({ guest, target, fail_count: times, last_sync: last, duration }) => {
      const job = all.find((one) => one.id.split("-")[0] === guest && setting(one, "target") === target);
      // One that never ran may be new, and one that fails is said to fail.
      if (!job || isOn(job, "disable") || times > 0 || last === 0) return [];
      const schedule = setting(job, "schedule") ?? "*/15";
      const pause = longestPauseMs(schedule);
      const lastMs = last * 1000;
      if (pause === undefined || nowMs - lastMs < pause + 2 * duration * 1000 + PATIENCE_MS) return [];
      return [{ guest, target, lastMs, job: job.id, schedule }];
    },
  );
}

/** Jobs of one host run one after the other, and a thin line makes each of them long. */
const PATIENCE_MS = 60 * 60_000;

/** All copies that a host makes of its guests. */
export function parseReplicationState(state: string) {
  const guests = copiesJson.safeParse(parseJson(state)).data ?? {};
  return Object.entries(guests).flatMap(([guest, targets]) =>
    Object.entries(targets).map(([target, copy]) => ({
      ...copy,
      guest,
      target: target.replace(/^local\//, ""),
    })),
  );
}

const copiesJson = z.record(
  z.string().regex(/^\d+$/),
  z.record(
    line,
    z.object({
      fail_count: z.coerce.number().default(0),
      last_sync: z.coerce.number().default(0),
      duration: z.coerce.number().default(0).catch(0),
      error: line.default("").catch(""),
    }),
  ),
);

const DAY_MINUTES = 1_440;
const DAYS = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];

/** The longest time between two runs of a schedule; undefined as for `runsOf`. */
export function longestPauseMs(schedule: string): number | undefined {
  const runs = runsOf(schedule) ?? [];
  const [first] = runs;
  if (first === undefined) return undefined;
  const pauses = runs.map((run, index) => (runs[index + 1] ?? first + 7 * DAY_MINUTES) - run);
  return Math.max(...pauses) * 60_000;
}

/**
 * The minutes of the week, from Monday on, of a schedule in Proxmox's form: [WEEKDAYS] [HOURS:]MINUTES, each a list of
 * values, ranges (8..17) and steps (0/15). Undefined for one with dates or other words.
 */
function runsOf(schedule: string): number[] | undefined {
  const words = schedule.trim().toLowerCase().split(/\s+/);
  const days = /^[a-z]/.test(words[0] ?? "")
    ? valuesOf(words.shift() ?? "", DAYS)
    : DAYS.map((_, day) => day);
  const [time = "0:0", ...rest] = words;
  // Minutes alone mean those of each hour.
  const [hour = "", minute = ""] = time.includes(":") ? time.split(":") : ["*", time];
  const [hours, minutes] = [valuesOf(hour, 24), valuesOf(minute, 60)];
  if (!days || !hours || !minutes || rest.length > 0) return undefined;
  return days
    .flatMap((day) => hours.flatMap((at) => minutes.map((past) => day * DAY_MINUTES + at * 60 + past)))
    .sort((a, b) => a - b);
}

/** "*", "8..17/2,22", "mon..fri"; `of` is how many values there are, or their names. */
function valuesOf(text: string, of: number | readonly string[]): number[] | undefined {
  const count = typeof of === "number" ? of : of.length;
  const toValue = (word: string) => {
    const value =
      typeof of === "number" ? (/^\d+$/.test(word) ? Number(word) : -1) : of.indexOf(word.slice(0, 3));
    return value >= 0 && value < count ? value : undefined;
  };
  const found: number[] = [];
  for (const part of text.split(",")) {
    const [range = "", step = ""] = part.split("/");
    const [from = "", to] = range === "*" ? ["0", undefined] : range.split(/\.\.|-/);
    const first = range === "*" ? 0 : toValue(from);
    const last = to === undefined ? (range === "*" || step !== "" ? count - 1 : first) : toValue(to);
    const by = step === "" ? 1 : Number(step);
    if (first === undefined || last === undefined || !(by >= 1)) return undefined;
    for (let value = first; value <= last; value += by) found.push(value);
  }
  return found;
}
