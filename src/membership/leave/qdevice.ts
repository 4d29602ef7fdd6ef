import { type Cluster, openCluster } from "../../cluster/cluster.ts";
import { isWhole } from "../../cluster/planned-absence.ts";
import { type Voter, votersWith } from "../../cluster/votes.ts";
import type { Step } from "../../host/step.ts";
import type { ClusterNode } from "../../pve/types.ts";
import type { Leaving } from "../../state/records/leave.ts";
import {
  planQdevice,
  SET_ASIDE_REASON,
  setAsideTitle,
  settleQdevice,
  withQdeviceOut,
} from "../qdevice/set-aside.ts";
import type { RemainingNode } from "../remove/forget-node.ts";
import type { Contact } from "./facts.ts";

export interface QdeviceOfLeave {
  /** Set if the QDevice goes before this node does. */
  readonly takeOut?: { readonly title: string; readonly why: string };
  /** Wraps the leave, so that a failed one ends with the QDevice working as before. */
  readonly during?: (onProgress: (message: string) => void, leave: () => Promise<void>) => Promise<void>;
  /** These follow the leave, and run on the remaining nodes. */
  readonly steps: readonly Step[];
  /** Whether its daemon may still be enabled on this node. */
  readonly mayRun?: boolean;
  readonly notes: readonly string[];
  /** The voters of the remaining cluster. */
  readonly voters: readonly Voter[];
}

/**
 * The remaining nodes must keep quorum when this one stops. If they need the QDevice's vote for that, it is changed only
 * once this node is gone from the node list. Otherwise it goes first, so that they never depend on it.
 */
export async function planQdeviceOfLeave(
  { here }: Cluster,
  { node }: Leaving,
  contact: Contact | undefined,
  staying: readonly ClusterNode[],
  reached: readonly RemainingNode[],
): Promise<QdeviceOfLeave> {
  const hosts = reached.map(({ host }) => host);
  const there = contact && openCluster(contact.host);
  const plan = there && (await planQdevice(there, staying, hosts, { isTakenOut: goesFirst(contact, node) }));
  if (!there || !plan) return { steps: [], notes: [], voters: staying };
  const rest = { mayRun: !plan.isOut, notes: plan.notes, voters: votersWith(staying, plan.isIn) };
  const steps = settleQdevice(there, plan, async () => hosts);
  if (!goesFirst(contact, node)) return { steps, ...rest };
  const during: QdeviceOfLeave["during"] = (onProgress, leave) =>
    withQdeviceOut(there, [here, ...hosts], onProgress, leave);
  const title = setAsideTitle(plan.address);
  return plan.change === "set aside"
    ? { takeOut: { title, why: SET_ASIDE_REASON }, during, steps: [], ...rest }
    : { takeOut: { title, why: "it is set up for the current nodes" }, during, steps, ...rest };
}

function goesFirst({ status }: Contact, node: string): boolean {
  const { qdevice, members } = status;
  const isNeeded = members.length === 2 && isWhole(status);
  return (
    qdevice && !isNeeded && members.some(({ name }) => name === node) && members.every(({ online }) => online)
  );
}
