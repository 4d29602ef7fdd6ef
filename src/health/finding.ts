import type { Host } from "../host/host.ts";
import type { InspectedCluster } from "../pve/node-facts.ts";

/** A present or impending problem. */
export interface Finding {
  /** A stable identifier for scripts, which stays the same when the wording changes. */
  readonly id: string;
  /** "broken" means that something does not work now, and "danger" that it may fail at the next reboot or change. */
  readonly level: "broken" | "danger" | "advice";
  /** The names of the affected nodes. It is empty if the finding concerns the whole cluster. */
  readonly members: readonly string[];
  /** The VMID, if each guest has a finding of this kind and an alert of its own. */
  readonly guest?: string;
  /** What was seen. */
  readonly what: string;
  /** Why it matters. */
  readonly why: string;
  readonly fix: string;
  /** This is set if `tailmox doctor --fix` can correct the problem without any loss. */
  readonly repair?: Repair;
}

export interface Repair {
  /** Its line in the plan. */
  readonly title: string;
  readonly usually: string;
  /** HA is disarmed during any other repair, because it may interrupt corosync or /etc/pve. */
  readonly keepsHaArmed?: true;
  /** Makes the repair, and returns a description of the result. `shellOf` throws if the node was not reached. */
  readonly do: (shellOf: (member: string) => Host) => Promise<string>;
}

/** A check is a pure function of the facts. */
export type Check = (facts: InspectedCluster) => readonly Finding[];

/** A finding as --json shows it. */
export interface FindingReport extends Omit<Finding, "repair"> {
  /** Whether `tailmox doctor --fix` can correct it. */
  readonly fixable: boolean;
}

export function reportOf({ repair, ...finding }: Finding): FindingReport {
  return { ...finding, fixable: repair !== undefined };
}
