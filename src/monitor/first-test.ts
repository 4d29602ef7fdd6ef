/** Sends the result of the test failover that has followed setup's initial sync, once for the whole cluster. */

import type { InspectedCluster } from "../cluster/inspection/inspected.ts";
import type { Figures } from "../health/figures/schema.ts";
import { lastTests } from "../health/test-failovers.ts";
import { countOutcomes } from "../health/test-outcomes.ts";
import { clock } from "../host/clock.ts";
import { plain } from "../host/log.ts";
import type { History } from "./history.ts";
import type { Message } from "./notify.ts";
import { shortened } from "./weekly-message.ts";

/** A monitor that is switched on later than this has no news to tell. */
const NEWS_MS = 7 * 86_400_000;

interface Round {
  readonly facts: InspectedCluster;
  /** What the other monitors that responded have as `toldMs`. */
  readonly shared: readonly number[];
  readonly maySend: boolean;
  readonly page: string;
  figures(): Figures;
}

export function watchFirstTest(notes: Pick<History, "note" | "noted">) {
  let toldMs = Number(notes.noted("firstTest")) || 0;
  return {
    /** Returns the message if this node must send it now. */
    round({ facts, shared, maySend, page, figures }: Round): Message | undefined {
      const { guests = [], endedMs } =
        facts.members.find(({ here }) => here)?.scheduledTests?.firstTest ?? {};
      if (endedMs === undefined || endedMs === toldMs || clock.now() - endedMs > NEWS_MS) return undefined;
      const isTold = shared.includes(endedMs);
      if (!isTold && !maySend) return undefined;
      toldMs = endedMs;
      notes.note("firstTest", toldMs);
      return isTold ? undefined : messageOf(facts, guests, figures(), page);
    },
    /** The end of the test whose result has been sent. */
    get toldMs() {
      return toldMs;
    },
  };
}

function messageOf(
  facts: InspectedCluster,
  guests: readonly string[],
  figures: Figures,
  page: string,
): Message {
  const newest = lastTests(facts);
  const results = guests.flatMap((id) => newest.get(id) ?? []);
  const others = results.filter(({ outcome }) => outcome !== "passed");
  const lines = others.map(
    ({ guest, outcome, message }) =>
      `Guest ${guest} ${outcome === "failed" ? "failed" : "was skipped"}: ${message}.`,
  );
  // A clone has no network, so it passes even if nobody could reach the guest.
  for (const { guest, reach } of figures.guests ?? [])
    if (guests.includes(guest) && reach?.isReachable === false)
      lines.push(
        [`Guest ${guest} would be ${reach.text}.`, ...reach.fixes.map((fix) => `Fix: ${fix}.`)].join(" "),
      );
  const next =
    others.length === 0
      ? "The initial sync is complete, and a clone of each guest has booted on the node that would take it over."
      : "Correct the cause, and then repeat the test: tailmox setup";
  return {
    title: plain(`${facts.name}: first test failover: ${countOutcomes(results)}`),
    text: plain([...shortened(lines), next, page].filter(Boolean).join("\n")),
    level: others.length === 0 ? "good" : "danger",
  };
}
