const UNITS: readonly (readonly [ms: number, names: RegExp])[] = [
  [1, /^ms$/],
  [1_000, /^(?:s|secs?|seconds?)$/],
  [60_000, /^(?:m|mins?|minutes?)$/],
  [3_600_000, /^(?:h|hrs?|hours?)$/],
  [86_400_000, /^(?:d|days?)$/],
  [604_800_000, /^(?:w|weeks?)$/],
];

/**
 * Converts a duration such as 90s, "5 min" or 1h30m to milliseconds, or returns undefined. 1M is refused, because it
 * could be a month. A number other than 0 needs a unit, unless there is a `bareUnit`.
 */
export function parseDuration(text: string, bareUnit = ""): number | undefined {
  if (text === "0") return 0;
  if (/M\b|M\d/.test(text)) return undefined;
  const whole = /^[\d.]+$/.test(text) ? `${text}${bareUnit}` : text.toLowerCase();
  const parts = [...whole.matchAll(/(\d+(?:\.\d+)?) ?([a-z]+) ?/gy)];
  if (parts.length === 0 || parts.map(([part]) => part).join("") !== whole) return undefined;
  const total = parts.reduce((sum, [, number, unit = ""]) => {
    const [ms = Number.NaN] = UNITS.find(([, names]) => names.test(unit)) ?? [];
    return sum + Number(number) * ms;
  }, 0);
  return Number.isNaN(total) ? undefined : total;
}
