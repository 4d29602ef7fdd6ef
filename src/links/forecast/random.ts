/**
 * Returns a generator of numbers in [0, 1) that gives the same sequence for a seed on every machine (sfc32), so that a
 * repeated forecast gives the same result.
 */
export function seededRandom(seed: number): () => number {
  let a = 0x9e3779b9;
  let b = 0x243f6a88;
  let c = seed | 0;
  let counter = 1;
  const draw = () => {
    const sum = (((a + b) | 0) + counter) | 0;
    counter = (counter + 1) | 0;
    a = b ^ (b >>> 9);
    b = (c + (c << 3)) | 0;
    c = (((c << 21) | (c >>> 11)) + sum) | 0;
    return (sum >>> 0) / 4294967296;
  };
  // The first draws mix the seed into the whole state.
  for (let i = 0; i < 15; i++) draw();
  return draw;
}

/**
 * Random numbers with a limit on the work that a simulation may do. It counts steps instead of time, so that the result
 * does not depend on the machine. Each draw is one step.
 */
export class Budget {
  readonly random: () => number;
  used = 0;
  readonly #most: number;

  constructor(seed: number, most = Number.POSITIVE_INFINITY) {
    const draw = seededRandom(seed);
    this.#most = most;
    this.random = () => {
      this.used++;
      return draw();
    };
  }

  get isSpent(): boolean {
    return this.used >= this.#most;
  }

  /** Accounts for work that draws no numbers. */
  spend(steps: number): void {
    this.used += steps;
  }
}

/** Draws from the standard normal distribution with the Box-Muller transform. */
export function normalDraw(random: () => number): number {
  return Math.sqrt(-2 * Math.log(1 - random())) * Math.cos(2 * Math.PI * random());
}
