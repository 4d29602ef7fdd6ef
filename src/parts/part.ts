/**
 * Each node makes itself match the cluster's settings and its own release of tailmox (src/settings/apply.ts). That step
 * consists of parts, which the features provide. A part touches only what tailmox owns: it never edits corosync.conf,
 * changes votes, stops a guest or deletes data.
 *
 * Scheduled work is run and retried by runner.ts.
 */

import type { Cluster } from "../cluster/cluster.ts";
import type { Host } from "../host/host.ts";
import type { Loss } from "../host/plan.ts";
import type { Step, StepResult } from "../host/step.ts";
import type { Problem } from "../state/problem.ts";
import type { Setting, Settings } from "../state/settings/settings.ts";

export interface Part {
  /** A stable word, which nodes of different releases exchange. */
  readonly id: string;
  /** What it maintains, as a noun for messages, such as "the monitor". */
  readonly title: string;
  /**
   * It depends only on the installed release, so it also runs without quorum, without /etc/pve and on a standalone
   * host. The steps of any other part run only when /etc/pve is proven to be current.
   */
  readonly isLocal?: true;
  /** The settings whose change makes `tailmox config` run this part at once. */
  readonly settings?: readonly Setting[];
  /** The IDs of the parts that can settle this part's problems. While it has any, asking for one of those runs it too. */
  readonly settledBy?: readonly string[];
  /** While the owner has masked one of these units, its steps run only if a command asks for this part. */
  readonly units?: readonly string[];
  /**
   * Compares this node with what it should have. It only reads. It runs every few minutes, so when everything matches
   * it must be cheap and return no step. If it throws, that becomes a finding, and the other parts still run.
   */
  plan(context: PartContext): Promise<PartPlan>;
  /** Returns what the owner should know before `context.settings` replace `before`, or throws to refuse them. */
  preview?(context: PartContext, before: Settings): Promise<readonly Loss[]>;
}

/** A part that commands put into their plans (`partSteps`), because they cannot wait for the timer. */
export interface RequestedPart extends Part {
  readonly isLocal: true;
  /** The name of the step that installs it, such as "data protection". */
  readonly stepName: string;
  /** The unit that it installs, and the reason for that. */
  readonly unit: string;
  readonly why: string;
}

export interface PartContext {
  /** A command has asked for this part. */
  readonly isRequested?: boolean;
  readonly cluster: Cluster;
  /** `cluster` refuses changes once the membership has changed. This one is for a step that must roll back then. */
  readonly unguarded?: Cluster;
  /** The node name of `cluster.here`. */
  readonly node: string;
  /** They include what earlier parts have stored. A local part gets none. */
  readonly settings: Settings;
}

export interface PartPlan {
  /** Each takes seconds, because a user's command waits for it. Longer work belongs in a unit of its own. */
  readonly steps: readonly PartStep[];
  /** The steps only update tailmox's own records, so `doctor` does not show them as a difference. */
  readonly isBookkeeping?: boolean;
  /** What the part cannot put right. These become findings and alerts, so their wording must not vary between runs. */
  readonly problems?: readonly Problem[];
}

/** Nobody watches it run, so it needs no name, no duration and no message for its result. */
export interface PartStep extends Pick<Step, "title" | "optional" | "check"> {
  do(here: Host, onProgress: (message: string) => void): Promise<StepResult> | Promise<void>;
}
