/** Which fixes may be shown beside a guest's verdict now. */

import { failoversOf, type InspectedCluster } from "../../cluster/inspection/inspected.ts";
import type { Assessment } from "../../placement/assessment.ts";
import { isOpen } from "../../state/records/failovers.ts";
import { reachView } from "../guest-protection.ts";
import { missingNodes } from "../situation/missing.ts";

export function adviceIn(facts: InspectedCluster) {
  const { unreachable, disconnected } = missingNodes(facts);
  // A fix needs the guest's node and its target, and would have been chosen without the node that is missing.
  const canFix = unreachable.length + disconnected.length === 0;
  const open = failoversOf(facts.members).filter(isOpen);
  const isPaused = (id: string) => open.some(({ guest }) => guest === id);
  return {
    isPaused,
    /** A job that a failover has paused must not be enabled, because it would overwrite unreplicated changes. */
    fixes: (id: string, fixes: readonly string[]) => (canFix && !isPaused(id) ? [...fixes] : []),
    reach(assessment: Assessment) {
      const reach = reachView(assessment);
      return reach && !canFix ? { ...reach, fixes: [] } : reach;
    },
  };
}
