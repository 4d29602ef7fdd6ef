/** Keeps half of a slow uplink for the household. Traffic shaping protects only the cluster's own traffic. */

import { listed, size } from "../format.ts";
import { detail } from "../host/plan.ts";
import { isShapingOn } from "../links/index.ts";
import { changeSettings } from "../settings/index.ts";
import { readUplinks } from "../state/records/bandwidth.ts";
import {
  AUTO_REPLICATE,
  BACKUP_COPIES,
  NODE_TRANSFER_LIMIT,
  REPLICATE_DIRECTORIES,
  REPLICATE_RATE,
  TRANSFER_LIMIT,
} from "../state/settings/keys.ts";
import { forNode, type Settings } from "../state/settings/settings.ts";
import { expectedRate, formatRate, SLOW_MBIT, type Uplinks } from "../state/uplinks.ts";
import { atOneSite, type Facts, type Setup, type Stage } from "./stage.ts";

interface Proposal {
  readonly node: string;
  readonly uplinkMbit: number;
  readonly dayMbit: number;
}

export const limitStage: Stage = {
  id: TRANSFER_LIMIT.key,
  title: "Room for the household",
  offer: "leave half of the uplink free by day",
  outcome: () => "limit transfers by day, so that the household keeps half of the uplink",
  covers: ["store-settings"],
  async inspect(facts, { cluster }) {
    const { settings, sites } = facts;
    const nodes = [...sites.votes.keys()];
    if (hasOwnLimit(settings, nodes)) return { state: "done", detail: describeLimits(settings, nodes) };
    const lone = atOneSite(facts);
    if (lone) return lone;
    const uplinks = await readUplinks(cluster.here);
    const isMeasured = (await isShapingOn(cluster)) && nodes.every((node) => uplinks.lines[node]);
    if (!isMeasured || proposalsFor(facts, uplinks).length > 0)
      return { state: "missing", detail: "transfers can take most of the uplink" };
    return { state: "not needed", detail: FAST_LINKS };
  },
  async prepare(setup, facts) {
    const proposals = await proposalsNow(setup, facts, true);
    if (proposals.length === 0) return undefined;
    return { dayLimitMbit: Math.min(...proposals.map(({ dayMbit }) => dayMbit)) };
  },
  async run(setup, facts) {
    const { cluster, options, ui } = setup;
    const proposals = await proposalsNow(setup, facts, options.dryRun);
    if (proposals.length === 0)
      return ui.progress.note(`A proposal needs traffic shaping, which measures the uplinks. ${BY_HAND}`);
    // A script that repeats `setup --yes` must not slow down a running cluster after an update.
    if (options.yes && (await isTransferring(setup, facts))) return ui.progress.note(BY_HAND);
    const slowest = formatRate(Math.min(...proposals.map(({ dayMbit }) => dayMbit)));
    const brief = `Initial syncs and failbacks then take longer by day, at ${slowest}.`;
    const losses = [detail([...proposals.map(describe), CONSEQUENCE], brief)];
    const changes = proposals.map(
      ({ node, dayMbit }) =>
        [forNode(NODE_TRANSFER_LIMIT, node), `${dayMbit}mbit,${NIGHT}=unlimited`] as const,
    );
    await changeSettings(cluster, NODE_TRANSFER_LIMIT, changes, { ...options, command: "setup", losses }, ui);
  },
};

const NIGHT = "23:00-07:00";
/** Hosts that are set up side by side have measured their LAN. */
const FAST_LINKS = `the links have ${formatRate(SLOW_MBIT)} or more; after a move, run tailmox bandwidth measure and setup again`;
const BY_HAND = `To set a limit: tailmox config set ${TRANSFER_LIMIT.key} RATE`;
const CONSEQUENCE = `Initial syncs and failbacks therefore take longer by day. To change a limit: tailmox config set ${NODE_TRANSFER_LIMIT.key} RATE`;

/** Any of these shows that the owner has thought about it, even "unlimited". */
function hasOwnLimit(settings: Settings, nodes: readonly string[]): boolean {
  return [TRANSFER_LIMIT, REPLICATE_RATE, ...nodes.map((node) => forNode(NODE_TRANSFER_LIMIT, node))].some(
    ({ key }) => settings.texts.has(key),
  );
}

function describeLimits(settings: Settings, nodes: readonly string[]): string {
  const textOf = (node: string) =>
    settings.texts.get(forNode(NODE_TRANSFER_LIMIT, node).key) ?? settings.texts.get(TRANSFER_LIMIT.key);
  const limits = [...Map.groupBy(nodes, textOf)].flatMap(([text, own]) =>
    text === undefined ? [] : own.length === nodes.length ? text : `${listed(own)}: ${text}`,
  );
  return limits.join("; ") || `${settings.texts.get(REPLICATE_RATE.key)} for each job`;
}

/** Without traffic shaping, a night without a limit would slow down the cluster, so replication asks for a rate instead. */
async function proposalsNow(
  { cluster, options }: Setup,
  facts: Facts,
  isPlanning: boolean,
): Promise<Proposal[]> {
  const isShaped = (isPlanning && options.willShape) || (await isShapingOn(cluster));
  return isShaped ? proposalsFor(facts, await readUplinks(cluster.here)) : [];
}

/** Only the links to other sites cross the uplink, and the nodes of a site share it. */
function proposalsFor({ sites }: Facts, uplinks: Uplinks): Proposal[] {
  return sites.all.flatMap(({ nodes }) => {
    const remote = [...sites.votes.keys()].filter((node) => !nodes.includes(node));
    const rates = nodes.flatMap((from) => remote.flatMap((to) => expectedRate(from, to, uplinks) ?? []));
    const uplinkMbit = Math.max(...rates);
    if (rates.length === 0 || uplinkMbit >= SLOW_MBIT) return [];
    const dayMbit = Math.max(1, Math.round(uplinkMbit / 2 / nodes.length));
    return nodes.map((node) => ({ node, uplinkMbit, dayMbit }));
  });
}

function describe({ node, uplinkMbit, dayMbit }: Proposal): string {
  const perHour = size(dayMbit * 125_000 * 3_600);
  return `${node} can send ${formatRate(uplinkMbit)}. By day it will use ${formatRate(dayMbit)}, which moves about ${perHour} an hour.`;
}

async function isTransferring({ cluster }: Setup, { settings }: Facts): Promise<boolean> {
  return (
    [AUTO_REPLICATE, BACKUP_COPIES, REPLICATE_DIRECTORIES].some(({ key }) => settings.texts.has(key)) ||
    (await cluster.config()).jobs.length > 0
  );
}
