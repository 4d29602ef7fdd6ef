/** What grows in a pool, and when it will be full, from a sample of each of the last days. */

import type { SpaceSample, SpaceSamples } from "../state/records/space-samples.ts";
import type { Capacity } from "./limits.ts";

const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;
const MOST_SAMPLES = 7;
/** A pool whose newest sample is older than this counts as not measured. */
const OUTDATED_MS = 2 * DAY_MS;
const FURTHEST_DAYS = 365;
/** A smaller share of a pool is not worth naming as growth. */
const NOISE = 0.002;
/** After a change by this share of a pool, its last sample no longer says what takes the space. */
export const LARGE_CHANGE = 0.05;

export type Consumer = "guests" | "saved" | "bases" | "replicas";

export interface Trend {
  /** What the pool had without its restore points at the newest sample. */
  readonly lastingBytes: number;
  /** What has grown within `spanMs`, the most first. */
  readonly grown: readonly { readonly consumer: Consumer; readonly bytes: number }[];
  readonly spanMs: number;
  /** How `lastingBytes` changes on a usual day. It is undefined until there are samples of three days. */
  readonly bytesPerDay?: number | undefined;
  /** It is undefined unless the pool has grown on most days. */
  readonly fullInDays: number | undefined;
}

/** A pool is measured once a day, and after a change such as an initial sync or a failover. */
export function wantsSample(
  record: SpaceSamples | undefined,
  name: string,
  { freeBytes, totalBytes }: Capacity,
  nowMs: number,
  owned?: readonly string[],
): boolean {
  const last = samplesOf(record, name, nowMs).at(-1);
  if (!last || nowMs - last.atMs >= DAY_MS) return true;
  const change = Math.abs(1 - freeBytes / totalBytes - last.usedBytes / last.totalBytes);
  const hasOtherGuests = owned !== undefined && owned.join() !== last.owned?.join();
  return (change >= LARGE_CHANGE || hasOtherGuests) && nowMs - last.atMs >= HOUR_MS;
}

/** A sample's `owned`. */
export function guestsOwnedBy(node: string, homes: ReadonlyMap<string, string>): string[] {
  return [...homes].flatMap(([id, home]) => (home === node ? id : [])).sort();
}

/** Those from the future were taken by a wrong clock. */
export function samplesOf(record: SpaceSamples | undefined, name: string, nowMs: number): SpaceSample[] {
  const samples = record?.pools.find((one) => one.name === name)?.samples ?? [];
  // The time of a probe is that of its start.
  return samples.filter(({ atMs }) => atMs <= nowMs + 60_000 && nowMs - atMs <= 2 * MOST_SAMPLES * DAY_MS);
}

/** All samples but the newest are at least a day apart, however often a pool is measured. */
export function withSample(
  record: SpaceSamples | undefined,
  name: string,
  sample: SpaceSample,
): SpaceSamples {
  const own = samplesOf(record, name, sample.atMs);
  const isInterim = (own.at(-1)?.atMs ?? 0) - (own.at(-2)?.atMs ?? -Infinity) < DAY_MS;
  const earlier = (isInterim ? own.slice(0, -1) : own).map(({ owned: _, ...rest }) => rest);
  const samples = [...earlier, sample].slice(-MOST_SAMPLES);
  const others = (record?.pools ?? []).filter(
    (one) => one.name !== name && samplesOf(record, one.name, sample.atMs).length > 0,
  );
  return { pools: [...others, { name, samples }] };
}

/** By the names of the pools that have a recent sample. */
export function trendsIn(record: SpaceSamples | undefined, nowMs: number): Map<string, Trend> {
  return new Map(
    (record?.pools ?? []).flatMap(({ name }) => {
      const trend = trendOf(samplesOf(record, name, nowMs), nowMs);
      return trend ? [[name, trend] as const] : [];
    }),
  );
}

function trendOf(samples: readonly SpaceSample[], nowMs: number): Trend | undefined {
  const [first, last] = [samples[0], samples.at(-1)];
  if (!first || !last || nowMs - last.atMs > OUTDATED_MS) return undefined;
  const change = (consumer: Consumer) => bytesOf(last, consumer) - bytesOf(first, consumer);
  // A failover turns replicas into guests and a failback turns them back, which is no growth.
  const shrunk = Math.min(0, change("guests"), change("replicas"));
  const grown = (["guests", "saved", "bases", "replicas"] as const)
    .map((consumer) => ({
      consumer,
      bytes: change(consumer) + (consumer === "guests" || consumer === "replicas" ? shrunk : 0),
    }))
    .filter(({ bytes }) => bytes >= NOISE * last.totalBytes)
    .sort((a, b) => b.bytes - a.bytes);
  const usual = rateOf(samples);
  const rate = usual ?? 0;
  const days = (last.atMs - nowMs + (last.totalBytes - lastingOf(last)) / rate) / DAY_MS;
  return {
    lastingBytes: lastingOf(last),
    grown,
    spanMs: last.atMs - first.atMs,
    bytesPerDay: usual === undefined ? undefined : Math.round(usual * DAY_MS),
    fullInDays: rate > 0 && grown.length > 0 && days <= FURTHEST_DAYS ? Math.max(0, days) : undefined,
  };
}

/** Bytes per millisecond. It is the lower median of the days, so that one new guest or one download is no trend. */
function rateOf(samples: readonly SpaceSample[]): number | undefined {
  const rates = samples.flatMap((one, index) => {
    const before = samples[index - 1];
    const ms = one.atMs - (before?.atMs ?? Infinity);
    return before && ms >= DAY_MS / 2 ? (lastingOf(one) - lastingOf(before)) / ms : [];
  });
  return rates.length < 2 ? undefined : rates.sort((a, b) => a - b)[Math.floor((rates.length - 1) / 2)];
}

function lastingOf({ usedBytes, history }: SpaceSample): number {
  return usedBytes - history;
}

export function bytesOf(sample: SpaceSample, consumer: Consumer): number {
  return consumer === "guests"
    ? lastingOf(sample) - sample.bases - sample.saved - sample.replicas
    : sample[consumer];
}
