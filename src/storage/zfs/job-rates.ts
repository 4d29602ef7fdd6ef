/** Brings Proxmox's runs as close to a node's limit as the rates of their jobs allow. Proxmox runs one job at a time. */

import { formatGuests } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import type { Part, PartContext } from "../../parts/part.ts";
import type { ClusterConfig } from "../../pve/nodes.ts";
import { limitEdit, MIN_LIMIT_MBIT } from "../../pve/replication/job-rate.ts";
import { jobsOf } from "../../pve/replication/jobs.ts";
import { editJobs } from "../../pve/replication/replication.ts";
import { readShaping } from "../../state/records/bandwidth.ts";
import { NODE_TRANSFER_LIMIT, REPLICATE_RATE, TRANSFER_LIMIT } from "../../state/settings/keys.ts";
import { forNode, type Settings } from "../../state/settings/settings.ts";
import { limitAt, limitsByMinute } from "../../state/settings/transfer-limit.ts";
import { formatRate } from "../../state/uplinks.ts";
import { isAlwaysLimited, transferLimitOf } from "../admission/link.ts";
import { propertiesOf } from "../properties.ts";

/** The timer runs every five minutes, so a lower limit is applied this early. */
const AHEAD_MS = 6 * 60_000;

export const transferLimitPart: Part = {
  id: "transfer-limit",
  title: "the limit of transfers",
  settings: [TRANSFER_LIMIT, NODE_TRANSFER_LIMIT],
  preview,
  async plan({ cluster, node, settings }) {
    const config = await cluster.config();
    const limit = transferLimitOf(settings, node);
    const limits = [0, AHEAD_MS].map((ms) => limitAt(limit, clock.now() + ms) ?? Infinity);
    const mbit = Math.min(...limits) * shareOfProxmox(config, node);
    const own = jobsOf(config).flatMap(({ id, kind, source }) =>
      kind === "zfs" && source === node ? id : [],
    );
    const ids = config.jobs
      .filter((job) => own.includes(job.id) && Object.keys(limitEdit(job, mbit)).length > 0)
      .map(({ id }) => id);
    if (ids.length === 0) return { steps: [] };
    const step = {
      title: `adjust the rate of job ${ids.join(", ")} to the setting ${TRANSFER_LIMIT.key}`,
      do: () => editJobs(cluster.here, "adjust the rate of", ids, (job) => limitEdit(job, mbit)),
    };
    // The hours change twice a day, which is no difference that the owner has to hear of.
    return { steps: [step], isBookkeeping: true };
  },
};

/** A run cannot be slowed down once it has begun, so it must leave room for the jobs that tailmox runs. */
function shareOfProxmox(config: ClusterConfig, node: string): number {
  return jobsOf(config).some(({ kind, source }) => !propertiesOf(kind).hasProxmoxJobs && source === node)
    ? 0.5
    : 1;
}

/** Says where the limit will not be what decides. */
async function preview({ cluster, settings }: PartContext, before: Settings): Promise<string[]> {
  const config = await cluster.config();
  const isShaped = (await readShaping(cluster.here)) === "ours";
  const notes = [...config.members.keys()].flatMap((node) => {
    const limits = limitsByMinute(transferLimitOf(settings, node));
    const jobs = jobsOf(config).filter(({ source }) => source === node);
    const highest = Math.max(0, ...limits.filter(Number.isFinite));
    const slower = Map.groupBy(
      jobs.filter(({ limitMbit = Infinity }) => limitMbit < highest),
      ({ target }) => target,
    );
    const lines = [...slower].map(([target, own]) => {
      const guests = own.map(({ guest }) => guest);
      return `A lower rate of their own stays in force for ${formatGuests(guests)}. To lift it: tailmox replicate ${guests.join(" ")} ${target} --rate 100gbit`;
    });
    if (
      jobs.some(({ kind }) => kind === "zfs") &&
      Math.min(...limits) * shareOfProxmox(config, node) < MIN_LIMIT_MBIT
    )
      lines.push(
        `!! Runs on ZFS will use up to ${formatRate(MIN_LIMIT_MBIT)}, because Proxmox has no lower limit.`,
      );
    const isUnguarded =
      !isShaped && !isAlwaysLimited(settings, node) && (highest > 0 || isAlwaysLimited(before, node));
    if (isUnguarded && jobs.some(({ limitMbit }) => limitMbit === undefined))
      lines.push(
        `!! At times, nothing will keep the syncs of ${node} from slowing down the cluster. To prevent that: tailmox bandwidth measure; tailmox bandwidth apply`,
      );
    const own = forNode(NODE_TRANSFER_LIMIT, node).key;
    if (
      settings.texts.has(own) &&
      settings.texts.get(TRANSFER_LIMIT.key) !== before.texts.get(TRANSFER_LIMIT.key)
    )
      lines.push(`!! ${node} keeps its own limit. To end that: tailmox config unset ${own}`);
    const rate = settings.peek(REPLICATE_RATE);
    if (rate !== undefined && rate < highest && (isShaped || isAlwaysLimited(settings, node)))
      lines.push(
        `New jobs still get a rate of ${formatRate(rate)}. To end that: tailmox config unset ${REPLICATE_RATE.key}`,
      );
    return lines;
  });
  return [...new Set(notes)];
}
