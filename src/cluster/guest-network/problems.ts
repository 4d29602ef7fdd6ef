/** Finds what is wrong with the guest network, for `doctor`, `status`, the monitor and `tailmox network`. It is pure. */

import { worstFirst } from "../../state/problem.ts";
import { addressProblems } from "./addresses.ts";
import { cardProblems } from "./cards.ts";
import { contextOf, type NetworkProblem } from "./context.ts";
import type { NetworkFacts } from "./facts.ts";
import { routeProblems } from "./routes.ts";
import { deletedTable, serviceProblems } from "./services.ts";

export type { NetworkProblem } from "./context.ts";

/** The worst problem comes first. */
export function findNetworkProblems(facts: NetworkFacts): NetworkProblem[] {
  const { table, configs } = facts;
  if (!table) return [deletedTable(facts)];
  const context = configs && contextOf(facts, table, configs);
  return [
    ...serviceProblems(facts, table),
    ...(context ? [cardProblems, routeProblems, addressProblems].flatMap((check) => check(context)) : []),
  ].sort(worstFirst);
}
