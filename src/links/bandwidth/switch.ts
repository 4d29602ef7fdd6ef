/** What `tailmox bandwidth` and `tailmox config set traffic-shaping` share. */

import type { Cluster } from "../../cluster/cluster.ts";
import { wrap } from "../../format.ts";
import type { Consent, Ui } from "../../host/ui.ts";
import { readUplinks, SHAPER } from "../../state/records/bandwidth.ts";
import { isPersistent } from "./apply.ts";
import { type BandwidthFacts, readBandwidthFacts, readUndoFacts } from "./nodes.ts";
import { applyShaping, offlineNodes, undoShaping } from "./plan.ts";

const DRY_RUN = "Dry run: nothing was changed.";

/** Early releases shaped the nodes without recording that. */
export async function isShapingOn({ here }: Cluster): Promise<boolean> {
  const { isShaping, toUnshape } = await readUplinks(here);
  return isShaping ?? (!toUnshape && (await here.text(SHAPER)) !== undefined && isPersistent(here));
}

export async function switchShaping(
  cluster: Cluster,
  isOn: boolean,
  consent: Consent,
  ui: Ui,
): Promise<string[]> {
  const facts = await (isOn ? readBandwidthFacts : readUndoFacts)(cluster);
  if (!isOn) return undoneLines(await undoShaping(cluster, facts, consent, ui), facts);
  return appliedLines(await applyShaping(cluster, facts, { ...consent, acceptRisk: [] }, ui));
}

export function appliedLines({ outcome, notes }: Awaited<ReturnType<typeof applyShaping>>): string[] {
  return {
    "dry run": [...notes, DRY_RUN],
    "nothing to do": ["Nothing to do: traffic shaping is active on every node.", ...notes],
    applied: [
      ...notes.flatMap((note) => wrap(`!! ${note}`, "", "   ")),
      "Traffic shaping is active on every node. To undo: tailmox bandwidth undo",
    ],
  }[outcome];
}

export function undoneLines(
  outcome: Awaited<ReturnType<typeof undoShaping>>,
  facts: BandwidthFacts,
): string[] {
  const offline = offlineNodes(facts);
  const node = offline.length === 0 ? "node" : "online node";
  return {
    "dry run": [DRY_RUN],
    "nothing to do": [`Nothing to do: tailmox is not shaping traffic on any ${node}.`],
    undone: [
      ...wrap(`Traffic shaping has been removed from all ${node}s. The recorded rates are kept.`, "", ""),
      ...offline.map((name) => `${name} removes it when it is back.`),
    ],
  }[outcome];
}
