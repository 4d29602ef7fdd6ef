import { listed, size } from "../../format.ts";
import { fillPercent, PART_NAMES, shownParts } from "../../health/figures/parts.ts";
import type { Figures, GuestFigures, PoolFigures } from "../../health/figures/schema.ts";
import { capitalized } from "./format.ts";
import { Ago, Section, Sign } from "./parts.tsx";

export function Space({ figures, now }: { figures: Figures; now: number }) {
  const { pools, poolsUnknownOn, backupStorages, guests } = figures;
  return (
    <Section
      id="space"
      title="Is there room?"
      lead="Where the guests, their replicas and their nightly backups are."
    >
      <div class="cards">
        {pools.map((pool) => (
          <Pool key={`${pool.node} ${pool.pool}`} pool={pool} guests={guests ?? []} now={now} />
        ))}
        {backupStorages.map(({ node, mountPoint, freeBytes, totalBytes }) => (
          <div key={node} class="card padded">
            <h3>
              {node} <span class="quiet">nightly backups</span>
            </h3>
            <p class="amount">
              <b>{size(freeBytes)}</b> <span class="quiet">free of {size(totalBytes)}</span>
            </p>
            <small>
              They share the {mountPoint === "/" ? "root file system" : `file system ${mountPoint}`} with the
              node's own files.
            </small>
          </div>
        ))}
        {poolsUnknownOn.map((node) => (
          <div key={node} class="card padded">
            <h3>{node}</h3>
            <p class="quiet">
              <Sign level="unknown" /> Its space is unknown, because its pools could not be read.
            </p>
          </div>
        ))}
        {pools.length + poolsUnknownOn.length + backupStorages.length === 0 && (
          <p class="card empty">No pool takes part in replication.</p>
        )}
      </div>
    </Section>
  );
}

function Pool({ pool, guests, now }: { pool: PoolFigures; guests: readonly GuestFigures[]; now: number }) {
  const { node, totalBytes, freeBytes, level, trend, measured } = pool;
  const parts = shownParts(pool);
  const largest = pool.largest.map(({ guest, bytes }) =>
    [guest, guests.find((one) => one.guest === guest)?.name ?? [], `(${size(bytes)})`].flat().join(" "),
  );
  return (
    <div class="card pool">
      <div class="padded">
        <div class="split">
          <h3>
            {node} <span class="quiet">{pool.pool}</span>
          </h3>
          <span class={`badge ${level}`}>
            <Sign level={level} /> {fillPercent(pool)} % full
          </span>
        </div>
        <p class="amount">
          <b>{size(freeBytes)}</b> <span class="quiet">free of {size(totalBytes)}</span>
        </p>
        {/* The list below has the same figures in the same order. */}
        <div class="bar" aria-hidden="true">
          {parts.map(({ part, bytes }) => (
            <i key={part} class={`part ${part}`} style={{ width: `${(100 * bytes) / totalBytes}%` }} />
          ))}
        </div>
        <ul class="legend">
          {parts.map(({ part, bytes }) => (
            <li key={part}>
              <i class={`part ${part}`} /> {capitalized(PART_NAMES[part])} <b>{size(bytes)}</b>
            </li>
          ))}
        </ul>
        {largest.length > 0 && <p class="largest quiet">Largest: {listed(largest)}</p>}
      </div>
      <div class="foot">
        <p class={level === "danger" ? "warning" : ""}>
          <Days pool={pool} /> {capitalized(trend)}
        </p>
        {measured !== null && (
          <p>
            Measured <Ago time={measured} now={now} />
          </p>
        )}
      </div>
    </div>
  );
}

/** The fill of the last days. Its height is at least a tenth of the pool, so that a small change looks small. */
function Days({ pool: { days, totalBytes } }: { pool: PoolFigures }) {
  const [first, last] = [days[0], days.at(-1)];
  if (!first || !last || days.length < 3) return null;
  const all = days.map(({ usedBytes }) => usedBytes);
  const [least, most] = [Math.min(...all), Math.max(...all)];
  const height = Math.max(most - least, totalBytes / 10);
  const line = days.map(({ time, usedBytes }) => [
    2 + (52 * (time - first.time)) / (last.time - first.time || 1),
    9 - (14 * (usedBytes - (least + most) / 2)) / height,
  ]);
  return (
    <svg class="days" viewBox="0 0 56 18" aria-hidden="true">
      <polyline points={line.join(" ")} />
    </svg>
  );
}
