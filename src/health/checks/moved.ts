/** Finds what still names a LAN address that a node has given up, and repairs the sites after a move. */

import { isIP } from "node:net";
import { lanNameStep } from "../../cluster/access/lan-name.ts";
import type { Cluster } from "../../cluster/cluster.ts";
import { detectSites } from "../../cluster/detect-sites.ts";
import type { InspectedCluster } from "../../cluster/inspection/inspected.ts";
import { formatLayout, majorityWarnings } from "../../cluster/sites/layout.ts";
import { ON_LAN_MARK } from "../../host/lan-fallback-file.ts";
import { inTailnetRange } from "../../ip.ts";
import { parseCorosyncConf } from "../../pve/corosync/conf.ts";
import { QDEVICE_MOVED, SITE_CHANGED } from "../../state/records/location.ts";
import { QDEVICE_SITE, SITE } from "../../state/settings/keys.ts";
import { forNode, writeSettings } from "../../state/settings/settings.ts";
import { type Check, type Finding, repairOn } from "../finding.ts";

export const movedChecks: readonly Check[] = [formerLanName, lostLinkAddress];

function formerLanName({ members }: InspectedCluster): Finding[] {
  return members.flatMap(({ name, address, lanName }): Finding[] =>
    lanName && inTailnetRange(address)
      ? [
          {
            id: "former-lan-name",
            level: "advice",
            members: [name],
            what: `/etc/hosts on ${name} points ${name}.lan to ${lanName.former}, but its LAN address is ${lanName.present}`,
            why: "Whatever uses that name on the node reaches another device, or none.",
            fix: "tailmox doctor --fix",
            repair: { ...repairOn(name, [lanNameStep(name, lanName)]), keepsHaArmed: true },
          },
        ]
      : [],
  );
}

/** A link on the tailnet has checks of its own, and the LAN fallback adds its link only for a time. */
function lostLinkAddress({ members }: InspectedCluster): Finding[] {
  return members.flatMap(({ name, conf = "", addresses = [] }) => {
    if (addresses.length === 0 || ON_LAN_MARK.test(conf)) return [];
    const links = [...(parseCorosyncConf(conf)?.nodes.find((node) => node.name === name)?.links ?? [])];
    // IPv6 addresses have several spellings.
    const lost = links.filter(
      ([, one]) => isIP(one) === 4 && !inTailnetRange(one) && !addresses.includes(one),
    );
    return lost.map(
      ([link, address]): Finding => ({
        id: "link-address-lost",
        level: lost.length === links.length ? "broken" : "danger",
        members: [name],
        subjects: [`address:${address}`],
        what: `corosync's link ${link} uses the address ${address} for ${name}, which no longer has it`,
        why: "That link is down, and stays down.",
        fix:
          `give ${name} that address again in /etc/network/interfaces. To use another one, change its ring${link}_addr ` +
          'as the chapter "Cluster Manager" of the Proxmox manual describes, and restart corosync on one node at a time',
      }),
    );
  });
}

/** The timer finds a host that has moved (src/settings/parts/location.ts), but only the owner changes a stored site. */
export function withSiteRepair(cluster: Cluster, finding: Finding): Finding {
  const [node] = finding.members;
  const isNode = finding.id === SITE_CHANGED && node !== undefined;
  if (!isNode && finding.id !== QDEVICE_MOVED) return finding;
  const detect = async () => {
    await writeSettings(cluster.here, [[isNode ? forNode(SITE, node) : QDEVICE_SITE, undefined]]);
    const sites = await detectSites(cluster);
    const layout = `Sites: ${formatLayout(sites)}.`;
    const warnings =
      sites.all.length === 1 && sites.unknown.length === 0
        ? ["All nodes are at one site, so no guest survives its loss."]
        : majorityWarnings(sites);
    return warnings.length > 0 ? { warning: [layout, ...warnings].join(" ") } : layout;
  };
  const title = `forget the site of ${isNode ? node : "the QDevice"}, and detect it again`;
  return { ...finding, repair: { title, usually: "usually 5 s", keepsHaArmed: true, do: detect } };
}
