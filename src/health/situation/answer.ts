/** What the phases of situation.ts share. */

import type { InspectedCluster } from "../../model/inspection/inspected.ts";
import type { Finding } from "../finding.ts";
import type { KnownGuests } from "./guests.ts";
import type { Missing } from "./missing.ts";
import type { LocatedGuest, Situation } from "./schema.ts";

export interface Scene {
  readonly facts: InspectedCluster;
  readonly findings: readonly Finding[];
  /** It is undefined if the guests could not be read, and `located` is then empty. */
  readonly known: KnownGuests | undefined;
  readonly located: readonly LocatedGuest[];
  readonly missing: Missing;
  readonly nowMs: number;
}

export interface Answer
  extends Pick<Situation, "phase" | "headline">,
    Partial<Omit<Situation, "phase" | "headline">> {
  /** The findings that it states in its own words. */
  readonly told?: readonly Finding[];
}

/** A finding's fix is a sentence, which may have several commands for several nodes. */
export function fixOf({ fix }: Finding): Situation["next"] {
  return { text: `Fix: ${fix}`, command: null };
}

export function isOrAre({ length }: readonly unknown[]): string {
  return length === 1 ? "is" : "are";
}
