/** Switches on automatic replication. */

import { counted } from "../format.ts";
import { replicateAutomatically } from "../guests/index.ts";
import type { Cluster } from "../model/cluster.ts";
import { readShaping, readUplinks } from "../model/records/bandwidth.ts";
import { AUTO_REPLICATE, REPLICATE_RATE, REPLICATE_THIN } from "../model/settings/keys.ts";
import { canReplicate, nodesWithThin } from "../model/storages/kinds.ts";
import { expectedRate, rateFlag } from "../model/uplinks.ts";
import { isThin } from "../storage/volume-names.ts";
import { atOneSite, type Facts, type Setup, type Stage, type StageState } from "./stage.ts";

/** The state of a stage that the storages do not allow. It stays open only while a guest has no other protection. */
export async function lackingStorage(
  facts: Facts,
  detail = "not possible until two nodes have ZFS, or two have LVM-thin",
): Promise<StageState> {
  const isOpen = (await facts.guests()).some(({ protection }) => protection.source === "none");
  return { state: isOpen ? "waiting" : "not needed", detail };
}

export const replicationStage: Stage = {
  id: "replication",
  title: "Replication",
  purpose:
    "Every guest on ZFS or LVM-thin gets a replica at another site, from which it can start when its own site fails. " +
    'Proxmox has a few rules for those on ZFS, such as deleting them only with "Purge" (tailmox help everyday).',
  async inspect(facts, { cluster }) {
    const isOn = facts.settings.get(AUTO_REPLICATE);
    const guests = await facts.guests();
    const replicated = guests.filter(({ protection }) => protection.source === "replica").length;
    const syncing = guests.filter(({ firstCopies }) => firstCopies.length > 0).length;
    const detail =
      `${replicated} of ${counted(guests.length, "guest")} replicated` +
      (syncing > 0 ? `, ${syncing} in the initial sync` : "");
    const config = await cluster.config();
    const hasThin = nodesWithThin(config).length > 1 && guests.some(({ setup }) => setup.pools.some(isThin));
    if (isOn && hasThin && facts.settings.get(REPLICATE_THIN) === undefined)
      return { state: "missing", detail: `not automatic on LVM-thin; ${detail}` };
    if (isOn !== undefined)
      return isOn ? { state: "done", detail: `automatic; ${detail}` } : { state: "off", detail };
    if (!canReplicate(config)) return atOneSite(facts) ?? lackingStorage(facts);
    return atOneSite(facts) ?? { state: "missing", detail: `not automatic; ${detail}` };
  },
  async run(setup, facts) {
    const { cluster, options, ui } = setup;
    const limitMbit = await chooseRate(setup, facts);
    const sync = { limitMbit, schedule: undefined, window: undefined };
    await replicateAutomatically(cluster, { ...options, ...sync, command: "setup" }, ui);
  },
};

/** Without traffic shaping, only a limit leaves room for corosync. */
async function chooseRate(
  { cluster, guide }: Setup,
  { settings, sites }: Facts,
): Promise<number | undefined> {
  if (settings.get(REPLICATE_RATE) !== undefined || (await readShaping(cluster.here)) === "ours")
    return undefined;
  const half = Math.max(1, Math.floor((await slowestRate(cluster, [...sites.votes.keys()])) / 2));
  const answer = await guide?.text("Rate limit, well below the slowest upload speed", {
    byDefault: `${half}mbit`,
    whyNot: (rate) => rateFlag.safeParse(rate).error?.issues[0]?.message,
  });
  return answer === undefined ? half : rateFlag.parse(answer);
}

/** The upload of a modest home connection. */
const ASSUMED_MBIT = 10;

/** The rate of the slowest link between these nodes, in Mbit/s. */
export async function slowestRate({ here }: Cluster, nodes: readonly string[]): Promise<number> {
  const uplinks = await readUplinks(here);
  const rates = nodes.flatMap((from) =>
    nodes.flatMap((to) => (to === from ? [] : (expectedRate(from, to, uplinks) ?? ASSUMED_MBIT))),
  );
  return Math.min(...rates);
}
