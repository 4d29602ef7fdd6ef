import type { ComponentChildren } from "preact";
import { size } from "../../format.ts";
import { fillPercent } from "../../health/figures/parts.ts";
import type { Figures, GuestFigures } from "../../health/figures/schema.ts";
import { lastTestOf } from "../../health/figures/tests.ts";
import { countOutcomes } from "../../health/test-outcomes.ts";
import type { ClusterView } from "../view.ts";
import { age, ago } from "./format.ts";
import { headlineOf, type Level, leadingSituation } from "./headline.ts";
import { OutageCard } from "./outage-card.tsx";
import { Sign } from "./parts.tsx";

/** The first screen: the headline, and in an outage what it means and what to do. A screen reader announces each change. */
export function Summary({ view, isOutdated }: { view: ClusterView; isOutdated: boolean }) {
  const last = headlineOf(view);
  const { level, headline, notes } = isOutdated
    ? ({
        level: "unknown",
        headline: "The present state is unknown",
        notes: [`The last report was: ${last.headline}`],
      } as const)
    : last;
  const leading = leadingSituation(view);
  return (
    <header class={`summary ${level}`}>
      <div class="verdict">
        <Sign level={level} />
        <div role="status">
          <h1>{headline}</h1>
          {leading ? notes.map((note) => <p key={note}>{note}</p>) : <p>{notes.join(" ")}</p>}
        </div>
      </div>
      {leading && <OutageCard view={view} situation={leading} />}
      {!leading && view.figures && <Tiles view={view} figures={view.figures} />}
    </header>
  );
}

function Tiles({ view, figures }: { view: ClusterView; figures: Figures }) {
  const guests = figures.guests ?? [];
  return (
    <ul class="tiles">
      {guests.length > 0 && <DataTile guests={guests} now={view.time} />}
      {guests.length > 0 && <TestTile guests={guests} now={view.time} />}
      <SpaceTile figures={figures} />
      <NodesTile view={view} />
    </ul>
  );
}

interface TileProps {
  readonly href: string;
  readonly title: string;
  readonly value: string;
  /** Only what is not fine has a sign. */
  readonly level?: Level | undefined;
  readonly children?: ComponentChildren;
}

function Tile({ href, title, value, level, children }: TileProps) {
  return (
    <li>
      <a class="tile" href={href}>
        <small>{title}</small>
        <b>
          {level && level !== "good" && <Sign level={level} />} {value}
        </b>
        <small>{children}</small>
      </a>
    </li>
  );
}

function DataTile({ guests, now }: { guests: readonly GuestFigures[]; now: number }) {
  const [replica, backup] = (["replica", "backup"] as const).map((kind) => {
    const times = guests.flatMap(({ source, dataTime }) => (source === kind && dataTime) || []);
    return times.length > 0 ? age(Math.min(...times), now) : undefined;
  });
  return (
    <Tile
      href="#protection"
      title={backup && !replica ? "Oldest backup" : "Oldest replica"}
      value={replica ?? backup ?? "none"}
    >
      {replica && backup && `oldest backup ${backup}`}
    </Tile>
  );
}

function TestTile({ guests, now }: { guests: readonly GuestFigures[]; now: number }) {
  const test = lastTestOf(guests);
  const results = guests.flatMap(({ lastTest }) => lastTest ?? []);
  const untested = guests.length - results.length;
  return (
    <Tile
      href="#protection"
      title="Last test failover"
      value={test ? ago(test.time, now) : "none yet"}
      level={test && test.failed.length > 0 ? "danger" : undefined}
    >
      {test && countOutcomes(results)}
      {test && untested > 0 && `; ${untested} not tested`}
    </Tile>
  );
}

function SpaceTile({ figures: { pools, poolsUnknownOn } }: { figures: Figures }) {
  const [pool] = pools.toSorted((a, b) => a.freeBytes / a.totalBytes - b.freeBytes / b.totalBytes);
  if (!pool)
    return poolsUnknownOn.length > 0 ? <Tile href="#space" title="Fullest pool" value="unknown" /> : null;
  return (
    <Tile
      href="#space"
      title={poolsUnknownOn.length > 0 ? "Fullest known pool" : "Fullest pool"}
      value={`${fillPercent(pool)} %`}
      level={pool.level}
    >
      {size(pool.freeBytes)} free on {pool.node}
    </Tile>
  );
}

function NodesTile({ view: { members, verdict } }: { view: ClusterView }) {
  const { length } = members.filter(({ online }) => online);
  const isKnown = members.every(({ online }) => online !== null);
  return (
    <Tile href="#cluster" title="Nodes online" value={isKnown ? `${length} of ${members.length}` : "unknown"}>
      {verdict.mayFail !== null && "the cluster has quorum"}
    </Tile>
  );
}
