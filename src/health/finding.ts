import type { InspectedCluster } from "../cluster/inspection/inspected.ts";
import { capitalized } from "../format.ts";
import type { Host } from "../host/host.ts";
import { withDeadline } from "../host/run.ts";
import { ensureStep, type Step, type StepResult } from "../host/step.ts";
import type { Problem } from "../state/problem.ts";

export interface Finding extends Problem {
  /** This is set if `tailmox doctor --fix` can correct the problem without any loss. */
  readonly repair?: Repair;
  /** Reports for people leave it out, because an outage explains it (situation/consequences.ts). */
  readonly hidden?: true;
  /** It is retried in time, so it needs no alert yet. */
  readonly isRetried?: true;
}

export interface Repair {
  /** Its line in the plan. */
  readonly title: string;
  readonly usually: string;
  /** HA is disarmed during any other repair, because it may interrupt corosync or /etc/pve. */
  readonly keepsHaArmed?: true;
  /** A guest would notice it, so it is part of the plan only if the user answers this question with yes. */
  readonly question?: string;
  /** Makes the repair, and returns a description of the result. `shellOf` throws if the node was not reached. */
  readonly do: (shellOf: (member: string) => Host) => Promise<StepResult>;
}

/** The repair that runs these steps on a node. */
export function repairOn(node: string, steps: readonly [Step, ...Step[]]): Repair {
  return {
    title: `${node}: ${steps.map(({ title }) => title).join("; ")}`,
    usually: steps[0].usually,
    async do(shellOf) {
      for (const step of steps) await ensureStep(step, shellOf(node));
      return "done";
    },
  };
}

/** A check is a pure function of the facts. */
export type Check = (facts: InspectedCluster) => readonly Finding[];

/** For findings that must not hold up the others. Another check reports a node that is late or cannot be read. */
export function ifInTime(reading: Promise<Finding[]>, withinMs: number): Promise<Finding[]> {
  return withDeadline(reading, withinMs, () => new Error("it is late")).catch(() => []);
}

/** A finding as --json shows it. */
export interface FindingReport extends Omit<Finding, "repair" | "isRetried"> {
  /** Whether `tailmox doctor --fix` can correct it. */
  readonly fixable: boolean;
}

/** Capitalizes what was seen, unless that starts with the name of a node or a program. */
export function sentenceOf({ what }: Pick<Finding, "what">, { members }: InspectedCluster): string {
  const names = [...members.map(({ name }) => name), "corosync", "tailscaled", "pve"];
  if (names.some((name) => what.startsWith(name))) return `${what}.`;
  return `${capitalized(what)}.`;
}

export function reportOf({ repair, isRetried: _, ...finding }: Finding): FindingReport {
  return { ...finding, fixable: repair !== undefined };
}
