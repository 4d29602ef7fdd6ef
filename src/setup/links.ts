/** The stages for the traffic between the sites. */

import { counted } from "../format.ts";
import { enableNetwork } from "../guests/index.ts";
import { contains } from "../ip.ts";
import { applyShaping, isShapingOn, measureRates, readBandwidthFacts } from "../links/index.ts";
import { NETWORK_STATE, readNetwork } from "../model/records/network.ts";
import { crashWarnings } from "../tailnet/cli/offload.ts";
import { DEFAULT_TAG, readTailnet } from "../tailnet/cli/tailnet.ts";
import { checkGuestPolicy } from "../tailnet/policy/on-nodes.ts";
import { atOneSite, type Setup, type Stage } from "./stage.ts";

export const shapingStage: Stage = {
  id: "traffic-shaping",
  title: "Traffic shaping",
  offer: "measure links; put cluster traffic first",
  async inspect(facts, { cluster }) {
    if (await isShapingOn(cluster)) return { state: "done", detail: "corosync has priority" };
    return atOneSite(facts) ?? { state: "missing", detail: "a large transfer slows the cluster down" };
  },
  prepare: async (setup) => (await measuredFacts(setup)) && { willShape: true },
  async run(setup) {
    const { cluster, options, ui } = setup;
    const facts = await measuredFacts(setup);
    if (!facts) return;
    const acceptRisk = options.acceptRisks.filter((risk) => risk === "qdisc");
    const { outcome, notes } = await applyShaping(cluster, facts, { ...options, acceptRisk }, ui);
    if (outcome === "applied") ui.progress.note(...notes);
  },
};

/** The plan depends on the rates, so measuring belongs to the facts if somebody can be asked afterwards. */
async function measuredFacts({ cluster, options, ui }: Setup) {
  const facts = await readBandwidthFacts(cluster);
  if (facts.nodes.every(({ host }) => facts.uplinks.lines[host.name]) || options.willShape) return facts;
  // The plan of the measurement, which has this warning, is not shown here.
  const warnings = await crashWarnings(facts.nodes.map(({ host }) => host));
  if (warnings.length > 0) {
    ui.progress.note(
      ...warnings,
      "!! Traffic shaping is left out. To measure anyway: tailmox bandwidth measure",
    );
    return undefined;
  }
  const isLooking = !options.dryRun && (options.yes || ui.ask !== undefined);
  const shown = isLooking ? { ...ui, progress: { ...ui.progress, plan: () => undefined } } : ui;
  const measured = await measureRates(cluster, facts, undefined, { ...options, yes: isLooking }, shown);
  return measured && readBandwidthFacts(cluster);
}

export const networkStage: Stage = {
  id: "guest-network",
  title: "Guest network",
  offer: "let guests keep their IP; edits the policy",
  // By hand, that is a second round of copying and pasting.
  isRecommended: ({ tailnet }) => tailnet.keysFor(DEFAULT_TAG) !== undefined,
  outcome: () =>
    "let guests keep their IP address at another site, and add the rules for that to the tailnet policy",
  covers: /^(?:table|service)$/,
  notes: [
    "With the guest network, move guests between sites with tailmox migrate, and not in the web interface.",
  ],
  async inspect(facts, setup) {
    const table = await readNetwork(setup.cluster.here);
    if (!table)
      return atOneSite(facts) ?? { state: "missing", detail: "a guest loses its address at another site" };
    const subnets = [...new Set(table.lans.map(({ subnet }) => subnet))];
    if (await isBlocked(setup, subnets))
      return { state: "missing", detail: "the tailnet policy lacks its rules" };
    const { used, unused } = await readGuestRoutes(setup);
    const has = (routes: readonly string[], subnet: string) =>
      routes.some((route) => contains(subnet, route));
    const unproven = subnets.filter(
      (subnet) => !table.approvedSubnets?.includes(subnet) && (has(unused, subnet) || !has(used, subnet)),
    );
    // If the owner has set up the network, a run that cannot read the policy needs evidence to call it unfinished.
    const needsProof = table.approvedSubnets || setup.guide || setup.tailnet.keysFor(DEFAULT_TAG);
    const open = unproven.filter(
      (subnet) => needsProof || has(unused, subnet) || table.newSubnets?.includes(subnet),
    );
    const caveat = unproven.length > 0 ? "; checking the approval of its routes needs --credentials" : "";
    return open.length > 0
      ? { state: "missing", detail: `enabled, but routes in ${open.join(", ")} are not known to be approved` }
      : { state: "done", detail: `enabled for ${counted(table.lans.length, "LAN")}${caveat}` };
  },
  async run({ cluster, options, tailnet, ui }) {
    const wasEnabled = (await readNetwork(cluster.here)) !== undefined;
    const approvedSubnets: string[] = [];
    const preparePolicy = async (subnets: readonly string[]) => {
      if (subnets.length === 0 || (await tailnet.allow({ guests: { subnets, users: ["autogroup:member"] } })))
        approvedSubnets.push(...subnets);
      else if (!options.dryRun) ui.progress.note(WITHOUT_RULES);
    };
    const { outcome } = await enableNetwork(cluster, { ...options, preparePolicy }, ui);
    if (outcome === "nothing to do") {
      const lans = (await readNetwork(cluster.here))?.lans ?? [];
      await preparePolicy([...new Set(lans.map(({ subnet }) => subnet))]);
    }
    if (options.dryRun || (wasEnabled && approvedSubnets.length === 0)) return;
    const change = {
      what: "record whether the policy approves the guests' routes",
      undo: "tailmox network disable",
    };
    await cluster.state(NETWORK_STATE).update(change, (table) => table && { ...table, approvedSubnets });
  },
};

const WITHOUT_RULES =
  "!! Your devices cannot reach a guest at another site until the tailnet policy has its rules. To add or check them, " +
  "run tailmox setup again, on a terminal or with --credentials.";

/** The routes to single addresses that the nodes advertise. One is approved if any node sees it in use. */
async function readGuestRoutes({ cluster }: Setup) {
  const online = (await cluster.status()).members.filter(({ online }) => online);
  const all = await Promise.all(online.map(async ({ name }) => readTailnet(await cluster.node(name))));
  const views = all.filter((one) => one.kind === "answers");
  const seen = views.flatMap(({ status }) => [status.self, ...status.peers]).flatMap(({ routes }) => routes);
  const routes = views
    .flatMap(({ prefs }) => prefs.advertisedRoutes)
    .filter((route) => route.endsWith("/32"));
  return {
    used: routes.filter((one) => seen.includes(one)),
    unused: routes.filter((one) => !seen.includes(one)),
  };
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
