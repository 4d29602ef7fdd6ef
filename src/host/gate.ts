import { internalError } from "../errors.ts";
import { clock } from "./clock.ts";
import { uninterrupted } from "./interrupt.ts";
import type { Journal } from "./log.ts";

/** Describes a change for the journal, and for anyone who has to revert it by hand. */
export interface Change<T = unknown> {
  readonly what: string;
  readonly undo: string;
  readonly action?: Action | undefined;
  /** Every run of some routine work makes it, so a service logs only a failed action there. */
  readonly isDetail?: boolean;
  /** Tells from the result whether the action took place. Without it, any change that does not throw has. */
  readonly hadEffect?: (result: T) => boolean;
}

/** What a change does to a guest, its data or /etc/pve. A service logs it with its reason (unattended.ts). */
export interface Action {
  readonly verb: "start" | "stop" | "unlock" | "move" | "rename" | "delete" | "roll back" | "put back";
  /** Such as "guest 100". The log adds the node. */
  readonly object: string;
  /** It is logged, but is not one of the dashboard's events. */
  readonly isRoutine?: boolean;
}

/** Every change of any host passes through the gate. */
export interface Gate {
  /** The number of changes that have passed. */
  readonly passed: number;
  pass<T>(host: string, change: Change<T>, apply: () => Promise<T>): Promise<T>;
}

/** Lets changes pass, and journals the start and the end of each. `begin` completes before the first one. */
export function openGate(journal: Journal, begin?: () => Promise<void>): Gate {
  let begun: Promise<void> | undefined;
  let passed = 0;
  return {
    get passed() {
      return passed;
    },
    async pass(host, change, apply) {
      begun ??= begin?.();
      if (begun) await begun;
      const started = clock.monotonic();
      journal.write({ event: "change", host, what: change.what, undo: change.undo });
      const ended = (how: object) => {
        const ms = Math.round(clock.monotonic() - started);
        journal.write({ event: "changed", host, what: change.what, ms, ...how });
      };
      try {
        passed += 1;
        const result = await uninterrupted(apply);
        ended({ ok: true });
        return result;
      } catch (error) {
        ended({ ok: false, error: String(error) });
        throw error;
      }
    },
  };
}

/** The gate of a dry run, which refuses every change. */
export const closedGate: Gate = { passed: 0, pass: refuseChange };

export async function refuseChange(host: string, { what }: Pick<Change, "what">): Promise<never> {
  throw internalError(
    `a dry run was about to change ${host}: ${what}`,
    "this is a bug in tailmox; the change was blocked",
  );
}
