/** What the phases of situation.ts share. */

import type { InspectedCluster } from "../../cluster/inspection/inspected.ts";
import { unbreakableParts } from "../../command-spans.ts";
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

const FIRST_COMMAND =
  /^(?:(?:run )?on (a node other than )?(\S+): )?((?:tailmox|systemctl) [a-z\d -]+)([;.] [Ii]f .*)?$/;

/** A finding's fix is a sentence. Its command is the next one only if it comes first, has no condition, and runs here. */
export function fixOf({ fix }: Pick<Finding, "fix">, { members }: InspectedCluster): Situation["next"] {
  const [, isExcluded, node, command, more] = FIRST_COMMAND.exec(fix) ?? [];
  const isNamed = members.some(({ name, here }) => here && name === node);
  const runsHere = node === undefined || (isExcluded ? !isNamed : isNamed);
  if (!command || !runsHere || unbreakableParts(command).length > 1)
    return { text: `Fix: ${fix}`, command: null };
  return { text: more ? `Fix: ${fix}. To begin` : "Fix", command };
}

export function isOrAre({ length }: readonly unknown[]): string {
  return length === 1 ? "is" : "are";
}
