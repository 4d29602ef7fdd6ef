/** How many restore points are kept, in the words of Proxmox's backup retention (docs/dev/facts/proxmox.md#snapshots). */

import { z } from "zod";

/** In the order in which Proxmox applies them, after `keep-last`. */
export const PERIODS = ["hourly", "daily", "weekly", "monthly", "yearly"] as const;
export type Period = (typeof PERIODS)[number];

export interface Retention {
  /** The shortest period with a count. Each guest gets one point in it. */
  readonly period: Period;
  /** The counts by the word after "keep-". */
  readonly counts: ReadonlyMap<string, number>;
}

const OPTION = new RegExp(`^keep-(last|${PERIODS.join("|")})=(\\d{1,4})$`);

export const retentionOrOff = z.string().transform((text, context): Retention | "off" => {
  const refuse = (message: string) => {
    context.addIssue(message);
    return z.NEVER;
  };
  if (text.trim() === "off") return "off";
  const counts = new Map<string, number>();
  for (const option of text.split(",")) {
    const [, word, count] = OPTION.exec(option.trim()) ?? [];
    if (word === undefined)
      return refuse(
        "expected off, or counts such as keep-daily=7,keep-weekly=4. There are also keep-last, keep-hourly, keep-monthly and keep-yearly",
      );
    if (counts.has(word)) return refuse(`keep-${word} is given twice`);
    counts.set(word, Number(count));
  }
  const period = PERIODS.find((one) => counts.get(one));
  return period
    ? { period, counts }
    : refuse("this does not say how often a point is taken. Add a count above 0, such as keep-daily=7");
});
