import type { ComponentChildren } from "preact";
import type { ClusterView } from "../view.ts";
import { ago, exactTime } from "./format.ts";

/** Components that several sections of the dashboard use. */

export type Level = "good" | "advice" | "danger" | "broken" | "unknown";

const SHAPES: Readonly<Record<Level, { name: string; outline: string; sign: string }>> = {
  good: { name: "OK", outline: "M8 1a7 7 0 1 0 0 14A7 7 0 0 0 8 1z", sign: "M4.8 8.3 7.1 10.6 11.3 5.8" },
  advice: { name: "Advice", outline: "M8 1a7 7 0 1 0 0 14A7 7 0 0 0 8 1z", sign: "M8 7.3V11.6M8 4.4V4.6" },
  danger: { name: "Danger", outline: "M8 1 15.6 14.5H.4z", sign: "M8 6V9.6M8 11.9V12.1" },
  broken: {
    name: "Broken",
    outline: "M4.8 .8H11.2L15.2 4.8V11.2L11.2 15.2H4.8L.8 11.2V4.8z",
    sign: "M5.3 5.3 10.7 10.7M10.7 5.3 5.3 10.7",
  },
  unknown: { name: "Unknown", outline: "M8 1a7 7 0 1 0 0 14A7 7 0 0 0 8 1z", sign: "M5 8H11" },
};

/** The level is shown by shape as well as by colour. */
export function Sign({ level, onMap }: { level: Level; onMap?: { x: number; y: number } }) {
  const { name, outline, sign } = SHAPES[level];
  return (
    <svg
      class={`sign ${level}`}
      viewBox="0 0 16 16"
      role="img"
      {...(onMap && { ...onMap, width: 15, height: 15 })}
    >
      <title>{name}</title>
      <path class="outline" d={outline} />
      <path class="stroke" d={sign} />
    </svg>
  );
}

export function levelOf({ online, offOnPurpose }: ClusterView["members"][number]): Level {
  if (online === null) return "unknown";
  return online ? "good" : offOnPurpose ? "advice" : "broken";
}

/** A guest on a node that cannot be reached may still be running. */
export function stateOfGuest(
  { node, running }: NonNullable<ClusterView["guests"]>[number],
  { members }: Pick<ClusterView, "members">,
): { level: Level; text: string } {
  if (running !== null)
    return running ? { level: "good", text: "running" } : { level: "unknown", text: "stopped" };
  const { online, offOnPurpose } = members.find(({ name }) => name === node) ?? {};
  if (online !== false) return { level: "unknown", text: "unknown" };
  return offOnPurpose ? { level: "unknown", text: "offline" } : { level: "broken", text: "unreachable" };
}

/** Shows a text such as "12 min ago", with the exact time as a tooltip. */
export function Ago({ time, now }: { time: number; now: number }) {
  return (
    <time dateTime={new Date(time * 1000).toISOString()} title={exactTime(time)}>
      {ago(time, now)}
    </time>
  );
}

export function Section({ id, title, children }: { id: string; title: string; children: ComponentChildren }) {
  return (
    <section id={id} aria-labelledby={`${id}-title`}>
      <h2 id={`${id}-title`}>{title}</h2>
      {children}
    </section>
  );
}

/** Shows the first rows, and the rest on request. */
export function Fold<Row>({
  rows,
  what,
  children,
}: {
  rows: readonly Row[];
  what: string;
  children: (shown: readonly Row[]) => ComponentChildren;
}) {
  const rest = rows.slice(MOST);
  return (
    <>
      {children(rows.slice(0, MOST))}
      {rest.length > 0 && (
        <details>
          <summary>
            {rest.length} more {rest.length === 1 ? what : `${what}s`}
          </summary>
          {children(rest)}
        </details>
      )}
    </>
  );
}

/** This is enough for all links between five nodes. */
const MOST = 10;
