import { UserError } from "../../errors.ts";
import { alignColumns, wrap } from "../../format.ts";
import type { ForecastOptions, RingForecast } from "../forecast/forecast.ts";
import { outlookOf, ringReport } from "../forecast/forecast.ts";
import type { Mesh } from "../forecast/mesh.ts";
import { ms, rate, withoutNoBreak } from "../forecast/report.ts";
import { bestRing, ringOrder } from "../forecast/ring.ts";
import type { TotemSettings, TunedSettings } from "../forecast/timers.ts";
import { OUTAGE_LIMIT_WITHOUT_HA_MS, tunedSettings } from "../forecast/timers.ts";

/** New settings compared with the old ones, with a forecast for each. */
export interface TunePreview {
  readonly totem: TotemSettings;
  readonly changes: readonly ChangedKey[];
  readonly ring: ReturnType<typeof ringReport>;
  readonly before: RingForecast;
  readonly after: RingForecast;
}

/** Settings with the reason for each relevant key. */
export interface Reasoned {
  readonly settings: TotemSettings;
  readonly reasons: Readonly<Record<string, string>>;
}

export interface ChangedKey {
  readonly key: string;
  readonly old: number | null;
  readonly new: number;
  readonly why: string;
}

/** Forecasts the old and the new settings. `fastNow` is `fastDataUp` for the old ones. */
export function previewTune(
  mesh: Mesh,
  old: TotemSettings,
  wanted: Reasoned,
  options: ForecastOptions,
  fastNow: boolean,
): TunePreview {
  const order = ringOrder(mesh);
  return {
    totem: wanted.settings,
    changes: changedKeys(old, wanted),
    ring: ringReport(mesh),
    before: outlookOf(mesh, order, old, { ...options, fastDataUp: fastNow }),
    after: outlookOf(mesh, order, wanted.settings, options),
  };
}

/**
 * Calculates the settings of docs/dev/facts/corosync.md#settings-for-long-distances for a mesh. Throws E_TUNE_NO_FIT if no
 * token timeout suits the ring.
 */
export function fittingSettings(mesh: Mesh, limitMs: number): TunedSettings {
  const order = ringOrder(mesh);
  const tuned = tunedSettings(mesh, order, { limitMs });
  if (tuned.fits) return tuned;
  const best = bestRing(mesh);
  const { fits } = tunedSettings(mesh, best.order, { limitMs });
  const limitWithoutHa = { limitMs: OUTAGE_LIMIT_WITHOUT_HA_MS };
  const withoutHa = limitMs < limitWithoutHa.limitMs && tunedSettings(mesh, order, limitWithoutHa).fits;
  throw new UserError(
    "E_TUNE_NO_FIT",
    `With any settings, a node failure would block configuration changes for more than ${limitMs / 1000} s.`,
    {
      likely:
        "the latency between the nodes is too high, or the order of the node IDs sends the token back and forth between sites",
      fix: `${
        fits
          ? `assign the node IDs in the order ${best.order.map((index) => mesh.hosts[index]?.name).join(", ")} (see tailmox forecast)`
          : "do not cluster these hosts; use separate clusters and Proxmox Datacenter Manager"
      }${withoutHa ? "; or, if you will never use HA, add --accept-risk no-ha" : ""}`,
    },
  );
}

/** Builds the `result` of `tailmox tune --json`. */
export function tuneResult({ before, after, ...rest }: TunePreview) {
  return { ...rest, before: brief(before), after: brief(after) };
}

/** Formats each changed key with its reason, and then both forecasts side by side. */
export function tuneLines({ changes, before, after }: TunePreview, settings: string): string[] {
  const stability = ({ changes: found }: RingForecast) => (found ? rate(found.mean) : "cannot form");
  const crash = ({ figures }: RingForecast) => ms(figures.outageMs.crash);
  const silence = ({ figures }: RingForecast) => ms(figures.survivesOutageMs);
  const colour = ({ verdict }: RingForecast) => verdict.colour.toUpperCase();
  return withoutNoBreak([
    changes.length === 0 ? "No settings need to change." : "New corosync settings:",
    "",
    ...changes.flatMap(({ key, old, new: value, why }) => [
      `  ${key}  ${old ?? "default"} -> ${value}`,
      ...(why === "" ? [] : wrap(why, "      ", "      ")),
    ]),
    "",
    ...alignColumns([
      ["  forecast", settings, "new"],
      ["  verdict", colour(before), colour(after)],
      ["  membership changes", stability(before), stability(after)],
      ["  link outage tolerated", silence(before), silence(after)],
      ["  blocked after a node failure", crash(before), crash(after)],
    ]),
    "",
  ]);
}

/** Lists the keys whose new value differs from the old one. */
export function changedKeys(old: TotemSettings, { settings, reasons }: Reasoned): ChangedKey[] {
  const was = new Map<string, number | undefined>(Object.entries(old));
  const is = new Map<string, number | undefined>(Object.entries(settings));
  return Object.entries(reasons).flatMap(([key, why]) => {
    const value = is.get(key);
    return value === undefined || was.get(key) === value
      ? []
      : [{ key, old: was.get(key) ?? null, new: value, why }];
  });
}

function brief({ figures, changes, verdict }: RingForecast) {
  return {
    verdict: verdict.colour,
    reasons: verdict.reasons.map(({ text }) => text),
    membershipChangesPerDay: changes ? { mean: changes.mean, low: changes.low, high: changes.high } : null,
    outageMs: figures.outageMs,
    writeLatencyMs: figures.writeLatencyMs,
    survivesOutageMs: figures.survivesOutageMs,
  };
}
