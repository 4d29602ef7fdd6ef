/**
 * Runs the work that a part finds due. Work that takes more than seconds gets a transient unit (`backgroundStep`), which
 * takes no lock, and gives way to anything more important (`nodeObstacle`). Each task goes through `attempt`, which
 * records why it is not done. A later run of the timer reports that, and repeats the task after a pause.
 */

import type { Cluster } from "../cluster/cluster.ts";
import { lockHolder } from "../cluster/lock.ts";
import { messageOf, reasonOf, UserError } from "../errors.ts";
import { clock } from "../host/clock.ts";
import type { Host, Reader } from "../host/host.ts";
import { PROGRAM } from "../host/programs.ts";
import { commandFailed } from "../host/run.ts";
import { hasRunningCommand } from "../host/run-lock.ts";
import { readState, type StateFile } from "../host/state-file.ts";
import type { StepResult } from "../host/step.ts";
import { runTransient } from "../host/transient.ts";
import { isUnitBusy } from "../host/unit.ts";
import { onlineNames } from "../pve/membership.ts";
import { openState } from "../state/records/access.ts";
import { ATTEMPTS_STATE, type AttemptLog, type Attempts } from "../state/records/attempts.ts";
import type { PartStep } from "./part.ts";

export interface ScheduledUnit {
  readonly unit: string;
  /** A noun for what it does, such as "restore points". */
  readonly name: string;
  /** Its line in src/services/table.ts. */
  readonly args: readonly string[];
  /** They must limit its running time. */
  readonly properties: readonly string[];
}

/** The step counts as done while the unit runs. `prepare` precedes the start. */
export function backgroundStep(
  { unit, name, args, properties }: ScheduledUnit,
  title: string,
  prepare?: () => Promise<void>,
): PartStep {
  return {
    title,
    check: (here) => isUnitBusy(here, unit),
    async do(here) {
      await prepare?.();
      await here.change({ what: title, undo: `systemctl stop ${unit}` }, (writer) =>
        runTransient(writer, [PROGRAM, ...args], {
          unit,
          description: `Scheduled ${name} (tailmox)`,
          type: "exec",
          // At a shutdown it ends before /etc/pve does.
          properties: ["Environment=HOME=/root", "After=pve-cluster.service corosync.service", ...properties],
          failure: commandFailed(here),
        }),
      );
      return `started ${unit}`;
    },
  };
}

/** Says why scheduled work has to wait. Whatever cannot be read is a reason too, but a node that is offline is none. */
export async function nodeObstacle(cluster: Cluster): Promise<string | undefined> {
  const { here } = cluster;
  try {
    const { stdout } = await here.run(["systemctl", "is-active", "pve-guests"], { timeoutMs: 10_000 });
    if (stdout.includes("activating")) return `${here.name} is starting or stopping its guests`;
    return await commandAmong([...(await cluster.nodes(await onlineNames(here))).values()]);
  } catch (error) {
    return messageOf(error);
  }
}

/** Describes a command that runs on one of these nodes except `caller`, or that holds the cluster's lock there. */
export async function commandAmong(nodes: readonly Host[], caller?: string): Promise<string | undefined> {
  const reasons = nodes.map(async (node) => {
    const [hasCommand, holder] = await Promise.all([
      node.name !== caller && hasRunningCommand(node),
      lockHolder(node),
    ]);
    return holder ?? (hasCommand ? `a tailmox command is running on ${node.name}` : undefined);
  });
  return (await Promise.all(reasons)).find((reason) => reason !== undefined);
}

export interface Retries {
  /** Two units never share one, because a node's file may have only one writer at a time. */
  readonly file: StateFile<AttemptLog>;
  /** The pause after this many attempts, if the last one has failed. */
  pauseMs(count: number): number;
  /** An attempt is counted before it begins, so that one that is killed counts too. */
  readonly countsKills?: true;
}

/** For the timer's own tasks, which cost traffic or carry a risk: 10 minutes, 1 hour, 6 hours and so on. */
const BACK_OFF: Retries = {
  file: ATTEMPTS_STATE,
  pauseMs: (count) => 10 * 60_000 * 6 ** (count - 1),
  countsKills: true,
};

export function mayRetry(last: Attempts | undefined, retries: Retries): boolean {
  return last?.cause !== "failed" || Math.abs(clock.now() - last.atMs) >= retries.pauseMs(last.count);
}

export async function readAttempts(here: Reader, task: string, retries = BACK_OFF) {
  const last = (await readState(here, retries.file))?.attempts[task];
  return { count: last?.count ?? 0, error: last?.error, isDue: mayRetry(last, retries) };
}

/** Why a task is not done. As the result of a step it is only a warning, because the next plan reports it. */
export interface Setback {
  readonly cause: Attempts["cause"];
  readonly warning: string;
}

/**
 * An error of `work` becomes a setback, so that one task does not hold up the others. After a change of the membership
 * the record is refused like any other change, which ends the run without blaming the task.
 */
export async function attempt<T extends StepResult | undefined>(
  here: Host,
  task: string,
  work: () => Promise<T | Setback>,
  retries = BACK_OFF,
): Promise<T | Setback> {
  if (retries.countsKills) await countAttempt(here, task, retries);
  const result = await work().catch((error: unknown): Setback => {
    if (error instanceof UserError && error.code === "E_INTERRUPTED") throw error;
    return { cause: "failed", warning: reasonOf(error) };
  });
  await update(here, task, retries, (old) => (isSetback(result) ? withSetback(old, result) : undefined));
  return result;
}

function isSetback(result: StepResult | undefined): result is Setback {
  return typeof result === "object" && "cause" in result;
}

function withSetback(old: Attempts | undefined, { cause, warning }: Setback): Attempts {
  const atMs = clock.now();
  const sinceMs = Math.min(old?.sinceMs ?? atMs, atMs);
  // An alert does not end because the next attempt has to wait.
  if (old?.error !== undefined && (old.cause === cause || cause === "waiting"))
    return { ...old, atMs, sinceMs };
  return { count: old?.count ?? 1, atMs, cause, error: warning, sinceMs };
}

export function countAttempt(here: Host, task: string, retries = BACK_OFF): Promise<void> {
  return update(here, task, retries, (old) => ({
    cause: "failed",
    ...old,
    count: (old?.count ?? 0) + 1,
    atMs: clock.now(),
  }));
}

export function forgetAttempts(here: Host, task: string, retries = BACK_OFF): Promise<void> {
  return update(here, task, retries, () => undefined);
}

function update(here: Host, task: string, { file }: Retries, edit: (old?: Attempts) => Attempts | undefined) {
  return openState(here, file).update({ what: `write ${file.path}`, undo: `rm ${file.path}` }, (log) => {
    const { [task]: old, ...others } = log?.attempts ?? {};
    const next = edit(old);
    const attempts = { ...others, ...(next && { [task]: next }) };
    return Object.keys(attempts).length > 0 || log?.startedMs ? { ...log, attempts } : undefined;
  });
}
