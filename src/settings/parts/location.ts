/**
 * Notices that this node or the QDevice host has been carried to another site. The owner may have corrected the stored
 * sites on purpose, so they are doubted only when a measurement has changed, and no longer agrees with them. A node
 * measures when it finds itself behind another router. The QDevice host cannot do that, and is measured once a day.
 */

import { QDEVICE } from "../../cluster/detect-sites.ts";
import { readEvidence, showsOneSite } from "../../cluster/sites/evidence.ts";
import { siteOf } from "../../cluster/sites/sites.ts";
import { listed } from "../../format.ts";
import { clock } from "../../host/clock.ts";
import { readHomeLan } from "../../host/network.ts";
import type { Part, PartContext, PartPlan } from "../../parts/part.ts";
import { linkAddress, parseCorosyncConf, qdeviceAddress } from "../../pve/corosync/conf.ts";
import { MASTER_CONF } from "../../pve/corosync/files.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { readMembers } from "../../pve/membership.ts";
import type { Problem } from "../../state/problem.ts";
import { updateUplinks } from "../../state/records/bandwidth.ts";
import {
  LOCATION_STATE,
  type Neighbour,
  QDEVICE_MOVED,
  SITE_CHANGED,
  type Sighting,
} from "../../state/records/location.ts";
import { QDEVICE_SITE, SITE } from "../../state/settings/keys.ts";
import { withoutSamples } from "../../state/uplinks.ts";
import { resolverProblems } from "./resolvers.ts";

export const locationPart: Part = {
  id: "location",
  title: "the record of its location",
  settings: [SITE, QDEVICE_SITE],
  plan,
};

/** One run of the timer falls into this time, which needs no record of the last measurement. */
const [DAY_MS, DUE_MS] = [86_400_000, 7 * 60_000];

interface OtherHost {
  /** A node name or QDEVICE. */
  readonly name: string;
  readonly address: string;
  readonly site: string | undefined;
  readonly isOnline: boolean;
}

async function plan(context: PartContext): Promise<PartPlan> {
  const { cluster, node, settings } = context;
  const { here } = cluster;
  const state = cluster.state(LOCATION_STATE);
  const [stored, lan, hosts] = await Promise.all([
    state.read(),
    // While the router is unknown, what was measured before still holds.
    readHomeLan(here).catch(() => undefined),
    readOtherHosts(context),
  ]);
  const site = siteOf(settings, node);
  const before = ({ address }: OtherHost) => stored?.neighbours.find((one) => one.address === address);
  const due = hosts.filter((host) => lan && host.isOnline && isDue(host, before(host), lan));
  const addresses = due.map(({ address }) => address);
  const evidence = due.length > 0 ? await readEvidence(here, addresses) : undefined;
  const entries = hosts.flatMap((host) => {
    const found = evidence?.get(host.address);
    const old = before(host);
    const isNear = found && showsOneSite(found);
    const latest = lan && due.includes(host) ? sightingOf(lan, isNear, old?.latest) : old?.latest;
    return latest ? { host, old, now: settle(site, host, old, latest) } : [];
  });
  const neighbours = entries.map(({ now }) => now);
  const doubted = entries.filter(({ now }) => isDoubted(now));
  const problems = [...siteProblems(node, site, doubted), ...(await resolverProblems(here, node, lan))];
  if (Bun.deepEquals(neighbours, stored?.neighbours ?? [])) return { steps: [], problems };
  const hasNewLinks = entries.some(({ host, old, now }) => host.name !== QDEVICE && hasMoved(old, now));
  const title = `record which hosts are at the site of ${node}`;
  const record = async () => {
    // What was measured beside the other nodes says nothing about a link over the internet. Shaping measures again.
    if (hasNewLinks) await updateUplinks(here, (known) => withoutSamples(known, node));
    await state.update({ what: title, undo: "nothing" }, () => ({ neighbours }));
  };
  return { steps: [{ title, do: record }], isBookkeeping: true, problems };
}

async function readOtherHosts({ cluster: { here }, node, settings }: PartContext): Promise<OtherHost[]> {
  const [conf = "", members] = await Promise.all([readPveFile(here, MASTER_CONF), readMembers(here)]);
  const nodes = (parseCorosyncConf(conf)?.nodes ?? []).filter(({ name }) => name !== node);
  const address = qdeviceAddress(conf);
  return [
    ...nodes.map((one) => ({
      name: one.name,
      address: linkAddress(one),
      site: siteOf(settings, one.name),
      isOnline: members?.nodes.get(one.name)?.online ?? false,
    })),
    ...(address ? [{ name: QDEVICE, address, site: settings.peek(QDEVICE_SITE), isOnline: true }] : []),
  ];
}

function isSamePlace(one: Sighting, other: Sighting): boolean {
  return one.network === other.network && one.router === other.router;
}

function isDue({ name }: OtherHost, old: Neighbour | undefined, lan: Sighting): boolean {
  if (!old || !isSamePlace(old.latest, lan)) return true;
  const isOpen = name === QDEVICE || old.latest.isNear === undefined || isDoubted(old);
  return isOpen && clock.now() % DAY_MS < DUE_MS;
}

/** A measurement without a result does not replace one that was taken in the same place. */
function sightingOf({ network, router }: Sighting, isNear: boolean | undefined, last?: Sighting): Sighting {
  if (isNear !== undefined) return { network, router, isNear };
  return last && isSamePlace(last, { network, router }) ? last : { network, router };
}

function settle(
  site: string | undefined,
  host: OtherHost,
  old: Neighbour | undefined,
  latest: Sighting,
): Neighbour {
  const { address } = host;
  const sites = `${site ?? "?"} ${host.site ?? "?"}`;
  const accepted = old?.accepted;
  if (latest.isNear === undefined) return { address, sites, ...(accepted && { accepted }), latest };
  const isContradiction =
    site !== undefined && host.site !== undefined && latest.isNear !== (site === host.site);
  const isNews = accepted !== undefined && accepted.isNear !== latest.isNear && sites === old?.sites;
  // If this node is where it was, it is the other node that has moved, and that one reports it.
  const isOwn = host.name === QDEVICE || (accepted !== undefined && !isSamePlace(accepted, latest));
  return { address, sites, accepted: isContradiction && isNews && isOwn ? accepted : latest, latest };
}

function isDoubted({ accepted, latest }: Neighbour): boolean {
  return accepted !== undefined && latest.isNear !== undefined && accepted.isNear !== latest.isNear;
}

function hasMoved(old: Neighbour | undefined, { latest }: Neighbour): boolean {
  const was = old?.latest.isNear ?? old?.accepted?.isNear;
  return was !== undefined && latest.isNear !== undefined && was !== latest.isNear;
}

function siteProblems(
  node: string,
  site: string | undefined,
  doubted: readonly { readonly host: OtherHost; readonly now: Neighbour }[],
): Problem[] {
  if (doubted.length === 0) return [];
  const nodes = doubted.filter(({ host }) => host.name !== QDEVICE);
  const where = (isNear: boolean) =>
    (nodes.length > 0 ? nodes : doubted).flatMap(({ host, now }) =>
      now.latest.isNear === isNear ? host : [],
    );
  const [near, far] = [where(true), where(false)];
  const names = (hosts: readonly OtherHost[]) => listed(hosts.map(({ name }) => name));
  if (nodes.length === 0)
    return [
      {
        id: QDEVICE_MOVED,
        level: "danger",
        members: [],
        what: `the QDevice host is ${near.length > 0 ? "now" : "no longer"} at the site ${site}, unlike in the stored sites`,
        why: "tailmox says from the stored sites which failures the cluster survives with quorum.",
        fix: "if the host stays there: tailmox doctor --fix",
      },
    ];
  return [
    {
      id: SITE_CHANGED,
      level: "danger",
      members: [node],
      what: `${node} has moved: it is ${near.length > 0 ? `now at the site of ${names(near)}` : `no longer at the site of ${names(far)}`}, but its stored site is still ${site}`,
      why:
        near.length > 0
          ? "Replicas between these nodes count as offsite, but would be lost together."
          : "Replicas between these nodes do not count as offsite, and a failover of the site would include both.",
      fix:
        `if ${node} stays there: tailmox doctor --fix, or name its site: tailmox config set site.${node} NAME` +
        (far.length > 0 ? ". Then fit corosync's timeouts to the new links: tailmox tune" : ""),
    },
  ];
}
