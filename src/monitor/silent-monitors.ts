/** Finds the nodes that are online without their monitor. Nothing that goes wrong on such a node would be reported. */

import type { InspectedCluster } from "../cluster/inspection/inspected.ts";
import { inspectedSettings } from "../cluster/inspection/sites.ts";
import type { Finding } from "../health/finding.ts";
import { MONITOR, NODE_MONITOR } from "../state/settings/keys.ts";
import { forNode } from "../state/settings/settings.ts";
import { MONITOR_UNIT } from "./installed.ts";
import { MONITOR_PORT } from "./peers.ts";

/** By then the node's timer has tried three times to start it, also after a join or an update. */
const PATIENCE_MS = 20 * 60_000;

/** Returns the function to call in each round, with the monotonic time. */
export function watchSilentMonitors(): (facts: InspectedCluster, nowMs: number) => Finding[] {
  let since: ReadonlyMap<string, number> = new Map();
  return (facts, nowMs) => {
    const settings = inspectedSettings(facts);
    const present = facts.members.find(({ here }) => here)?.quorum?.presentIds ?? [];
    const silent = facts.members
      .filter(({ id, silent }) => silent !== undefined && present.includes(id))
      .filter(({ name }) => settings.peek(forNode(NODE_MONITOR, name)) ?? settings.peek(MONITOR));
    since = new Map(silent.map(({ name }) => [name, since.get(name) ?? nowMs]));
    return [...since].flatMap(([name, ms]) => (nowMs - ms < PATIENCE_MS ? [] : findingOf(name)));
  };
}

function findingOf(name: string): Finding {
  return {
    id: "monitor-silent",
    level: "danger",
    members: [name],
    what: `${name} is online, but its monitor does not respond`,
    why: "A failed replication or a full pool on that node may go unreported.",
    fix:
      `on ${name}: systemctl restart ${MONITOR_UNIT}; tailmox doctor. The nodes must reach each other's TCP ${MONITOR_PORT}. ` +
      `If you want no monitor there: tailmox config set ${forNode(NODE_MONITOR, name).key} off`,
  };
}
