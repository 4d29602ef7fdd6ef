import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import type { GuestFigures } from "../../health/figures/schema.ts";
import type { ClusterView } from "../view.ts";
import { ago, exactTime } from "./format.ts";
import type { Level } from "./headline.ts";

/** Components that several sections of the dashboard use. */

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

/** Shows a text such as "12 min ago", with the exact time as a tooltip. */
export function Ago({ time, now }: { time: number; now: number }) {
  return (
    <time dateTime={new Date(time * 1000).toISOString()} title={exactTime(time)}>
      {ago(time, now)}
    </time>
  );
}

export function GuestName({ guest: { guest, name } }: { guest: Pick<GuestFigures, "guest" | "name"> }) {
  return (
    <span class="guest">
      <span class="vmid">{guest}</span> {name}
    </span>
  );
}

interface SectionProps {
  readonly id: string;
  readonly title: string;
  readonly lead?: string | undefined;
  readonly aside?: ComponentChildren;
  readonly children: ComponentChildren;
}

export function Section({ id, title, lead, aside, children }: SectionProps) {
  return (
    <section id={id} aria-labelledby={`${id}-title`}>
      <div class="heading">
        <h2 id={`${id}-title`}>{title}</h2>
        <p class="quiet">{lead}</p>
        {aside}
      </div>
      {children}
    </section>
  );
}

/** A card with a title, within a section. */
export function Panel({ id, title, children }: Pick<SectionProps, "id" | "title" | "children">) {
  return (
    <div id={id} class="card panel">
      <h3>{title}</h3>
      {children}
    </div>
  );
}

/** Shows the first rows, and the rest on request. */
export function Fold<Row>({
  rows,
  what,
  most = MOST,
  children,
}: {
  rows: readonly Row[];
  what: string;
  most?: number;
  children: (shown: readonly Row[]) => ComponentChildren;
}) {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      {children(isOpen ? rows : rows.slice(0, most))}
      {rows.length > most && (
        <button type="button" class="more" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
          {isOpen ? "Show fewer" : `Show all ${rows.length} ${what}s`}
        </button>
      )}
    </>
  );
}

/** This is enough for the guests of most homes, and for all links between five nodes. */
const MOST = 12;
