/**
 * The executor of a failover. The command (failover.ts) runs it once with the plan that the owner has confirmed, and the
 * service (finish.ts) runs it again for the guests that are left. The caller has the lock (lock.ts) from the step that
 * writes the records on.
 *
 * - A guest that fails to start or to be restored does not stop the other guests.
 * - A failed step that is only an addition, such as confirming a route, gives a warning.
 * - Any other error ends the run at once, because the later steps rely on the earlier ones.
 */

import type { Cluster } from "../cluster/cluster.ts";
import { afterChanges, messageOf, UserError } from "../errors.ts";
import type { Host } from "../host/host.ts";
import { applySteps, type Step } from "../host/step.ts";
import type { Progress } from "../host/ui.ts";
import { closingSteps } from "./cards.ts";
import type { Candidates } from "./plan/find.ts";
import type { Outage } from "./plan/outage.ts";
import type { Allowances } from "./plan/place.ts";
import { leftoverSteps, liveRestoreSteps, restoreSteps } from "./restore-steps.ts";
import { SomeGuestsFailed } from "./start.ts";
import { failoverSteps } from "./steps.ts";

/** The steps of one run, in their order. */
export interface Run {
  readonly starting: readonly Step[];
  readonly restoring: readonly Step[];
  readonly closing: readonly Step[];
}

/** What only the owner's command adds to a run. */
interface Decision {
  /** The steps that prepare this node, and force its quorum. */
  readonly first: readonly Step[];
  readonly allowances: Allowances;
  /** It gets the addresses whose route is not confirmed. */
  readonly unrouted: string[];
}

export async function planRun(
  cluster: Cluster,
  remaining: readonly Host[],
  outage: Outage,
  candidates: Candidates,
  decision?: Decision,
): Promise<Run> {
  const { placed } = candidates;
  return {
    starting: [
      ...(decision?.first ?? []),
      ...(await leftoverSteps(cluster, remaining, outage.nodes, placed)),
      ...(await failoverSteps(cluster, remaining, outage, candidates, decision?.allowances)),
    ],
    restoring: [
      ...restoreSteps(cluster, remaining, placed),
      // These steps delete the disks of a live restore that has failed, which the service must leave to the owner.
      ...(decision ? await liveRestoreSteps(cluster, outage, placed) : []),
    ],
    closing: await closingSteps(cluster, outage, candidates, decision?.unrouted ?? []),
  };
}

export function stepsOf({ starting, restoring, closing }: Run): Step[] {
  return [...starting, ...restoring, ...closing];
}

interface Outcome {
  /** Why each restore has failed, by VMID. */
  readonly unrestored: ReadonlyMap<string, UserError>;
  /** The other errors after which the run has continued, or an interruption. The command ends with the first. */
  readonly errors: readonly unknown[];
}

export async function executeRun(
  here: Host,
  run: Run,
  progress: Pick<Progress, "step" | "note">,
): Promise<Outcome> {
  const errors: unknown[] = [];
  const tolerate = (steps: readonly Step[]) => steps.map((step) => withErrorsIn(errors, step));
  const [starting, restoring, closing] = [
    tolerate(run.starting),
    tolerate(run.restoring),
    tolerate(run.closing),
  ];
  const all = stepsOf({ starting, restoring, closing });
  await applyFailover(here, starting, progress, all);
  const unrestored = await applyFailover(here, restoring, progress, all);
  const interruption = [...unrestored.values()].find(({ code }) => code === "E_INTERRUPTED");
  if (interruption) errors.push(interruption);
  else await applyFailover(here, closing, progress, all);
  return { unrestored, errors };
}

/** Makes a step warn about an error that must not end the run, and adds that error to `errors`. */
function withErrorsIn(errors: unknown[], step: Step): Step {
  // `applySteps` itself continues after a `UserError` of an optional step.
  const isTolerated = (error: unknown) =>
    step.optional === undefined ? error instanceof SomeGuestsFailed : !(error instanceof UserError);
  return {
    ...step,
    do: (host, onProgress) =>
      step.do(host, onProgress).catch((error: unknown) => {
        if (!isTolerated(error)) throw error;
        errors.push(error);
        return { warning: messageOf(error) };
      }),
  };
}

/** Once the steps have begun, no error ends with the exit status of a refusal. */
export async function applyFailover(
  here: Host,
  steps: readonly Step[],
  progress: Pick<Progress, "step" | "note">,
  all = steps,
): Promise<ReadonlyMap<string, UserError>> {
  try {
    return await applySteps(here, steps, progress, all);
  } catch (error) {
    throw afterChanges(error, "E_TAKEOVER");
  }
}
