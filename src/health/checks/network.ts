import type { NetworkFacts } from "../../cluster/guest-network/facts.ts";
import { findNetworkProblems } from "../../cluster/guest-network/problems.ts";
import { UserError } from "../../errors.ts";
import type { Finding, Repair } from "../finding.ts";

/** Plugs a guest's cards into the right bridges, and returns false if Proxmox or HA is working on the guest. */
export type RepairCards = (guest: string) => Promise<boolean>;

/** Only `doctor --fix` makes repairs. The repair belongs to the guests' feature, so the command passes it in. */
export function networkFindings(facts: NetworkFacts | undefined, repairCards?: RepairCards): Finding[] {
  return (facts ? findNetworkProblems(facts) : []).map(({ canRewire, ...finding }) =>
    canRewire && finding.guest !== undefined
      ? { ...finding, repair: rewiring(finding.guest, repairCards) }
      : finding,
  );
}

function rewiring(guest: string, repairCards: RepairCards | undefined): Repair {
  return {
    title: `connect guest ${guest} to its home network`,
    usually: "usually 5 s",
    keepsHaArmed: true,
    async do() {
      if (await repairCards?.(guest)) return "its cards are on the right bridges";
      throw new UserError("E_NETWORK", `the cards of guest ${guest} cannot be changed now`, {
        likely: "Proxmox or HA is migrating the guest, or is working on a snapshot of it",
        fix: "run tailmox doctor --fix again when that has finished",
      });
    },
  };
}
