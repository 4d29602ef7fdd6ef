import { AsyncLocalStorage } from "node:async_hooks";
import TinyQueue from "tinyqueue";
import type { Clock } from "../../src/host/clock.ts";

interface Timer {
  atMs: number;
  /** Timers that are due at the same time fire in the order in which they were set. */
  readonly order: number;
  action: (() => void) | undefined;
}

const START_MS = Date.UTC(2026, 0, 5, 12);
const MINUTE_MS = 60_000;
const LIMIT_MS = 48 * 3_600_000;

/** How far the clock of the node on which the present code runs is wrong. */
const errorMs = new AsyncLocalStorage<() => number>();

/** A clock that jumps to the next timer as soon as everything is waiting. */
export class VirtualClock implements Clock {
  private elapsedMs = 0;
  private limitMs = LIMIT_MS;
  private count = 0;
  private readonly timers = new TinyQueue<Timer>([], (a, b) => a.atMs - b.atMs || a.order - b.order);

  trueNow = () => START_MS + this.elapsedMs;
  now = () => this.trueNow() + (errorMs.getStore()?.() ?? 0);
  monotonic = () => this.elapsedMs;
  sleep = (ms: number) => new Promise<void>((resolve) => this.after(ms, resolve));

  /** Makes `now` wrong for `work`, also after it has waited. A clock that jumps meanwhile takes it along. */
  wrongBy<T>(ms: () => number, work: () => T): T {
    return ms === errorMs.getStore() ? work() : errorMs.run(ms, work);
  }

  after(ms: number, action: () => void): () => void {
    const timer: Timer = { atMs: this.elapsedMs + Math.max(0, Math.ceil(ms)), order: this.count++, action };
    this.timers.push(timer);
    return () => {
      timer.action = undefined;
    };
  }

  every(ms: number, action: () => void): () => void {
    const fire = () => {
      cancel = this.after(ms, fire);
      action();
    };
    let cancel = this.after(ms, fire);
    return () => cancel();
  }

  /**
   * Skips whole minutes, in which nothing happens. Whatever was due in that time is due in the first minute afterwards,
   * at the same second. A loop with a deadline would miss it, so only idle services may be waiting.
   */
  leap(minutes: number): void {
    const timers = Array.from({ length: this.timers.length }, () => this.timers.pop() ?? []).flat();
    const ms = minutes * MINUTE_MS;
    for (const timer of timers.filter(({ action }) => action)) {
      const leftMs = ((timer.atMs - this.elapsedMs - 1) % MINUTE_MS) + 1;
      timer.atMs = Math.max(timer.atMs, this.elapsedMs + ms + leftMs);
      this.timers.push(timer);
    }
    this.elapsedMs += ms;
    this.limitMs = this.elapsedMs + LIMIT_MS;
  }

  /** Lets time pass until `work` has ended. `work` must not wait for real input or output. */
  async drive<T>(work: Promise<T>): Promise<T> {
    let hasEnded = false;
    const end = () => {
      hasEnded = true;
    };
    work.then(end, end);
    for (;;) {
      // Every promise that can continue does so before an immediate runs.
      await new Promise(setImmediate);
      if (hasEnded) return work;
      while (this.timers.length > 0 && !this.timers.peek()?.action) this.timers.pop();
      this.elapsedMs = this.timers.peek()?.atMs ?? this.limitMs;
      if (this.elapsedMs >= this.limitMs)
        throw new Error("the test is still waiting after 48 simulated hours");
      while (this.timers.peek()?.atMs === this.elapsedMs) this.timers.pop()?.action?.();
    }
  }
}
