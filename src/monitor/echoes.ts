/** Holds back the findings that would only tell the owner of a known problem once more. They remain in `doctor`. */

import type { Finding } from "../health/finding.ts";
import { causesOf } from "../health/kinds.ts";
import { guestsOf } from "../state/problem.ts";
import { findingOf, keyOf, type Watched } from "./alerts.ts";

/** Restore points are taken daily, so such a finding can outlast its cause by this much. */
const LINGERS_S = 86_400;

/** Returns the function to call in each round, which returns the test for an echo. */
export function watchEchoes(): (
  watched: readonly Watched[],
  findings: readonly Finding[],
  passedS: number,
) => (finding: Finding) => boolean {
  /** The seconds since each echo last had its cause, by key. */
  let sinceS: ReadonlyMap<string, number> = new Map();
  return (watched, findings, passedS) => {
    const known = watched.filter(({ toldBy, goneS }) => toldBy !== null && goneS === 0).map(findingOf);
    const hasCause = (one: Finding) =>
      known.some((cause) => {
        const guests = guestsOf(cause);
        const isSameGuest = guests.length === 0 || guestsOf(one).some((id) => guests.includes(id));
        return causesOf(one.id).includes(cause.id) && isSameGuest;
      });
    sinceS = new Map(
      findings.map((one) => [keyOf(one), hasCause(one) ? 0 : (sinceS.get(keyOf(one)) ?? Infinity) + passedS]),
    );
    return (finding) => (sinceS.get(keyOf(finding)) ?? Infinity) <= LINGERS_S;
  };
}
