import { useCallback, useEffect, useRef, useState } from "preact/hooks";
import type { ClusterView, HistoryView, Span } from "../view.ts";

/** The newest view, and how old it is by this browser's own clock: the members' clocks are theirs. */
export interface Seen {
  readonly view: ClusterView;
  /** ms since 1970 by this browser. */
  readonly newAt: number;
}

/** Why there is no new view. "starting": the monitor answers, and has not read anything yet. */
export type Trouble = "silent" | "starting" | undefined;

const VIEW_EVERY_MS = 3_000;

/** Asks again and again while somebody looks at the page. */
export function useView(): { seen: Seen | undefined; trouble: Trouble; now: number } {
  const [seen, setSeen] = useState<Seen>();
  const [trouble, setTrouble] = useState<Trouble>();
  const [now, setNow] = useState(Date.now());
  const look = useCallback(async () => {
    const view = await read<ClusterView>("api/view");
    const newAt = Date.now();
    setNow(newAt);
    setTrouble(typeof view === "string" ? view : undefined);
    // A monitor that hangs goes on to give the same old view.
    if (typeof view === "object") setSeen((last) => (last?.view.time === view.time ? last : { view, newAt }));
  }, []);
  useRepeated(look, VIEW_EVERY_MS);
  return { seen, trouble, now };
}

const HISTORY_EVERY_MS = 60_000;

/** The last history of this span, or of the one before until the new one is there, so that nothing jumps. */
export function useHistory(span: Span): HistoryView | undefined {
  const [history, setHistory] = useState<HistoryView>();
  const look = useCallback(async () => {
    const value = await read<HistoryView>(`api/history?span=${span}`);
    if (typeof value === "object") setHistory(sinceBegun(value));
  }, [span]);
  useRepeated(look, HISTORY_EVERY_MS);
  return history;
}

/** Without the time before the monitor was there, of which a new one has nothing else to show; an hour is left of a day. */
export function sinceBegun(history: HistoryView): HistoryView {
  const { start, stepSeconds, lines, quorate } = history;
  const lists = [quorate, ...lines.flatMap(({ rttSeconds, lossRatio }) => [rttSeconds, lossRatio])];
  const first = quorate.findIndex((_, place) => lists.some((list) => (list[place] ?? null) !== null));
  const cut = Math.max(0, Math.min(first, quorate.length - LEAST_STEPS));
  return {
    ...history,
    start: start + cut * stepSeconds,
    lines: lines.map(({ rttSeconds, lossRatio, ...ends }) => ({
      ...ends,
      rttSeconds: rttSeconds.slice(cut),
      lossRatio: lossRatio.slice(cut),
    })),
    quorate: quorate.slice(cut),
  };
}

const LEAST_STEPS = 30;

async function read<T extends object>(path: string): Promise<T | "silent" | "starting"> {
  try {
    const answer = await fetch(path, { signal: AbortSignal.timeout(10_000), cache: "no-store" });
    if (answer.ok) return await answer.json();
    return answer.status === 503 ? "starting" : "silent";
  } catch {
    return "silent";
  }
}

/** One run after the other, none while the page is in the background, and one at once when somebody comes back. */
function useRepeated(run: () => Promise<void>, everyMs: number): void {
  const timer = useRef<number>(undefined);
  useEffect(() => {
    let ended = false;
    let running = false;
    const next = async () => {
      if (running || ended) return;
      clearTimeout(timer.current);
      running = true;
      await run();
      running = false;
      if (!ended && !document.hidden) timer.current = window.setTimeout(() => void next(), everyMs);
    };
    const back = () => {
      if (!document.hidden) void next();
    };
    document.addEventListener("visibilitychange", back);
    void next();
    return () => {
      ended = true;
      clearTimeout(timer.current);
      document.removeEventListener("visibilitychange", back);
    };
  }, [run, everyMs]);
}
