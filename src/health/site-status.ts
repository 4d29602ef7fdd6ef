/** Reads what `tailmox status` says about the sites. It does not look for backups, because that takes seconds. */

import { clock } from "../host/clock.ts";
import { gather } from "../host/gather.ts";
import { parseClusterFacts } from "../pve/guests/cluster-facts.ts";
import { CONFIG_PROBES, parseGuestConfigs } from "../pve/guests/guest-configs.ts";
import { NODE_PROBES, parseNodeFacts } from "../pve/guests/node-facts.ts";
import type { Inspection } from "../pve/inspect.ts";
import { inspectedSites } from "../pve/sites/inspected.ts";
import { votesOf } from "../pve/votes.ts";
import { type GuestFacts, type SitesReport, sitesReport } from "./site-loss.ts";

/** Whatever a node has not answered by then is reported as not known. */
const GUESTS_MS = 3_000;

export async function readSiteStatus(inspection: Inspection): Promise<SitesReport> {
  const { facts } = inspection;
  const sites = inspectedSites(facts);
  const votes = votesOf(facts);
  const absent = {
    nodes: facts.members.filter(({ id }) => votes?.presentIds.includes(id) === false).map(({ name }) => name),
    // corosync lists the QDevice with the node ID 0.
    qdevice: votes !== undefined && !votes.votes.get(0),
  };
  const guests = sites.all.length > 1 ? await readGuestFacts(inspection) : undefined;
  return sitesReport({ sites, absent, guests }, clock.now());
}

/** It takes one more round trip on the connections of the inspection, and none if there are no guests. */
async function readGuestFacts({ facts, shells }: Inspection): Promise<GuestFacts | undefined> {
  const own = facts.members.find(({ here }) => here);
  if (!own?.owners || own.pveHangs) return undefined;
  if (own.owners.size === 0) return { cluster: parseClusterFacts(() => undefined), guests: [], nodes: [] };
  const all = await Promise.all(
    facts.members.map(async ({ name, here, pveHangs }) => {
      const shell = pveHangs ? undefined : shells.get(name);
      const gathered =
        shell && (await gather(shell, { ...(here && CONFIG_PROBES), ...NODE_PROBES }, GUESTS_MS));
      return { name, here, answers: gathered?.answers };
    }),
  );
  const configs = parseGuestConfigs(all.find(({ here }) => here)?.answers);
  return (
    configs && {
      ...configs,
      nodes: all.map(({ name, answers }) => parseNodeFacts(name, answers ?? new Map())),
    }
  );
}
