/** The stages for the traffic between the sites. */

import { counted } from "../format.ts";
import { enableNetwork } from "../guests/index.ts";
import { applyShaping, isShapingOn, measureRates, readBandwidthFacts } from "../links/index.ts";
import { readNetwork } from "../model/records/network.ts";
import { checkGuestPolicy } from "../tailnet/policy/on-nodes.ts";
import { atOneSite, type Setup, type Stage } from "./stage.ts";

export const shapingStage: Stage = {
  id: "traffic-shaping",
  title: "Traffic shaping",
  purpose:
    "Replication and backups can fill an uplink, and the cluster's own traffic then waits behind them.",
  async inspect(facts, { cluster }) {
    if (await isShapingOn(cluster)) return { state: "done", detail: "corosync has priority" };
    return atOneSite(facts) ?? { state: "missing", detail: "a large transfer slows the cluster down" };
  },
  async run({ cluster, options, ui }) {
    let facts = await readBandwidthFacts(cluster);
    if (facts.nodes.some(({ host }) => !facts.uplinks.lines[host.name])) {
      // The plan depends on the rates, so measuring belongs to the facts if somebody can be asked afterwards.
      const isLooking = !options.dryRun && (options.yes || ui.ask !== undefined);
      const shown = isLooking ? { ...ui, progress: { ...ui.progress, plan: () => undefined } } : ui;
      if (!(await measureRates(cluster, facts, undefined, { ...options, yes: isLooking }, shown))) return;
      facts = await readBandwidthFacts(cluster);
    }
    const acceptRisk = options.acceptRisks.filter((risk) => risk === "qdisc");
    const { outcome, notes } = await applyShaping(cluster, facts, { ...options, acceptRisk }, ui);
    if (outcome === "applied") ui.progress.note(...notes);
  },
};

export const networkStage: Stage = {
  id: "guest-network",
  title: "Guest network",
  purpose:
    "A guest that starts at another site can keep its IP address there. Guests then have to be moved between sites " +
    "with tailmox migrate, and not in the web interface.",
  async inspect(facts, setup) {
    const table = await readNetwork(setup.cluster.here);
    if (!table)
      return atOneSite(facts) ?? { state: "missing", detail: "a guest loses its address at another site" };
    const subnets = [...new Set(table.lans.map(({ subnet }) => subnet))];
    return (await isBlocked(setup, subnets))
      ? { state: "missing", detail: "the tailnet policy lacks its rules" }
      : { state: "done", detail: `enabled for ${counted(table.lans.length, "LAN")}` };
  },
  async run(setup) {
    const { cluster, options, ui } = setup;
    const preparePolicy = (subnets: readonly string[]) => allowGuests(setup, subnets);
    const { outcome } = await enableNetwork(cluster, { ...options, preparePolicy }, ui);
    if (outcome !== "nothing to do") return;
    const lans = (await readNetwork(cluster.here))?.lans ?? [];
    await preparePolicy([...new Set(lans.map(({ subnet }) => subnet))]);
  },
};

async function allowGuests({ tailnet, ui }: Setup, subnets: readonly string[]): Promise<void> {
  if (subnets.length === 0 || (await tailnet.allow({ guests: { subnets, users: ["autogroup:member"] } })))
    return;
  ui.progress.note(
    "!! Your devices cannot reach a guest at another site until the tailnet policy has its rules. To add them, run " +
      "on a node: tailmox tailnet policy apply",
  );
}

async function isBlocked({ cluster }: Setup, subnets: readonly string[]): Promise<boolean> {
  const online = (await cluster.status()).members.filter(({ online }) => online);
  const nodes = online.map(async ({ name, link0: address }) => ({
    name,
    address,
    reader: await cluster.node(name),
  }));
  return (await checkGuestPolicy(await Promise.all(nodes), subnets)).blocked.length > 0;
}
