/** A study that takes too long for `npm test`: runs for minutes, throws when it fails, gives what it measured. */
export interface Study {
  readonly summary: string;
  readonly measure: (say: (line: string) => void, args: readonly string[]) => Promise<Measured>;
}

/** `broken`: what was claimed and does not hold. The study fails then, and its evidence is written all the same. */
export interface Measured {
  readonly broken?: readonly string[];
  readonly [figure: string]: unknown;
}
