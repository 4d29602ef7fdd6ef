/**
 * A guest that runs twice on replicas loses no data, so it is enough that its node is silent. Forcing quorum or
 * starting a guest on shared storage can destroy data, so the user has to confirm that the node is off.
 */

import type { InspectedCluster } from "../../cluster/inspection/inspected.ts";
import type { Partition } from "../../cluster/inspection/partitions.ts";
import { assertNotShutOut } from "../../cluster/inspection/votes.ts";
import type { Reader } from "../../host/host.ts";
import type { Consent, Ui } from "../../host/ui.ts";
import type { GuestSetup } from "../../pve/guests/guest.ts";
import {
  assertSilent,
  awaitListing,
  formatAbsence,
  isOnlyListed,
  probeMissingNodes,
  showsLife,
} from "../../quorum/splits/absence.ts";
import { assertOff } from "../../quorum/splits/force-quorum.ts";
import type { Selection } from "./find.ts";
import { withVerb } from "./outage.ts";

interface Check {
  readonly facts: InspectedCluster;
  readonly partition: Partition;
  /** The failed nodes. */
  readonly nodes: readonly string[];
  /** The guests on shared storage that are to start. */
  readonly shared: readonly GuestSetup[];
  readonly mayWait: boolean;
}

type Options = Selection & Consent & { readonly command: string };

/** After "has waited", nothing is decided, and the caller has to begin again. Throws E_NODE_ALIVE or E_RISK. */
export async function checkNodeIsOff(
  here: Reader,
  { facts, partition, nodes, shared, mayWait }: Check,
  options: Options,
  ui: Ui,
): Promise<"off" | "off, but listed" | "has waited"> {
  const { acceptRisks } = options;
  const phase = ui.progress.phase(
    "Failed node",
    `checking whether ${withVerb(nodes, "is", "are")} still running`,
  );
  const missing = (await probeMissingNodes(here, facts, partition)).filter(
    ({ name }) => nodes.includes(name) || !partition.quorate,
  );
  phase.warn(missing.map(formatAbsence).join("; "));
  if (!acceptRisks.includes("alive")) assertNotShutOut(facts);
  if (mayWait && (await awaitListing(here, missing, options, ui.progress)) !== missing) return "has waited";
  const isListed = isOnlyListed(missing, acceptRisks);
  ui.progress.note(
    ...shared.map(
      (guest) =>
        `!! ${guest.title} uses shared storage: running it on two nodes at once would destroy its disk`,
    ),
    ...(isListed && !partition.members[0].facts.tailnet?.self.online
      ? ["!! This node has no connection to the control server, so it may be the one that is cut off."]
      : []),
  );
  const isSilent = missing.length > 0 && !missing.some(showsLife);
  if (!partition.quorate && isSilent && !acceptRisks.includes("alone"))
    ui.progress.note(ifUnconfirmed(facts, shared, options));
  if (options.dryRun) return "off";
  if (partition.quorate && shared.length === 0 && !isListed) assertSilent(missing, acceptRisks);
  else await assertOff(partition, missing, options, ui, options.command);
  return isListed ? "off, but listed" : "off";
}

/** The next step for an owner who cannot find out whether the node is off. */
function ifUnconfirmed(
  { members }: InspectedCluster,
  shared: readonly GuestSetup[],
  { node, command }: Options,
): string {
  const wait =
    "If nobody can check, waiting loses no data, and tailmox guest starts this node's own guests meanwhile.";
  // Once it has quorum, HA also starts guests that this command has not looked at.
  if (members.some(({ usesHa }) => usesHa)) return wait;
  if (shared.length > 0)
    return `${wait} To leave out the guests on shared storage, name the others: tailmox failover ${node} VMID`;
  return (
    `${wait} If the guests cannot wait, they may run at both sites until those reconnect. This failover then stands, and the ` +
    `changes at the other site are saved, but not merged. To accept that: tailmox ${command} --accept-risk node-is-off`
  );
}
