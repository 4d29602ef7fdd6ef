/** Keeps the stored sites complete: it detects those that are missing, and forgets those of hosts that are gone. */

import type { Cluster } from "../../cluster/cluster.ts";
import { detectSites, QDEVICE } from "../../cluster/detect-sites.ts";
import { formatLayout, majorityWarnings, regroupingNotes } from "../../cluster/sites/layout.ts";
import { assertNoNodeName } from "../../cluster/sites/names.ts";
import { type Sites, sitesOf } from "../../cluster/sites/sites.ts";
import type { Reader } from "../../host/host.ts";
import type { Part, PartContext, PartStep } from "../../parts/part.ts";
import { countAttempt, type Retries, readAttempts } from "../../parts/runner.ts";
import { MASTER_CONF } from "../../pve/corosync/files.ts";
import { readPveFile } from "../../pve/files/pve-files.ts";
import { readMembers } from "../../pve/membership.ts";
import { QDEVICE_RECORD } from "../../state/records/qdevice.ts";
import { SITE_DETECTION_STATE } from "../../state/records/settings.ts";
import { QDEVICE_SITE, SITE } from "../../state/settings/keys.ts";
import { forNode, type Setting, type Settings, writeSettings } from "../../state/settings/settings.ts";

export const sitesPart: Part = {
  id: "sites",
  title: "the sites",
  settings: [SITE, QDEVICE_SITE],
  async plan({ cluster, settings }) {
    const { here } = cluster;
    const sites = sitesOf(settings, (await readPveFile(here, MASTER_CONF)) ?? "");
    if (sites.votes.size === 0) return { steps: [] };
    // This throws for a value that cannot be used, which detection would not replace.
    for (const setting of [QDEVICE_SITE, ...sites.unknown.map((node) => forNode(SITE, node))])
      settings.get(setting);
    const stale = await staleSettings(here, settings, sites);
    const { open, isDue } = await readOpen(here, sites);
    return {
      isBookkeeping: true,
      steps: [
        ...(stale.length > 0 ? [forgetStep(stale)] : []),
        ...(isDue ? [detectStep(cluster, open)] : []),
      ],
    };
  },
  preview,
};

/** Proxmox's own tools remove a host without its site, and its successor may be somewhere else. */
async function staleSettings(here: Reader, { texts }: Settings, sites: Sites): Promise<Setting[]> {
  const nodes = [...texts.keys()].flatMap((key) => /^site\.([^.]+)$/.exec(key)?.[1] ?? []);
  const isQdeviceGone =
    texts.has(QDEVICE_SITE.key) && !sites.qdevice && (await readPveFile(here, QDEVICE_RECORD)) === undefined;
  return [
    ...nodes.filter((node) => !sites.votes.has(node)).map((node) => forNode(SITE, node)),
    ...(isQdeviceGone ? [QDEVICE_SITE] : []),
  ];
}

function forgetStep(stale: readonly Setting[]): PartStep {
  return {
    title: `forget the sites of hosts that have left the cluster (${stale.map(({ key }) => key).join(", ")})`,
    do: (here) =>
      writeSettings(
        here,
        stale.map((setting) => [setting, undefined]),
      ),
  };
}

/** The pause after a detection that left a site unknown. It doubles with each further one. */
const RETRIES: Retries = {
  file: SITE_DETECTION_STATE,
  pauseMs: (count) => Math.min(4 * 60_000 * 2 ** (count - 1), 24 * 3_600_000),
};

/** Finds the hosts whose site could be detected now, and whether it is time to try. */
async function readOpen(here: Reader, sites: Sites) {
  const members = await readMembers(here);
  const online = [...sites.votes.keys()].filter((node) => members?.nodes.get(node)?.online);
  const open = [
    ...sites.unknown.filter((node) => online.includes(node)),
    ...(sites.qdevice && sites.qdevice.site === undefined ? [QDEVICE] : []),
  ];
  const situation = `${formatLayout(sites)}; online: ${online.join(", ")}`;
  return { open, situation, isDue: open.length > 0 && (await readAttempts(here, situation, RETRIES)).isDue };
}

function detectStep(cluster: Cluster, hosts: readonly string[]): PartStep {
  return {
    title: `detect the site of ${hosts.join(", ")}`,
    async do(here) {
      const sites = await detectSites(cluster);
      const { open, situation } = await readOpen(here, sites);
      if (open.length > 0) await countAttempt(here, situation, RETRIES);
      return formatLayout(sites);
    },
  };
}

async function preview({ cluster, settings }: PartContext, previous: Settings): Promise<string[]> {
  const conf = (await readPveFile(cluster.here, MASTER_CONF)) ?? "";
  const [before, after] = [sitesOf(previous, conf), sitesOf(settings, conf)];
  const namesOf = ({ all, qdevice }: Sites) => [...all.map(({ name }) => name), qdevice?.site ?? ""];
  for (const name of namesOf(after))
    if (!namesOf(before).includes(name)) assertNoNodeName(name, after.votes.keys());
  const isUnset =
    after.unknown.length > before.unknown.length || (before.qdevice?.site && !after.qdevice?.site);
  return [
    `Sites afterwards: ${formatLayout(after)}.`,
    ...(isUnset ? ["tailmox then detects the missing site again."] : []),
    ...regroupingNotes(before, after),
    ...(majorityWarnings(before).length === 0 ? majorityWarnings(after) : []),
  ];
}
