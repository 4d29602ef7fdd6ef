/** Finds the site of each node that has none yet, and that of the QDevice. A stored site is never changed. */

import { QDEVICE_SITE, SITE } from "../state/settings/keys.ts";
import { forNode, proposeSettings, type SettingChange } from "../state/settings/settings.ts";
import type { Cluster } from "./cluster.ts";
import { readEvidence, showsOneSite } from "./sites/evidence.ts";
import { defaultName } from "./sites/names.ts";
import { type Sites, sitesOf } from "./sites/sites.ts";

/** Whether two hosts are at one site, or undefined if that is not known. A host is a node name or QDEVICE. */
export type AreTogether = (one: string, other: string) => boolean | undefined;

/** It cannot be the name of a node. */
export const QDEVICE = "the QDevice";

/** Measures, stores what is certain, and returns the sites afterwards. */
export async function detectSites(cluster: Cluster): Promise<Sites> {
  const { qdevice } = await cluster.sites();
  const areTogether = await measure(cluster, qdevice?.address);
  const conf = (await cluster.corosync.read()) ?? "";
  // The names are chosen within the compare-and-swap. Otherwise two nodes that detect at once, with different
  // evidence, could give one name to two sites.
  await proposeSettings(cluster.here, (current) => proposeSites(sitesOf(current, conf), areTogether));
  return cluster.sites();
}

/** Lets every online node probe the others, and the QDevice host if its address is given. It changes nothing. */
export async function measure(cluster: Cluster, qdevice: string | undefined): Promise<AreTogether> {
  const online = (await cluster.status()).members.filter((node) => node.online);
  const hosts = [...online, ...(qdevice === undefined ? [] : [{ name: QDEVICE, link0: qdevice }])];
  const views = new Map(
    await Promise.all(
      online.map(async ({ name }) => {
        const others = hosts.filter((host) => host.name !== name).map(({ link0 }) => link0);
        const reached = await cluster.tryNode(name);
        const canProbe = reached.kind === "host" && others.length > 0;
        return [name, canProbe ? await readEvidence(reached.host, others) : undefined] as const;
      }),
    ),
  );
  const verdictOf = (from: string, to: string) => {
    const evidence = views.get(from)?.get(hosts.find(({ name }) => name === to)?.link0 ?? "");
    return evidence && showsOneSite(evidence);
  };
  return (one, other) => combine([verdictOf(one, other), verdictOf(other, one)]);
}

/** A busy host can make a neighbour seem distant, but nothing makes a distant host seem near. */
function combine(verdicts: readonly (boolean | undefined)[]): boolean | undefined {
  return verdicts.includes(true) ? true : verdicts.find((verdict) => verdict !== undefined);
}

/**
 * A host belongs to the one site that it is near. It gets a new site only if it is known to be far from all others, so
 * it stays unknown while a whole site is offline.
 */
export function proposeSites(sites: Sites, areTogether: AreTogether): SettingChange[] {
  const groups = new Map(sites.all.map(({ name, nodes }) => [name, nodes]));
  const { qdevice } = sites;
  // A node may join at the place of a QDevice that has been alone so far.
  const lone = qdevice?.site !== undefined && !groups.has(qdevice.site) ? qdevice.site : undefined;
  if (lone !== undefined) groups.set(lone, [QDEVICE]);
  const open = new Set([...sites.unknown, ...(qdevice && qdevice.site === undefined ? [QDEVICE] : [])]);
  const sitesWhere = (host: string, verdict: boolean | undefined) =>
    [...groups]
      .filter(([, hosts]) => combine(hosts.map((other) => areTogether(host, other))) === verdict)
      .map(([name]) => name);
  const isElsewhere = (host: string) =>
    sitesWhere(host, true).length === 0 &&
    sitesWhere(host, undefined).every((name) => name === lone) &&
    (host !== QDEVICE || open.size === 1);
  const changes: SettingChange[] = [];
  for (;;) {
    const host = [...open].find((one) => sitesWhere(one, true).length === 1) ?? [...open].find(isElsewhere);
    if (host === undefined) return changes;
    const site = sitesWhere(host, true)[0] ?? defaultName([...groups.keys(), ...sites.votes.keys()]);
    groups.set(site, [...(groups.get(site) ?? []), host]);
    open.delete(host);
    changes.push([host === QDEVICE ? QDEVICE_SITE : forNode(SITE, host), site]);
  }
}
