/** A test runs while everything answers, so it has to work out which storages the real outage would take along. */

import type { Cluster } from "../../cluster/cluster.ts";
import { siteOf } from "../../cluster/sites/sites.ts";
import { backingOf, servingGuests } from "../../cluster/storages/locate.ts";
import { withNewServers } from "../../cluster/storages/observe.ts";
import type { Reader } from "../../host/host.ts";
import { placeGuests } from "../../placement/assess.ts";
import { failsOverUnasked } from "../../placement/selection.ts";
import { type GuestSetup, readSetups } from "../../pve/guests/guest.ts";
import { onlineNodes } from "../../quorum/splits/online.ts";
import { readSurvey, type Survey } from "../plan/place.ts";

/** Like `readSurvey`, for a test of `nodes`. `name` is what the user has named: one of them, or their site. */
export async function readTestSurvey(
  cluster: Cluster,
  remaining: readonly Reader[],
  tested: readonly GuestSetup[],
  nodes: readonly string[],
  name: string,
): Promise<Survey> {
  const [survey, config] = await Promise.all([readSurvey(cluster, remaining, tested), cluster.config()]);
  const facts = await withNewServers(survey.facts, await onlineNodes(cluster));
  const servers = new Set(facts.storages.flatMap((storage) => servingGuests(backingOf(facts, storage))));
  const guests = await readSetups(config, servers);
  const outage = {
    lost: new Set(nodes),
    lostSite: nodes.includes(name) ? undefined : siteOf(facts.settings, nodes[0] ?? ""),
    guests,
  };
  // The failover would start a server even if this test is only about another guest.
  const failed = guests.filter((guest) => nodes.includes(guest.home) && failsOverUnasked(facts, guest));
  const { placed } = placeGuests(facts, failed, survey.nodes, outage);
  const restarted = new Map(placed.map((one) => [one.guest.id, one]));
  return { ...survey, facts, supposed: { ...outage, restarted } };
}
