/** The fill levels at which LVM creates no thin volume or snapshot (docs/dev/facts/lvm-thin.md#refused-volumes). */

import type { Argv, Reader } from "../../host/host.ts";
import { trim } from "../../host/unix-text.ts";
import { thinFailure } from "./programs.ts";

export const THRESHOLD_SETTING = "thin_pool_autoextend_threshold";

export interface Threshold {
  /** It applies to the data and to the metadata. */
  readonly percent: number;
  /** The metadata profile of the pool or of its volume group, which comes before lvm.conf. */
  readonly profile?: string | undefined;
}

/** The pools for which the owner has set a threshold, by VG/POOL. Throws E_COPY_FAILED. */
export async function readThresholds(host: Reader): Promise<Map<string, Threshold>> {
  const fields = "lv_full_name,lv_profile,vg_profile";
  const pools = await ask(host, ["lvs", "--noheadings", "--select", 'lv_attr=~"^t"', "-o", fields]);
  const thresholds = new Map<string, Threshold>();
  for (const row of pools.split("\n").map(trim).filter(Boolean)) {
    const [pool = "", profile] = row.split(/ +/);
    // LVM itself passes over a profile whose file is missing.
    const percent = await percentIn(host, profile).catch(() => percentIn(host, undefined));
    if (percent < 100) thresholds.set(pool, { percent, profile });
  }
  return thresholds;
}

async function percentIn(host: Reader, profile: string | undefined): Promise<number> {
  const options = ["--typeconfig", "full", ...(profile ? ["--metadataprofile", profile] : [])];
  const setting = await ask(host, ["lvmconfig", ...options, `activation/${THRESHOLD_SETTING}`]);
  return Number(/=(\d+)/.exec(setting)?.[1] ?? 100);
}

async function ask(host: Reader, argv: Argv): Promise<string> {
  const result = await host.run(argv, { timeoutMs: 120_000 });
  if (result.exitCode !== 0) throw thinFailure(host.name, argv[0], result);
  return result.stdout;
}

/** How the owner lifts a threshold. */
export function thresholdAdvice(node: string, profile: string | undefined): string {
  const file = profile ? `/etc/lvm/profile/${profile}.profile` : "/etc/lvm/lvm.conf";
  return `if its volume group has no room to extend it, set ${THRESHOLD_SETTING} = 100 in ${file} on ${node}`;
}

const RESERVE = { bytes: 4 * 2 ** 20, mostShare: 0.25 };

/** Turns the used share of a pool's metadata into that of the part that LVM lets new volumes use, whatever its settings. */
export function ofUsableMetadata(share: number, metadataBytes: number): number {
  return share / (1 - Math.min(RESERVE.mostShare, RESERVE.bytes / metadataBytes));
}
