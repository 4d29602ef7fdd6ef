import type { Host } from "../host/host.ts";
import type { StepResult } from "../host/step.ts";
import type { InspectedCluster } from "../pve/inspected.ts";
import type { Problem } from "../pve/problem.ts";

export interface Finding extends Problem {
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
  readonly do: (shellOf: (member: string) => Host) => Promise<StepResult>;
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
