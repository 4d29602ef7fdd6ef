import { listen } from "../../../src/monitor/server.ts";
import {
  type ClusterView,
  clusterView,
  type HistoryView,
  historyView,
  type Span,
} from "../../../src/monitor/view.ts";

/** What the page is told; a test changes it under way. */
export interface Told {
  view: ClusterView;
  ageMs?: number;
  runsSocket?: string;
  history: (span: Span) => HistoryView;
}

/** The monitor's own server, with recorded answers in the place of a cluster's. */
export async function serveRecorded(told: Told): Promise<{ readonly port: number; stop(): void }> {
  const free = Bun.serve({ hostname: "127.0.0.1", port: 0, fetch: () => new Response() });
  const { port = 0 } = free;
  void free.stop(true);
  const nothing = { text: "" };
  const { stop } = await listen("127.0.0.1", port, () => ({
    view: { text: JSON.stringify(clusterView.parse(told.view)) },
    ageMs: () => told.ageMs ?? 0,
    history: (span) => ({ text: JSON.stringify(historyView.parse(told.history(span))) }),
    facts: nothing,
    metrics: nothing,
    badge: () => "",
    runsSocket: told.runsSocket,
    members: [],
    names: [],
  }));
  return { port, stop };
}
