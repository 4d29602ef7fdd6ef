import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import type { HistoryView, Span } from "../view.ts";
import { useHistory } from "./data.ts";
import { dayPattern, type LinkHistory, median } from "./day-pattern.ts";
import { percent, roundTrip } from "./format.ts";
import { worst } from "./link-states.ts";
import { Fold, Panel } from "./parts.tsx";

const SPANS: Readonly<Record<Span, string>> = { day: "Day", month: "Month", year: "Year" };

/** Shows the latency and packet loss of every link in charts below each other, so that their times can be compared. */
export function History() {
  const [span, setSpan] = useState<Span>("day");
  const history = useHistory(span);
  const charts = useMemo(() => (history ? chartsOf(history) : []), [history]);
  return (
    <Panel id="history" title="Link history">
      <fieldset class="spans">
        <legend class="unseen">Time range</legend>
        {(Object.keys(SPANS) as Span[]).map((name) => (
          <label key={name}>
            <input type="radio" name="span" checked={span === name} onChange={() => setSpan(name)} />
            <span>{SPANS[name]}</span>
          </label>
        ))}
      </fieldset>
      <p class="quiet key">
        <span class="key-rtt">Round-trip time</span> <span class="key-loss">Packet loss</span>
      </p>
      {history === undefined && <p>Loading the history.</p>}
      {history && charts.length === 0 && <p>No measurements yet.</p>}
      {history && <Quorum quorate={history.quorate} />}
      {history && (
        <Fold rows={charts} what="link">
          {(shown) => (
            <div class="charts">
              {shown.map((chart) => (
                <LineChart key={chart.name} chart={chart} history={history} />
              ))}
            </div>
          )}
        </Fold>
      )}
    </Panel>
  );
}

interface Chart extends LinkHistory {
  readonly name: string;
}

/** Merges both directions of a link by taking the worse value of each step. Links with the most loss come first. */
function chartsOf({ lines }: HistoryView): Chart[] {
  const pairs = new Map<string, HistoryView["lines"]>();
  for (const line of lines) {
    const back = `${line.to} – ${line.from}`;
    const name = pairs.has(back) ? back : `${line.from} – ${line.to}`;
    pairs.set(name, [...(pairs.get(name) ?? []), line]);
  }
  const join = (lists: readonly (readonly (number | null)[])[]) =>
    (lists[0] ?? []).map((_, index) => worst(lists.map((list) => list[index] ?? null)));
  const charts = [...pairs].map(([name, both]) => ({
    name,
    rttSeconds: join(both.map(({ rttSeconds }) => rttSeconds)),
    lossRatio: join(both.map(({ lossRatio }) => lossRatio)),
  }));
  // Sorting by whole percents keeps the order of good links stable.
  return charts
    .filter(({ rttSeconds, lossRatio }) => worst(rttSeconds) !== null || worst(lossRatio) !== null)
    .toSorted((a, b) => meanPercent(b.lossRatio) - meanPercent(a.lossRatio));
}

function meanPercent(ratios: readonly (number | null)[]): number {
  const known = ratios.filter((ratio) => ratio !== null);
  return Math.round((100 * known.reduce((sum, ratio) => sum + ratio, 0)) / Math.max(1, known.length));
}

function Quorum({ quorate }: { quorate: HistoryView["quorate"] }) {
  const known = quorate.filter((share) => share !== null);
  if (known.length === 0) return null;
  const share = known.reduce((sum, value) => sum + value, 0) / known.length;
  return (
    <p>
      This node had quorum{" "}
      <strong>{share === 1 ? "all the time" : `${floorPercent(share)} of the time`}</strong>.
    </p>
  );
}

/** Rounds down, so that 99.996 % is not shown as "100 %". */
function floorPercent(share: number): string {
  return `${(Math.floor(share * 10_000) / 100).toFixed(2)} %`;
}

function LineChart({ chart, history }: { chart: Chart; history: HistoryView }) {
  const element = useRef<HTMLDivElement>(null);
  useEffect(() => {
    if (element.current) return draw(element.current, chart, history);
  }, [chart, history]);
  const rtts = chart.rttSeconds.filter((value) => value !== null);
  const pattern = useMemo(() => dayPattern(chart, history), [chart, history]);
  return (
    <figure>
      <figcaption>
        <b>{chart.name}</b>
        <span class="quiet">
          median {roundTrip(rtts.length > 0 ? median(rtts) : null)}, maximum {roundTrip(worst(rtts))}
          {worst(chart.lossRatio) !== null && `, up to ${percent(worst(chart.lossRatio))} loss`}
        </span>
        {pattern && (
          <strong>
            Degraded from {pattern.fromHour}:00 to {pattern.toHour}:00 on {pattern.badDays} of {pattern.days}{" "}
            days
          </strong>
        )}
      </figcaption>
      <div class="chart" ref={element} aria-hidden="true" />
    </figure>
  );
}

const HEIGHT = 110;
const bars = uPlot.paths.bars?.({ size: [1, Infinity, 2] });

/** Draws a chart in the dashboard's colours, also after a switch to dark mode. Returns a function that removes it. */
function draw(element: HTMLDivElement, chart: Chart, { start, stepSeconds, span }: HistoryView): () => void {
  const times = chart.rttSeconds.map((_, index) => start + index * stepSeconds);
  const data: uPlot.AlignedData = [
    times,
    chart.lossRatio.map((value) => (value === null ? null : value * 100)),
    chart.rttSeconds.map((value) => (value === null ? null : value * 1000)),
  ];
  const { length: measured } = chart.rttSeconds.filter((value) => value !== null);
  const colour = (name: string) => () => getComputedStyle(element).getPropertyValue(name);
  const axis = { stroke: colour("--quiet"), ticks: { show: false }, font: "12px system-ui" };
  const options: uPlot.Options = {
    width: element.clientWidth,
    height: HEIGHT,
    legend: { show: false },
    cursor: { sync: { key: "lines" }, drag: { x: false, y: false }, y: false },
    padding: [8, 0, 0, 0],
    scales: {
      ms: { range: (_, __, high) => [0, Math.max(high * 1.1, 1)] },
      // The axis reaches at least 10 %, so that a small loss looks small.
      lost: { range: (_, __, high) => [0, Math.max(high, 10)] },
    },
    axes: [
      {
        ...axis,
        grid: { show: false },
        size: 22,
        values: (_, splits) => splits.map((time) => formatTick(time, span)),
      },
      {
        ...axis,
        scale: "ms",
        size: 54,
        grid: { stroke: colour("--rule"), width: 1 },
        values: (_, splits) => splits.map((ms) => `${ms} ms`),
        space: 30,
      },
      {
        ...axis,
        scale: "lost",
        side: 1,
        size: 40,
        grid: { show: false },
        space: 40,
        values: (_, splits) => splits.map((share) => `${share} %`),
      },
    ],
    series: [
      {},
      {
        scale: "lost",
        fill: colour("--broken"),
        width: 0,
        points: { show: false },
        ...(bars && { paths: bars }),
      },
      // The first measurement of a new monitor makes no line yet.
      { scale: "ms", stroke: colour("--line"), width: 1.5, points: { show: measured < 2 } },
    ],
  };
  let plot = new uPlot(options, data, element);
  const resized = new ResizeObserver(() => plot.setSize({ width: element.clientWidth, height: HEIGHT }));
  resized.observe(element);
  const night = matchMedia("(prefers-color-scheme: dark)");
  const redraw = () => {
    plot.destroy();
    plot = new uPlot(options, data, element);
  };
  night.addEventListener("change", redraw);
  return () => {
    resized.disconnect();
    night.removeEventListener("change", redraw);
    plot.destroy();
  };
}

const FORMATS: Readonly<Record<Span, Intl.DateTimeFormatOptions>> = {
  day: { hour: "2-digit", minute: "2-digit", hourCycle: "h23" },
  month: { day: "numeric", month: "short" },
  year: { day: "numeric", month: "short" },
};

function formatTick(time: number, span: Span): string {
  return new Date(time * 1000).toLocaleString(undefined, FORMATS[span]);
}
