import { readNeeds } from "../../cluster/guests/read-needs.ts";
import type { Part, PartStep } from "../../parts/part.ts";
import { listRunning } from "../../pve/membership.ts";
import { syncNode } from "../../pve/publish-address.ts";
import { NEEDED_STATE, type RecordedNeed } from "../../state/records/no-quorum.ts";
import { START_WITHOUT_QUORUM } from "../../state/settings/keys.ts";

/** It also runs while the setting is off, because `doctor`, `failover` and `guest` warn about these guests. */
export const needsPart: Part = {
  id: "needed-guests",
  title: "the record of its router, DNS and control server guests",
  settings: [START_WITHOUT_QUORUM],
  async plan({ cluster, node }) {
    const state = cluster.state(NEEDED_STATE);
    const [stored, { needs }] = await Promise.all([state.read(), readNeeds(cluster.here, node)]);
    if (!stored && needs.length === 0) return { steps: [] };
    const { homes, members } = await cluster.config();
    const running = await listRunning(cluster.here);
    // A guest that was deleted during an outage may still run here, and its entry keeps it from being stopped.
    const own = needs.filter(({ guest }) => homes.has(guest) || running.includes(guest));
    const updated = (before: readonly RecordedNeed[] = []) => {
      const neededGuests = [...before.filter((need) => need.node !== node), ...own]
        .filter((need) => members.has(need.node))
        .sort((a, b) => a.node.localeCompare(b.node));
      return neededGuests.length > 0 ? { neededGuests } : undefined;
    };
    const title = `record which guests ${node} needs to reach the other nodes`;
    const step: PartStep = {
      title,
      async do(here) {
        await state.update({ what: title, undo: "nothing" }, (now) => updated(now?.neededGuests));
        // pmxcfs does not flush its database, and the record is for the boot after a power failure.
        await syncNode(here);
      },
    };
    return {
      steps: Bun.deepEquals(updated(stored?.neededGuests), stored) ? [] : [step],
      isBookkeeping: true,
    };
  },
};
