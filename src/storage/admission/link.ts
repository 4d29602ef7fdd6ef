/** Reads what decide.ts has to know about a node's uplink. */

import type { Cluster } from "../../cluster/cluster.ts";
import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import { ZFS_JOBS_FILE } from "../../pve/files/job-files.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { parseSections, type Section } from "../../pve/files/section-file.ts";
import { presentMbit } from "../../pve/replication/job-rate.ts";
import { isSameReplica, parseJob } from "../../pve/replication/jobs.ts";
import { readRuns } from "../../pve/replication/state.ts";
import { readShaping, readUplinks } from "../../state/records/bandwidth.ts";
import { SETTINGS_STATE } from "../../state/records/settings.ts";
import { NODE_TRANSFER_LIMIT, REPLICATE_RATE, TRANSFER_LIMIT } from "../../state/settings/keys.ts";
import { forNode, parseSettings, type Settings } from "../../state/settings/settings.ts";
import { limitAt, limitsByMinute, type TransferLimit } from "../../state/settings/transfer-limit.ts";
import { expectedRate, reliableRate, USABLE_SHARE } from "../../state/uplinks.ts";
import { ASSUMED_MBIT, type Link } from "./decide.ts";

/** The node's own limit, or else the cluster's. Throws E_STATE_FILE for a damaged setting, unless `how` is "peek". */
export function transferLimitOf(
  settings: Settings,
  node: string,
  how: "get" | "peek" = "get",
): TransferLimit {
  return settings[how](forNode(NODE_TRANSFER_LIMIT, node)) ?? settings[how](TRANSFER_LIMIT) ?? [];
}

/** Whether the setting alone keeps a node's transfers from filling its uplink. */
export function isAlwaysLimited(settings: Settings, node: string): boolean {
  return limitsByMinute(transferLimitOf(settings, node, "peek")).every(Number.isFinite);
}

/** Without traffic shaping, only a limit leaves room for corosync. Returns true if automatic replication would have none. */
export async function needsRate(cluster: Cluster, settings: Settings): Promise<boolean> {
  if (settings.get(REPLICATE_RATE) !== undefined || (await readShaping(cluster.here)) === "ours")
    return false;
  const nodes = new Set([cluster.here.name, ...(await cluster.config()).members.keys()]);
  return ![...nodes].every((node) => isAlwaysLimited(settings, node));
}

/**
 * The facts about a link that come from /etc/pve. They are read less often, because they seldom change and /etc/pve may
 * hang.
 */
export interface LinkSettings {
  readonly limit: TransferLimit;
  readonly linkMbit: number | undefined;
  /** Proxmox's jobs. They are read only if there is a limit. */
  readonly jobs: readonly Section[];
}

/** Throws only if /etc/pve cannot be read. */
export async function readLinkSettings(from: Reader, to: string): Promise<LinkSettings> {
  const [text, uplinks] = await Promise.all([
    readPveFile(from, SETTINGS_STATE.path),
    readUplinks(from).catch(() => undefined),
  ]);
  const mbit = uplinks && reliableRate(from.name, to, uplinks);
  // A damaged setting is a finding. It must neither stop the syncs, nor let them fill the link.
  const limit = await Promise.try(transferLimitOf, parseSettings(text), from.name).catch(() => [
    { window: undefined, mbit: (mbit ?? ASSUMED_MBIT) / 2 },
  ]);
  const jobs = limit.length > 0 ? parseSections((await readPveFile(from, ZFS_JOBS_FILE)) ?? "") : [];
  return { limit, linkMbit: mbit && USABLE_SHARE * mbit, jobs };
}

/** The link at this moment. It reads nothing in /etc/pve. */
export async function readLink(from: Reader, { limit, linkMbit, jobs }: LinkSettings): Promise<Link> {
  const limitMbit = limitAt(limit, clock.now());
  const runs = limitMbit !== undefined && jobs.length > 0 ? await readRuns(from) : [];
  let proxmoxMbit = 0;
  for (const run of runs) {
    const job = jobs.find((one) => isSameReplica(parseJob(one, from.name), run));
    if (job) proxmoxMbit += presentMbit(job) ?? Infinity;
  }
  return { limitMbit, proxmoxMbit, linkMbit };
}

/** Without traffic shaping or a limit, a copy takes half of the link, as the replication that `setup` creates does. */
export async function ownRate(cluster: Cluster, settings: Settings, from: string, to: string) {
  if (!(await needsRate(cluster, settings))) return settings.get(REPLICATE_RATE);
  return (expectedRate(from, to, await readUplinks(cluster.here)) ?? ASSUMED_MBIT) / 2;
}
