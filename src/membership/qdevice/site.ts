/** Finds the site of a QDevice host before it is added, because its vote helps only if it outlasts the nodes' sites. */

import type { Cluster } from "../../cluster/cluster.ts";
import { type AreTogether, measure, proposeSites, QDEVICE } from "../../cluster/detect-sites.ts";
import { formatLayout, majorityWarnings } from "../../cluster/sites/layout.ts";
import { type Sites, sitesOf } from "../../cluster/sites/sites.ts";
import type { Step } from "../../host/step.ts";
import { withQdevice } from "../../pve/corosync/conf.ts";
import { QDEVICE_SITE } from "../../state/settings/keys.ts";
import { proposeSettings, readSettings, writeSettings } from "../../state/settings/settings.ts";
import type { QdeviceHost } from "./steps.ts";

/** `guest` is the VMID if the host is a guest of this cluster. The steps belong after the change of corosync.conf. */
export async function planQdeviceSite(
  cluster: Cluster,
  conf: string,
  { host, address }: QdeviceHost,
  guest: string | undefined,
): Promise<{ readonly steps: readonly Step[]; readonly warnings: readonly string[] }> {
  const [stored, measured, { homes }] = await Promise.all([
    readSettings(cluster.here),
    measure(cluster, address),
    cluster.config(),
  ]);
  const home = homes.get(guest ?? "");
  const areTogether: AreTogether = (one, other) =>
    home !== undefined && one === QDEVICE ? other === home : measured(one, other);
  const future = withQdevice(conf, address);
  // A stored site is that of an earlier QDevice host.
  const settings = stored.with([[QDEVICE_SITE, undefined]]);
  const sites = sitesOf(settings.with(proposeSites(sitesOf(settings, future), areTogether)), future);
  const step: Step = {
    name: "sites",
    title: `record the sites: ${formatLayout(sites)}`,
    usually: "usually 1 s",
    optional: "sites",
    async do(here) {
      await writeSettings(here, [[QDEVICE_SITE, undefined]]);
      await proposeSettings(here, (current) => proposeSites(sitesOf(current, future), areTogether));
      return "recorded";
    },
  };
  return { steps: [step], warnings: warningsOf(sites, host.name) };
}

function warningsOf(sites: Sites, host: string): string[] {
  // If all nodes are at one site, nothing remains that could use the vote.
  if (sites.all.length === 1 && sites.unknown.length === 0) return [];
  if (sites.qdevice?.site === undefined) {
    return [
      `It is not known whether ${host} shares a site with a node. Enter its site afterwards: tailmox config set qdevice-site NAME`,
    ];
  }
  const shared = sites.all.find(({ hasQdevice }) => hasQdevice);
  if (!shared) return majorityWarnings(sites);
  return [
    `!! ${host} is at the same site as ${shared.nodes.join(", ")}, so its vote is lost with that site. A host at a site without nodes is better.`,
    ...majorityWarnings(sites),
  ];
}
