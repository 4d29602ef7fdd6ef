/** The passing of time. All logic asks `clock`, so that tests can run hours of it in milliseconds. */
export interface Clock {
  /** Milliseconds since 1970. It jumps when the system time is set. */
  now(): number;
  /** Milliseconds since an arbitrary moment. It never jumps, so durations and deadlines use it. */
  monotonic(): number;
  sleep(ms: number): Promise<void>;
  /** Calls `action` once, unless the returned function is called first. */
  after(ms: number, action: () => void): () => void;
  /** Calls `action` repeatedly until the returned function is called. It does not keep the process alive. */
  every(ms: number, action: () => void): () => void;
}

const systemClock: Clock = {
  now: () => Date.now(),
  monotonic: () => performance.now(),
  sleep: (ms) => Bun.sleep(ms),
  after(ms, action) {
    const timer = setTimeout(action, ms);
    return () => clearTimeout(timer);
  },
  every(ms, action) {
    const timer = setInterval(action, ms).unref();
    return () => clearInterval(timer);
  },
};

/** The clock of this process. */
export let clock: Clock = systemClock;

/** The present time in ISO 8601 format. */
export function isoNow(): string {
  return new Date(clock.now()).toISOString();
}

/** Replaces the clock of this process, and returns a function that restores the system clock. Only tests call it. */
export function useClock(replacement: Clock): () => void {
  clock = replacement;
  return () => {
    clock = systemClock;
  };
}
