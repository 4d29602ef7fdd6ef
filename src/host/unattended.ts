/**
 * The log of what services do while nobody is watching. A `Change` says what it does in its `action`, and the code that
 * has decided on it says why with `because`. The log is systemd's journal, which bounds its size and needs no quorum.
 * Lines of the priority "warning" become the dashboard's events (src/monitor/actions.ts).
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { type Action, type Change, type Gate, openGate } from "./gate.ts";
import { noJournal, redact } from "./log.ts";

const reasons = new AsyncLocalStorage<{ readonly why: string; readonly isRoutine: boolean } | undefined>();

/**
 * Gives the reason for every action within `work`, as a clause that follows "because". The innermost reason counts.
 * Nothing is logged if `work` finds nothing to do, or if it runs in one of the owner's commands.
 */
export function because<T>(why: string, work: () => Promise<T>): Promise<T> {
  return reasons.run({ why, isRoutine: reasons.getStore()?.isRoutine ?? false }, work);
}

/** Like `because`, for work on a schedule, which would push everything else out of the dashboard's events. */
export function routinely<T>(why: string, work: () => Promise<T>): Promise<T> {
  return reasons.run({ why, isRoutine: true }, work);
}

/** This and the next function are for the simulator, in which all services share one process. */
export function currentReason(): string | undefined {
  return reasons.getStore()?.why;
}

export function withoutReason<T>(work: () => T): T {
  return reasons.run(undefined, work);
}

/** The gate of a service, which prints its changes to systemd's journal. */
export function serviceGate(print: (line: string) => void = (line) => console.log(line)): Gate {
  const gate = openGate(noJournal);
  const failing = new Set<string>();
  const log = (line: string) => {
    try {
      print(redact(line).replaceAll("\n", " "));
    } catch {
      // The work matters more than its log.
    }
  };
  return {
    get passed() {
      return gate.passed;
    },
    async pass<T>(host: string, { action, hadEffect, ...change }: Change<T>, apply: () => Promise<T>) {
      const reason = reasons.getStore();
      const why = action && reason ? `, because ${reason.why}` : "";
      const isQuiet = change.isDetail && reason?.isRoutine;
      if (!isQuiet && !REPEATED.test(change.what)) log(`${host}: ${change.what}${why}`);
      if (!action) return gate.pass(host, change, apply);
      const priority = action.isRoutine || reason?.isRoutine ? "" : WARNING;
      const rest = `${action.object} ${action.verb === "move" ? "to" : "on"} ${host}${why}`;
      const attempt = `${priority}${ATTEMPTED} ${action.verb} ${rest}`;
      try {
        const result = await gate.pass(host, change, apply);
        failing.delete(attempt);
        if (!isQuiet && (hadEffect?.(result) ?? true)) log(`${priority}${DONE[action.verb]} ${rest}`);
        return result;
      } catch (error) {
        // A command that has timed out may have taken effect. Services try again every few seconds.
        if (!failing.has(attempt)) log(attempt);
        failing.add(attempt);
        throw error;
      }
    },
  };
}

/** The changes that a service repeats all day. */
const REPEATED = /^write |^sh -c |if it runs$/;

/** systemd takes this prefix for the priority of a line (sd-daemon(3)). All lines of tailmox-config.service are notices. */
const WARNING = "<4>";

const ATTEMPTED = "Tried to";

/**
 * Reads an action back from the journal, which keeps only its text, and also has the lines of earlier releases. Actions
 * have the same `kind` if they differ only in their object and their node.
 */
export function parseAction(text: string): { readonly hasFailed: boolean; readonly kind: string } {
  return { hasFailed: text.startsWith(ATTEMPTED), kind: text.replace(/ .*?, because /, " ") };
}

const DONE: Readonly<Record<Action["verb"], string>> = {
  start: "Started",
  stop: "Stopped",
  unlock: "Unlocked",
  move: "Moved",
  rename: "Renamed",
  delete: "Deleted",
  "roll back": "Rolled back",
  "put back": "Put back",
};
