/** What `tailmox bandwidth` and `tailmox config set traffic-shaping` share. */

import { wrap } from "../../format.ts";
import type { Consent, Ui } from "../../host/ui.ts";
import type { Cluster } from "../../pve/cluster.ts";
import { isPersistent } from "./apply.ts";
import { readBandwidthFacts } from "./nodes.ts";
import { applyShaping, undoShaping } from "./plan.ts";

const DRY_RUN = "Dry run: nothing was changed.";

export async function isShapingOn({ here }: Cluster): Promise<boolean> {
  return isPersistent(here);
}

export async function switchShaping(
  cluster: Cluster,
  isOn: boolean,
  consent: Consent,
  ui: Ui,
): Promise<string[]> {
  const facts = await readBandwidthFacts(cluster);
  if (!isOn) return undoneLines(await undoShaping(cluster, facts, consent, ui));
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

export function undoneLines(outcome: Awaited<ReturnType<typeof undoShaping>>): string[] {
  return {
    "dry run": [DRY_RUN],
    "nothing to do": ["Nothing to do: tailmox is not shaping traffic on any node."],
    undone: ["Traffic shaping has been removed from all nodes. The recorded rates are kept."],
  }[outcome];
}
