import { useCallback, useEffect, useRef, useState } from "preact/hooks";
import type { ClusterView, HistoryView, Span } from "../view.ts";

/** The newest view. The times are by the browser's clock, because the nodes' clocks may differ from it. */
export interface Seen {
  readonly view: ClusterView;
  /** When its facts were read, in ms since 1970. */
  readonly readAt: number;
  /** When the monitor last responded. */
  readonly heardAt: number;
}

/** Why there is no new view. "starting" means that the monitor responds but has no data yet. */
export type ViewProblem = "silent" | "starting" | undefined;

const VIEW_EVERY_MS = 3_000;

/** Polls the view while the dashboard is visible. */
export function useView(): { seen: Seen | undefined; problem: ViewProblem; now: number } {
  const [seen, setSeen] = useState<Seen>();
  const [problem, setProblem] = useState<ViewProblem>();
  const [now, setNow] = useState(Date.now());
  const refresh = useCallback(async () => {
    // A tab that has been hidden for hours must not look current while its request waits.
    setNow(Date.now());
    const answer = await read<ClusterView>("api/view");
    const heardAt = Date.now();
    setNow(heardAt);
    setProblem(typeof answer === "string" ? answer : undefined);
    if (typeof answer === "string") return;
    const { value: view, ageMs } = answer;
    setSeen((last) => ({
      view: last?.view.time === view.time ? last.view : view,
      readAt: heardAt - ageMs,
      heardAt,
    }));
  }, []);
  useRepeated(refresh, VIEW_EVERY_MS);
  return { seen, problem, now };
}

const HISTORY_EVERY_MS = 60_000;

/**
 * The history of this span. The previous span's stays until the new one has arrived, so that the layout does not jump.
 */
export function useHistory(span: Span): HistoryView | undefined {
  const [history, setHistory] = useState<HistoryView>();
  const refresh = useCallback(async () => {
    const answer = await read<HistoryView>(`api/history?span=${span}`);
    if (typeof answer === "object") setHistory(sinceBegun(answer.value));
  }, [span]);
  useRepeated(refresh, HISTORY_EVERY_MS);
  return history;
}

/** Cuts off the time before the monitor was installed, but leaves at least 30 steps. */
export function sinceBegun(history: HistoryView): HistoryView {
  const { start, stepSeconds, lines, quorate } = history;
  const lists = [quorate, ...lines.flatMap(({ rttSeconds, lossRatio }) => [rttSeconds, lossRatio])];
  const first = quorate.findIndex((_, index) => lists.some((list) => (list[index] ?? null) !== null));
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

async function read<T>(path: string): Promise<{ value: T; ageMs: number } | "silent" | "starting"> {
  try {
    const answer = await fetch(path, { signal: AbortSignal.timeout(10_000), cache: "no-store" });
    if (answer.ok) return { value: await answer.json(), ageMs: 1000 * Number(answer.headers.get("age")) };
    return answer.status === 503 ? "starting" : "silent";
  } catch {
    return "silent";
  }
}

/** Calls `run` repeatedly without overlap. It pauses while the tab is hidden, and resumes at once when it is shown. */
export function useRepeated(run: () => Promise<void>, everyMs: number): void {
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
