/** The value of the setting `transfer-limit`, such as "10mbit,23:00-07:00=50mbit". */

import { z } from "zod";
import { isWithin, timeWindow } from "../records/initial-syncs.ts";
import { formatRate, rateFlag, spellRate } from "../uplinks.ts";
import { spellWindow } from "./spelling.ts";

/** The first entry that applies counts, so the one without a window is the last. Without `mbit` there is no limit. */
export type TransferLimit = readonly {
  readonly window: string | undefined;
  readonly mbit: number | undefined;
}[];

const UNLIMITED = "unlimited";

export const transferLimit = z.string().transform((text, context): TransferLimit => {
  const entries = text.split(",").map((entry) => {
    const [, hours, rate = ""] = /^(?:(.*)=)?(.*)$/.exec(entry) ?? [];
    const window = timeWindow.optional().safeParse(hours);
    const mbit = rateFlag.optional().safeParse(rate === UNLIMITED ? undefined : rate);
    const problem = (window.error ?? mbit.error)?.issues[0]?.message;
    if (problem) context.addIssue(`${problem}. A whole value looks like 10mbit,23:00-07:00=50mbit`);
    return { window: window.data, mbit: mbit.data };
  });
  const always = entries.filter(({ window }) => window === undefined);
  if (always.length > 1)
    context.addIssue("only one rate can be without hours, as in 10mbit,23:00-07:00=50mbit");
  return [...entries.filter(({ window }) => window !== undefined), ...always];
});

/** Reads "10 Mbit/s, 23-7 = none" and "11pm to 7am 50mbit". */
export function spellTransferLimit(text: string): string {
  const spellEntry = (entry: string) => {
    const [, hours, rate = entry] = /^(.+?)(?: ?= ?| )([a-z]+|[\d.]+ ?[kmg][a-z/]+)$/i.exec(entry) ?? [];
    const window = hours === undefined ? undefined : spellWindow(hours);
    return timeWindow.safeParse(window).success ? `${window}=${spellValue(rate)}` : spellValue(entry);
  };
  const spellValue = (rate: string) => (/^(?:unlimited|none|off)$/i.test(rate) ? UNLIMITED : spellRate(rate));
  return text.split(/ ?, ?/).map(spellEntry).join(",");
}

export function describeTransferLimit(text: string): string[] {
  const limit = transferLimit.safeParse(text).data ?? [];
  const words = (mbit: number | undefined) => (mbit === undefined ? "no limit" : formatRate(mbit));
  const windows = limit.flatMap(({ window, mbit }) => (window ? `${words(mbit)} during ${window}` : []));
  const otherwise = words(limit.find(({ window }) => !window)?.mbit);
  return windows.length > 0
    ? [`By each node's clock: ${windows.join(", ")}, and otherwise ${otherwise}.`]
    : [];
}

/** The limit at this time, in this host's time zone. */
export function limitAt(limit: TransferLimit, atMs: number): number | undefined {
  return limit.find(({ window }) => isWithin(window, new Date(atMs)))?.mbit;
}

/** The limit in each minute of a day, or once if it never changes. Infinity stands for none. */
export function limitsByMinute(limit: TransferLimit): number[] {
  const length = limit.some(({ window }) => window) ? 1_440 : 1;
  return Array.from(
    { length },
    (_, minute) => limitAt(limit, new Date(2001, 0, 1, 0, minute).getTime()) ?? Infinity,
  );
}
