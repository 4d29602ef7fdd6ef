import { clock } from "../../host/clock.ts";
import type { Reader } from "../../host/host.ts";
import { stopAsked } from "../../host/interrupt.ts";
import { type CorosyncState, faults, readCorosyncState } from "./nodes.ts";

/** How long nothing may happen until settings count as good. */
const QUIET_MS = 20_000;

/** The result of watching the ring. */
export type Watched =
  | { readonly kind: "quiet"; readonly ringsFormed: number; readonly linkDowns: number }
  | { readonly kind: "bad"; readonly why: string };

interface WatchSpec {
  readonly conf: string;
  readonly settings: Parameters<typeof faults>[1]["settings"];
  /** Counted before the change. */
  readonly before: Counts;
  /** By clock.monotonic(). */
  readonly deadline: number;
  /** Where a member has this text, its guard has restored the old settings: no need to wait. */
  readonly back: string;
}

interface Counts {
  readonly ringsFormed: number;
  readonly linkDowns: number;
}

/**
 * Looks at all members every 2 s until for 20 s each had the file, the timers, quorum, all members and all links, and
 * no ring was formed and no link went down. `stuck` is called once when only timers are wrong for 5 s: they may lag one
 * reload.
 */
export async function watchRing(
  readers: readonly Reader[],
  spec: WatchSpec,
  { doing, stuck }: { doing: (words: string) => void; stuck: () => Promise<void> },
): Promise<Watched> {
  let [quietSince, counted] = [clock.monotonic(), spec.before];
  let onlyTimersSince: number | undefined;
  let reloaded = false;
  for (;;) {
    const members = await Promise.all(readers.map(readCorosyncState));
    const wrong = faults(members, spec);
    const counts = countsOf(members);
    const now = clock.monotonic();
    if (
      wrong.length > 0 ||
      counts.ringsFormed !== counted.ringsFormed ||
      counts.linkDowns !== counted.linkDowns
    ) {
      quietSince = now;
    }
    counted = counts;
    if (now - quietSince >= QUIET_MS) {
      return {
        kind: "quiet",
        ringsFormed: counts.ringsFormed - spec.before.ringsFormed,
        linkDowns: counts.linkDowns - spec.before.linkDowns,
      };
    }
    const backOn = members.find(({ conf }) => conf === spec.back);
    if (backOn) return { kind: "bad", why: `${backOn.name} had no quorum for 20 s, or a node was rebooted` };
    if (stopAsked()) return { kind: "bad", why: "you interrupted the command" };
    if (now > spec.deadline) {
      return {
        kind: "bad",
        why: wrong[0] ?? "the membership kept changing, or links kept going down",
      };
    }
    const onlyTimers = wrong.length > 0 && wrong.every((fault) => fault.includes("runtime."));
    onlyTimersSince = onlyTimers ? (onlyTimersSince ?? now) : undefined;
    const lagMs = now - (onlyTimersSince ?? now);
    if (lagMs > 15_000) return { kind: "bad", why: `corosync did not apply them: ${wrong[0]}` };
    if (lagMs > 5_000 && !reloaded) {
      reloaded = true;
      await stuck();
    }
    const seconds = Math.ceil((QUIET_MS - (now - quietSince)) / 1000);
    doing(wrong[0] ?? `stable so far; ${seconds} s left`);
    await clock.sleep(2_000);
  }
}

export function countsOf(members: readonly CorosyncState[]): Counts {
  return {
    ringsFormed: members.reduce((sum, member) => sum + member.ringsFormed, 0),
    linkDowns: members.reduce((sum, member) => sum + member.linkDowns, 0),
  };
}
