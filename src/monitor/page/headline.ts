import type { ClusterView } from "../view.ts";
import { percent } from "./format.ts";
import { linesOf } from "./link-states.ts";

export type Level = "good" | "advice" | "danger" | "broken" | "unknown";

type Situation = NonNullable<ClusterView["situation"]>;

/** The situation, if the page begins with it. */
export function leadingSituation({ situation }: Pick<ClusterView, "situation">): Situation | undefined {
  return situation?.phase === "normal" || situation?.phase === "away" ? undefined : situation;
}

/** The findings that stand below the headline. Advice can wait until the end of the page. */
export function urgentFindings({ findings }: Pick<ClusterView, "findings">): ClusterView["findings"] {
  return findings.filter(({ hidden, level }) => !hidden && level !== "advice");
}

interface Headline {
  readonly level: Level;
  readonly headline: string;
  readonly notes: readonly string[];
}

type Facts = Pick<ClusterView, "verdict" | "members" | "links" | "situation" | "figures" | "findings">;

/**
 * It counts the protected guests, unless there is an outage. It is good only if nothing else is wrong or unknown either.
 * Packet loss is mentioned even if corosync's timeouts tolerate it, because users want to know about it.
 */
export function headlineOf(view: Facts): Headline {
  const { verdict, situation, figures } = view;
  const leading = leadingSituation(view);
  if (leading) return { ...leading, level: verdict.level === "healthy" ? "advice" : verdict.level };
  const summary = figures?.summary ?? { level: "unknown", headline: "The guests are unknown", notes: [] };
  const urgent = urgentFindings(view);
  const lossy = linesOf(view).find(({ state }) => state === "bad" || state === "lossy");
  const isUnsure = verdict.mayFail === null && urgent.length === 0;
  const notes = [
    ...summary.notes,
    ...(situation?.phase === "away" ? [situation.headline] : []),
    ...(situation?.notes ?? []),
    ...(lossy ? [`The link ${lossy.ends.join(" – ")} has ${percent(lossy.lossRatio)} packet loss.`] : []),
    ...(isUnsure ? [verdict.text] : []),
  ];
  const problems = urgent.length || Number(lossy !== undefined);
  if (problems === 0) {
    const level = isUnsure && summary.level !== "danger" ? "unknown" : summary.level;
    return { level, headline: summary.headline, notes };
  }
  const needs = problems === 1 ? "1 problem needs" : `${problems} problems need`;
  return {
    level: verdict.level === "broken" ? "broken" : "danger",
    headline: `${summary.headline}, ${summary.level === "good" ? "but" : "and"} ${needs} attention`,
    notes,
  };
}
