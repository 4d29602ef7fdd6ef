import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import { stopAsked } from "../../host/interrupt.ts";
import { type CorosyncState, readCorosyncState } from "../../pve/corosync/runtime.ts";
import type { TotemSettings } from "../forecast/timers.ts";
import { faults } from "./nodes.ts";

/** The settings count as good once nothing has happened for this long. */
const QUIET_MS = 20_000;

interface WatchSpec {
  readonly conf: string;
  readonly settings: TotemSettings;
  /** The counters from before the change. */
  readonly before: Counts;
  /** The deadline, on `clock.monotonic()`. */
  readonly deadline: number;
  /** The text of the rollback. If a node has it, its rollback service has acted, and there is no point in waiting. */
  readonly back: string;
}

interface Counts {
  readonly ringsFormed: number;
  readonly linkDowns: number;
}

/**
 * Checks all nodes every 2 s until, for 20 s, each has had the new file, its timeouts, quorum and all links, and no
 * membership change or link failure was counted. `onTimersLag` is called once if only the timeouts have been wrong for
 * 5 s, because they may need a second reload. If the ring does not settle, it throws the reason.
 */
export async function watchRing(
  readers: readonly Reader[],
  spec: WatchSpec,
  { onProgress, onTimersLag }: { onProgress: (message: string) => void; onTimersLag: () => Promise<void> },
): Promise<void> {
  let [quietSince, counted] = [clock.monotonic(), spec.before];
  let onlyTimersSince: number | undefined;
  let reloaded = false;
  for (;;) {
    const states = await Promise.all(readers.map(readCorosyncState));
    const wrong = faults(states, spec);
    const counts = countsOf(states);
    const now = clock.monotonic();
    if (
      wrong.length > 0 ||
      counts.ringsFormed !== counted.ringsFormed ||
      counts.linkDowns !== counted.linkDowns
    ) {
      quietSince = now;
    }
    counted = counts;
    if (now - quietSince >= QUIET_MS) return;
    const backOn = states.find(({ conf }) => conf === spec.back);
    if (backOn) throw new Error(`${backOn.name} had no quorum for 20 s, or a node was rebooted`);
    if (stopAsked()) throw new Error("you interrupted the command");
    if (now > spec.deadline) {
      throw new Error(wrong[0] ?? "the membership kept changing, or links kept going down");
    }
    const onlyTimers = wrong.length > 0 && faults(states, { conf: spec.conf }).length === 0;
    onlyTimersSince = onlyTimers ? (onlyTimersSince ?? now) : undefined;
    const lagMs = now - (onlyTimersSince ?? now);
    if (lagMs > 15_000) throw new Error(`corosync did not apply them: ${wrong[0]}`);
    if (lagMs > 5_000 && !reloaded) {
      reloaded = true;
      await onTimersLag();
    }
    const seconds = Math.ceil((QUIET_MS - (now - quietSince)) / 1000);
    onProgress(wrong[0] ?? `stable so far; ${seconds} s left`);
    await clock.sleep(2_000);
  }
}

export function countsOf(states: readonly CorosyncState[]): Counts {
  return {
    ringsFormed: states.reduce((sum, state) => sum + state.ringsFormed, 0),
    linkDowns: states.reduce((sum, state) => sum + state.linkDowns, 0),
  };
}
