/**
 * Proxmox limits a run only by its job's rate, so that is where a node's limit has to go. The job's comment then records the
 * guest's own rate. One write changes both, so no split and no migration can part them.
 */

import { type Section, type SectionEdit, setting } from "../files/section-file.ts";

/** Proxmox accepts no rate limit below 1 MB/s (docs/dev/facts/proxmox.md#migration-and-replication). */
export const MIN_LIMIT_MBIT = 8;

/** It has no character that Proxmox would escape. Proxmox counts in MB/s. */
const MARK = / ?\(tailmox transfer-limit ([\d.]+), own rate ([\d.]+|none)\)/;

/** The rate with which the job's next run would send. */
export function presentMbit(job: Section): number | undefined {
  return Number(setting(job, "rate")) * 8 || undefined;
}

/** A rate that differs from the one in the mark has been set by the owner since. */
export function ownMbit(job: Section): number | undefined {
  const [, limited, own] = MARK.exec(setting(job, "comment") ?? "") ?? [];
  return Number(limited) * 8 === presentMbit(job) ? Number(own) * 8 || undefined : presentMbit(job);
}

export function isMarked(job: Section): boolean {
  return MARK.test(setting(job, "comment") ?? "");
}

/** The edit that gives a job the lower of its own rate and a limit. It is empty if the job has that already. */
export function limitEdit(
  job: Section,
  limitMbit: number | undefined,
  own = ownMbit(job),
): NonNullable<SectionEdit> {
  const mbit = Math.max(MIN_LIMIT_MBIT, limitMbit ?? Infinity);
  const isLimited = mbit < (own ?? Infinity);
  if (!isLimited && !isMarked(job)) return {};
  const inProxmox = (value: number) => String(Number((value / 8).toFixed(6)));
  const ownRate = own === undefined ? null : inProxmox(own);
  const rate = isLimited ? inProxmox(mbit) : ownRate;
  const mark = isLimited ? ` (tailmox transfer-limit ${rate}, own rate ${ownRate ?? "none"})` : "";
  const comment = ((setting(job, "comment") ?? "").replace(MARK, "") + mark).trim() || null;
  const isSame = rate === (setting(job, "rate") ?? null) && comment === (setting(job, "comment") ?? null);
  return isSame ? {} : { rate, comment };
}

/** The edit that gives a marked job another rate of its own, within the limit that it has. */
export function ownRateEdit(job: Section, mbit: number): NonNullable<SectionEdit> {
  const [, limited] = MARK.exec(setting(job, "comment") ?? "") ?? [];
  return limitEdit(job, Number(limited) * 8 || undefined, Math.max(MIN_LIMIT_MBIT, mbit));
}
