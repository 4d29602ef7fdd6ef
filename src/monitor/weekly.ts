/**
 * Decides when the weekly report is sent. The monitors count the time since the last one while they run, and exchange that
 * count. The calendar only picks the day, so neither a restart nor a wrong clock can repeat a report.
 */

import { z } from "zod";
import { clock } from "../host/clock.ts";
import type { History } from "./history.ts";

export const weeklyJson = z.object({
  /** How many reports the cluster has sent. */
  count: z.number(),
  sinceS: z.number(),
});
type Weekly = z.infer<typeof weeklyJson>;

const HOUR_S = 3_600;
const DAY_S = 24 * HOUR_S;
/** The report is sent on a Monday after the first of these, and on any day after the second. */
const PAUSE_S = { least: 6 * DAY_S, most: 8 * DAY_S };
/** A node that has been off waits for this many times the alert delay, to hear what the others have sent. */
const SETTLE_TIMES = 30;
/** A node without quorum may only be cut off from the one that sends, so it gives the connection time to return. */
const WITHOUT_QUORUM_S = DAY_S;
/** The monitors count in rounds of their own, so they always differ a little. */
const OFF_S = 600;

interface Round {
  /** What the other monitors that responded know. */
  readonly shared: readonly Weekly[];
  readonly passedS: number;
  /** Whether it is this node's task. */
  readonly maySend: boolean;
  readonly quorate: boolean;
  hasInternet(): Promise<boolean>;
}

interface WeeklyTimer {
  /** Returns true if this node must send the report now. */
  isDue(round: Round): Promise<boolean>;
  readonly shared: Weekly;
}

export function openWeekly(afterS: number, notes: Pick<History, "note" | "noted">): WeeklyTimer {
  let state = weeklyJson.catch({ count: 0, sinceS: 0 }).parse(notes.noted("weekly"));
  let senderS = 0;
  const lasting = () => `${state.count} ${Math.floor(state.sinceS / HOUR_S)}`;
  return {
    async isDue({ shared, passedS, maySend, quorate, hasInternet }) {
      const saved = lasting();
      state = shared.reduce(newerOf, { ...state, sinceS: state.sinceS + passedS });
      senderS = maySend ? senderS + passedS : 0;
      const isSettled = senderS >= Math.min(SETTLE_TIMES * afterS, HOUR_S);
      // A report that waits in the outbox would arrive beside that of the other site.
      const isDue = isSettled && isTime(state.sinceS, quorate) && (quorate || (await hasInternet()));
      if (isDue) state = { count: state.count + 1, sinceS: 0 };
      if (lasting() !== saved) notes.note("weekly", state);
      return isDue;
    },
    get shared() {
      return state;
    },
  };
}

function newerOf(own: Weekly, other: Weekly): Weekly {
  if (other.count !== own.count) return other.count > own.count ? other : own;
  return other.sinceS > own.sinceS + OFF_S ? other : own;
}

/** Nobody should be woken by a report, so it waits for the day in this node's time zone. */
function isTime(sinceS: number, quorate: boolean): boolean {
  const date = new Date(clock.now() - (quorate ? 0 : 1_000 * WITHOUT_QUORUM_S));
  const waitedS = sinceS - (quorate ? 0 : WITHOUT_QUORUM_S);
  const isDaytime = date.getHours() >= 9 && date.getHours() < 21;
  return isDaytime && waitedS >= (date.getDay() === 1 ? PAUSE_S.least : PAUSE_S.most);
}
