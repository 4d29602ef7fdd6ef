import { expect } from "bun:test";
import { overwrite, passDays } from "../../../sim/churn.ts";
import type { Simulator } from "../../../sim/simulator.ts";
import { versionsOn } from "./syncing.ts";

/* For the hosts of `livedInPair`, which sync four times a day. */

export const DAY_MS = 86_400_000;

export const replicaOf = (sim: Simulator, id: string, node = "pve2") =>
  versionsOn(sim, node, id).findLast(({ kind }) => kind === "sync");

export const pointsOf = (sim: Simulator, id: string, node = "pve2") =>
  versionsOn(sim, node, id).filter(({ kind }) => kind === "point");

export const daysOfHistory = (sim: Simulator, id: string) =>
  (sim.clock.now() - (pointsOf(sim, id)[0]?.timeMs ?? sim.clock.now())) / DAY_MS;

export const isCurrent = (sim: Simulator, id: string) =>
  sim.clock.now() - (replicaOf(sim, id)?.timeMs ?? 0) < DAY_MS / 8;

export const dataOn = (sim: Simulator, id: string, node = "pve1") =>
  (sim.node(node).running.get(id) ?? []).map(({ data }) => data);

/** The share of itself that each guest rewrites in a day. */
export type Churn = Readonly<Record<string, number>>;

export function rewrite(sim: Simulator, churn: Churn): void {
  for (const [id, share] of Object.entries(churn)) overwrite(sim, id, share / 4);
}

/** Expects that every sync of these guests arrives. Returns the mean of each guest's days of history. */
export async function keepUp(sim: Simulator, days: number, churn: Churn, ids = Object.keys(churn)) {
  const sums = new Map<string, number>();
  const check = (day: number) => {
    expect({ day, late: ids.filter((id) => !isCurrent(sim, id)) }).toEqual({ day, late: [] });
    for (const id of ids) sums.set(id, (sums.get(id) ?? 0) + daysOfHistory(sim, id) / (4 * days + 1));
  };
  await passDays(sim, days, (day) => {
    check(day);
    rewrite(sim, churn);
  });
  check(days);
  return ids.map((id) => sums.get(id) ?? 0);
}
