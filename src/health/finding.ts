import type { Host } from "../host/host.ts";
import type { ClusterFacts } from "../pve/probes.ts";

/** Something that is wrong, or will be. */
export interface Finding {
  /** For programs: it stays the same when the words change. */
  readonly id: string;
  /** "broken": something does not work now. "danger": it will not, after the next reboot or change. */
  readonly level: "broken" | "danger" | "advice";
  /** Names of the members that it is about; none where it is about all of them. */
  readonly members: readonly string[];
  /** What was seen. */
  readonly what: string;
  /** Why it matters. */
  readonly why: string;
  readonly fix: string;
  /** Present where `tailmox doctor --fix` can end it without a loss. */
  readonly repair?: Repair;
}

export interface Repair {
  /** Its line in the plan. */
  readonly title: string;
  readonly usually: string;
  /** Gives the result in words. `shellOf` throws where root cannot log in. */
  readonly do: (shellOf: (member: string) => Host) => Promise<string>;
}

/** Looks at the facts, and at nothing else. */
export type Check = (facts: ClusterFacts) => readonly Finding[];

/** A finding for --json. */
export interface FindingReport extends Omit<Finding, "repair"> {
  /** `tailmox doctor --fix` can end it. */
  readonly fixable: boolean;
}

export function reportOf({ repair, ...finding }: Finding): FindingReport {
  return { ...finding, fixable: repair !== undefined };
}
