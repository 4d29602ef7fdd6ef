const DAY_MINUTES = 1_440;
const DAYS = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];

/** The longest time between two runs of a schedule. It is undefined for a schedule that `runsOf` cannot parse. */
export function longestPauseMs(schedule: string): number | undefined {
  const runs = runsOf(schedule) ?? [];
  const [first] = runs;
  if (first === undefined) return undefined;
  const pauses = runs.map((run, index) => (runs[index + 1] ?? first + 7 * DAY_MINUTES) - run);
  return Math.max(...pauses) * 60_000;
}

/**
 * Returns the minutes of the week, counted from Monday, at which a schedule runs. It understands Proxmox's form
 * [WEEKDAYS] [HOURS:]MINUTES, where each part is a list of values, ranges (8..17) and steps (0/15), but no dates or keywords.
 */
function runsOf(schedule: string): number[] | undefined {
  const parts = schedule.trim().toLowerCase().split(/\s+/);
  const days = /^[a-z]/.test(parts[0] ?? "")
    ? valuesOf(parts.shift() ?? "", DAYS)
    : DAYS.map((_, day) => day);
  const [time = "0:0", ...rest] = parts;
  // Minutes without an hour apply to every hour.
  const [hour = "", minute = ""] = time.includes(":") ? time.split(":") : ["*", time];
  const [hours, minutes] = [valuesOf(hour, 24), valuesOf(minute, 60)];
  if (!days || !hours || !minutes || rest.length > 0) return undefined;
  return days
    .flatMap((day) => hours.flatMap((at) => minutes.map((past) => day * DAY_MINUTES + at * 60 + past)))
    .sort((a, b) => a - b);
}

/** Expands a part such as "*", "8..17/2,22" or "mon..fri". `of` is the number of possible values, or their names. */
function valuesOf(text: string, of: number | readonly string[]): number[] | undefined {
  const count = typeof of === "number" ? of : of.length;
  const toValue = (term: string) => {
    const value =
      typeof of === "number" ? (/^\d+$/.test(term) ? Number(term) : -1) : of.indexOf(term.slice(0, 3));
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
