/**
 * A plan as the owner is shown it. Whatever code has to recognize in a plan has a code or a field here, so that any
 * sentence can be reworded without changing what tailmox does.
 */

import type { UserError } from "../errors.ts";

export interface ShownPlan {
  /** The command that applies the plan. The default is "up". */
  readonly command?: string;
  readonly title: string;
  /** The lines between the title and the steps, where `tailmox setup` puts the warnings. */
  readonly lead?: readonly string[];
  readonly steps: readonly PlannedStep[];
  /** A sentence about how the cluster will perform afterwards. */
  readonly forecast?: string | undefined;
  /** What the user loses by applying the plan. */
  readonly losses: readonly Loss[];
  /** The risks that have not been accepted. The user must type "yes" for them, and --yes is not enough. */
  readonly risks?: readonly UserError[];
  /** The default is "Continue?". */
  readonly question?: string;
}

export interface PlannedStep {
  /** Its line in the plan. */
  readonly title: string;
  /** The reason for the step, unless the title makes that clear. */
  readonly why?: string;
  readonly code?: StepCode;
  /** It only serves another step, so `tailmox setup` shows it only on request. */
  readonly isSupporting?: boolean;
  /** It stands for `title` and `why` in `tailmox setup`, and avoids the names of files and services. */
  readonly plainTitle?: string;
  /** The consequences of this step alone, in a plan that combines several others. */
  readonly losses?: readonly Loss[];
}

/** The steps that code looks for in a plan, such as those that an earlier consent can cover (src/setup/one-plan.ts). */
export type StepCode =
  | "certificate"
  | "create-cluster"
  | "enable-network"
  | "hosts-file"
  | "join-cluster"
  | "record-left-out"
  | "renumber-guests"
  | "set-votes"
  | "start-monitor"
  | "store-settings"
  | "test-alert"
  | "test-guest";

/** A line below the steps, lines that have a shorter form, or lines that code has to recognize. */
export type Loss = string | Detail | Note;

export interface Detail {
  readonly lines: readonly string[];
  /** What `tailmox setup` shows instead, unless it is asked for everything. It must keep every danger of `lines`. */
  readonly brief?: readonly string[];
}

/** Lines that the owner need not read before agreeing, except for what `brief` says. */
export function detail(lines: string | readonly string[], ...brief: readonly string[]): Detail {
  return { lines: [lines].flat(), brief };
}

export interface Note extends Detail {
  readonly code:
    | "backup-job"
    | "backup-room"
    | "backup-traffic"
    | "ignored-peer"
    | "initial-sync"
    | "mirrors"
    | "pool-outlook"
    | "sync-schedule";
  /** What the lines are about. Two notes with the same code and subjects may differ only in their estimates. */
  readonly subjects: readonly string[];
  /** The estimated amounts of data, in the order of the subjects to which they belong. */
  readonly bytes?: readonly number[];
  /** The node that receives that data. */
  readonly target?: string | undefined;
}

export function isNote(loss: Loss | undefined): loss is Note {
  return typeof loss === "object" && "code" in loss;
}

/** The forecast and the losses of a plan, without its risks. */
export function lossesOf({ forecast, losses }: ShownPlan): Loss[] {
  return forecast === undefined ? [...losses] : [forecast, ...losses];
}

export function linesOf(losses: readonly Loss[]): string[] {
  return losses.flatMap((loss) => (typeof loss === "string" ? loss : loss.lines));
}

export function briefOf(losses: readonly Loss[]): string[] {
  return losses.flatMap((loss) => (typeof loss === "string" ? loss : (loss.brief ?? loss.lines)));
}

/** All the lines below the last step of a plan. */
export function linesBelow(plan: ShownPlan): string[] {
  return [...linesOf(lossesOf(plan)), ...(plan.risks ?? []).map(({ message }) => `!! ${message}.`)];
}

/** A plan in the `--json` of a dry run. `notes` repeats those of the `losses` that have a code. */
export function planJson(plan: ShownPlan) {
  return {
    title: plan.title,
    steps: plan.steps.map(({ title, why }) => ({ title, ...(why !== undefined && { why }) })),
    losses: linesBelow(plan),
    notes: plan.losses.filter(isNote).map(({ brief: _, target: _target, ...note }) => note),
  };
}
