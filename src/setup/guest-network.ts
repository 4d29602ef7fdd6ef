/** The stage that lets guests keep their address at another site. */

import type { Cluster } from "../cluster/cluster.ts";
import { UserError } from "../errors.ts";
import { counted, formatGuests } from "../format.ts";
import {
  discoverOwnLans,
  enableNetwork,
  readApprovedSubnets,
  subnetsWithGuests,
} from "../guest-network/index.ts";
import { detail } from "../host/plan.ts";
import { contains } from "../ip.ts";
import { openNodes } from "../pve/nodes.ts";
import { NETWORK_STATE, readNetwork } from "../state/records/network.ts";
import { DEFAULT_TAG, readTailnet } from "../tailnet/cli/tailnet.ts";
import { checkGuestPolicy } from "../tailnet/policy/on-nodes.ts";
import { atOneSite, type Facts, type Setup, type Stage } from "./stage.ts";

export const GUEST_USERS = ["autogroup:member"];

/** The subnets of this host's LANs, for the first policy. Without them, the stage asks for a paste of its own. */
export async function ownSubnets(cluster: Cluster): Promise<string[]> {
  try {
    const { lans } = await discoverOwnLans(cluster, await openNodes(cluster.here).ownName());
    return [...new Set(lans.map(({ subnet }) => subnet))];
  } catch (error) {
    if (!(error instanceof UserError) || error.code === "E_INTERRUPTED") throw error;
    return [];
  }
}

/** The subnets with which the guest network can begin without another change of the policy by hand. */
async function pastedSubnets({ cluster, tailnet }: Setup): Promise<readonly string[]> {
  const isNeeded = tailnet.keysFor(DEFAULT_TAG) === undefined && !(await readNetwork(cluster.here));
  return isNeeded ? readApprovedSubnets(cluster) : [];
}

export const networkStage: Stage = {
  id: "guest-network",
  title: "Guest network",
  offer: "let guests keep their IP at another site",
  // By hand, that is a second round of copying and pasting.
  isRecommended: async (setup) =>
    setup.tailnet.keysFor(DEFAULT_TAG) !== undefined || (await pastedSubnets(setup)).length > 0,
  outcome: async (setup) =>
    `let guests keep their IP address at another site${(await pastedSubnets(setup)).length > 0 ? "" : ", and add the rules for that to the tailnet policy"}`,
  covers: ["enable-network"],
  notes: [
    detail(
      "With the guest network, move guests between sites with tailmox migrate, and not in the web interface.",
      "Then move guests with tailmox migrate, and not in the web interface.",
    ),
  ],
  async inspect(facts, setup) {
    const table = await readNetwork(setup.cluster.here);
    if (!table) return atOneSite(facts) ?? { state: "missing", detail: await whatIsLost(facts) };
    const { postponedSubnets: postponed = [] } = table;
    const subnets = [...new Set(table.lans.map(({ subnet }) => subnet))].filter(
      (one) => !postponed.includes(one),
    );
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
    if (open.length > 0)
      return {
        state: "missing",
        detail: `enabled, but routes in ${open.join(", ")} are not known to be approved`,
      };
    const lacking = subnetsWithGuests(table).filter((subnet) => postponed.includes(subnet));
    if (lacking.length === 0)
      return { state: "done", detail: `enabled for ${counted(table.lans.length, "LAN")}${caveat}` };
    const advice = `enabled; for the guests of ${lacking.join(", ")}, select it in another run of setup`;
    return {
      state: setup.guide || setup.tailnet.keysFor(DEFAULT_TAG) ? "missing" : "done",
      detail: advice,
      isEnough: true,
    };
  },
  async run(setup) {
    const { cluster, options, tailnet, ui } = setup;
    const pasted = await pastedSubnets(setup);
    const wasEnabled = (await readNetwork(cluster.here)) !== undefined;
    const approvedSubnets: string[] = [];
    let postponedSubnets: string[] | undefined;
    const isPasted = (subnet: string) => pasted.includes(subnet);
    const allow = (subnets: readonly string[]) => tailnet.allow({ guests: { subnets, users: GUEST_USERS } });
    const preparePolicy = async (subnets: readonly string[], withGuests: readonly string[] = subnets) => {
      const [known, added] = [subnets.filter(isPasted), subnets.filter((one) => !isPasted(one))];
      // The first host could not know the LANs of the others, but a LAN without guests is not worth a second paste.
      const isNeeded = added.some((one) => known.length === 0 || withGuests.includes(one));
      const isAllowed = isNeeded && (await allow(subnets));
      approvedSubnets.push(...(isAllowed ? subnets : known));
      if (!isAllowed && known.length > 0 && added.length > 0) postponedSubnets = added;
      if (isNeeded && !isAllowed && known.length === 0 && !options.dryRun) ui.progress.note(WITHOUT_RULES);
    };
    const approved = pasted.length > 0 ? pasted : undefined;
    const { outcome } = await enableNetwork(cluster, { ...options, preparePolicy, approved }, ui);
    if (outcome === "nothing to do") {
      const lans = (await readNetwork(cluster.here))?.lans ?? [];
      await preparePolicy([...new Set(lans.map(({ subnet }) => subnet))]);
    }
    if (options.dryRun || (wasEnabled && approvedSubnets.length === 0)) return;
    const change = {
      what: "record whether the policy approves the guests' routes",
      undo: "tailmox network disable",
    };
    await cluster
      .state(NETWORK_STATE)
      .update(change, (table) => table && { ...table, approvedSubnets, postponedSubnets });
  },
};

async function whatIsLost(facts: Facts): Promise<string> {
  const ids = (await facts.guests()).flatMap(({ guest, protection }) =>
    protection.reachable === false ? guest : [],
  );
  return ids.length > 0
    ? `${formatGuests(ids)} would NOT BE REACHABLE at another site`
    : "a guest loses its address at another site";
}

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
