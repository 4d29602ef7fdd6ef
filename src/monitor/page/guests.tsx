import { listed } from "../../format.ts";
import type { GuestFigures } from "../../health/figures/schema.ts";
import { leaveOutCommand } from "../../health/figures/states.ts";
import type { ClusterView } from "../view.ts";
import { Prose } from "./command.tsx";
import { age, capitalized, exactTime, sentence } from "./format.ts";
import { leadingSituation } from "./headline.ts";
import { Ago, Fold, GuestName, Section, Sign } from "./parts.tsx";

interface Props {
  readonly view: ClusterView;
  /** Those that match the search. They are null if the guests could not be read. */
  readonly guests: readonly GuestFigures[] | null;
  readonly search: string;
  readonly onSearch: (text: string) => void;
}

/** With fewer guests, all are on the screen anyway. */
const SEARCHABLE = 13;

export function Guests({ view, guests, search, onSearch }: Props) {
  const count = view.figures?.guests?.length ?? 0;
  const isSplit = (view.sites?.length ?? 0) > 1;
  const field = count >= SEARCHABLE && (
    <input
      type="search"
      placeholder="Find a guest"
      aria-label="Find a guest"
      value={search}
      onInput={({ currentTarget }) => onSearch(currentTarget.value)}
    />
  );
  return (
    <Section
      id="protection"
      title="Are my guests protected?"
      lead={
        leadingSituation(view)
          ? view.figures?.summary.notes.join(" ")
          : `What becomes of each guest if its ${isSplit ? "site" : "node"} fails.`
      }
      aside={field}
    >
      <div class="card">
        {!guests?.length ? (
          <p class="empty">
            {!guests
              ? "The guests could not be read."
              : count > 0
                ? "No guest matches."
                : "There are no guests."}
          </p>
        ) : (
          <Fold rows={guests} what="guest">
            {(shown) => (
              <table class="guests">
                <thead>
                  <tr>
                    {["Guest", "Protection", "Left out", "Age of its data", "Last test"].map((title) => (
                      <th key={title} scope="col">
                        {title}
                      </th>
                    ))}
                  </tr>
                </thead>
                <tbody>
                  {shown.map((one) => (
                    <Row key={one.guest} guest={one} view={view} />
                  ))}
                </tbody>
              </table>
            )}
          </Fold>
        )}
        {view.protection && count > 0 && (
          <p class="foot">
            Checked <Ago time={view.protection.asOf} now={view.time} />. To check now, run{" "}
            <code>tailmox status</code>
          </p>
        )}
      </div>
    </Section>
  );
}

function Row({ guest, view }: { guest: GuestFigures; view: ClusterView }) {
  const { type, node, source, dataTime, target } = guest;
  const since = view.situation?.since ?? null;
  const { failedOverFrom: origin, lacks } = view.guests?.find((one) => one.guest === guest.guest) ?? {};
  return (
    <tr>
      <th scope="row">
        <GuestName guest={guest} />
        <small>
          {type && `${type.toUpperCase()}, `}
          {powerOf(guest)}on {node}
        </small>
        {origin && <small>failed over from {origin}</small>}
      </th>
      <td class="protection">
        <Protection guest={guest} view={view} />
      </td>
      <td data-label="Left out">
        {lacks && <span class="warning">{listed(lacks)}, since its failover</span>}
        {(!lacks || Boolean(guest.leftOut?.length)) && <LeftOut guest={guest} />}
      </td>
      <td data-label="Age of its data">
        {dataTime === null ? (
          <span class="quiet">{withoutAge(guest)}</span>
        ) : (
          <>
            <span title={exactTime(dataTime)}>{age(dataTime, view.time)}</span>
            <small>
              {source} on {target}
            </small>
            {source === "replica" && guest.state === "down" && since !== null && since > dataTime && (
              <small>{age(dataTime, since)} before the outage</small>
            )}
          </>
        )}
      </td>
      <td data-label="Last test">
        <LastTest guest={guest} now={view.time} />
      </td>
    </tr>
  );
}

function powerOf({ running }: GuestFigures): string {
  return running === null ? "" : running ? "running " : "stopped ";
}

function withoutAge({ source, state }: GuestFigures): string {
  if (source === "shared") return "current";
  if (state === "first-sync") return "none yet";
  return state === "unknown" || state === "target-offline" ? "unknown" : "none";
}

function Protection({ guest, view }: { guest: GuestFigures; view: ClusterView }) {
  const { state, level, label, detail, target, fixes, transfer, reach } = guest;
  // During an outage, the situation has planned the failover as the command would.
  const affected = view.situation?.guests.find(
    (one) => one.guest === guest.guest && one.state !== "failed-over",
  );
  const tone = state === "unprotected" || state === "blocked" ? "broken" : level;
  const outcome = state === "down" ? affected?.text : level === "good" && `starts on ${target}`;
  const remark = state === "down" && affected?.state === "skipped" ? affected.remark : detail;
  const choice = state === "partial" && leaveOutCommand([guest]);
  const hasFailedBackup = view.copies.some(
    (one) => one.guest === guest.guest && one.kind === "backup" && !one.ok,
  );
  return (
    <>
      <span class={`badge ${tone}`}>
        <Sign level={tone} /> {capitalized(label)}
      </span>{" "}
      {outcome && <span class="quiet">{outcome}</span>}
      {remark && <small>{sentence(remark)}.</small>}
      {reach && <small class={reach.isReachable ? "" : "warning"}>{sentence(reach.text)}.</small>}
      {hasFailedBackup && <small class="warning">Its last backup has failed.</small>}
      {transfer && <Progress transfer={transfer} isNamed={state === "first-sync"} />}
      {[...fixes, ...(reach?.fixes ?? [])].map((fix) => (
        <small key={fix} class="fix">
          <b>Fix:</b> <Prose text={fix} />
        </small>
      ))}
      {choice && (
        <small class="fix">
          <b>To do without it:</b> <Prose text={choice} />
        </small>
      )}
    </>
  );
}

const TRANSFERS = { "initial-sync": "Sync", sync: "Sync", backup: "Backup", history: "Restore points" };

function Progress({
  transfer,
  isNamed,
}: {
  transfer: NonNullable<GuestFigures["transfer"]>;
  isNamed: boolean;
}) {
  const { kind, to, totalBytes, leftBytes, text } = transfer;
  const title = `${TRANSFERS[kind]} to ${to}`;
  return (
    <>
      <progress aria-label={title} {...(totalBytes && { max: totalBytes, value: totalBytes - leftBytes })} />
      <small>{isNamed ? text : `${title}: ${text}`}</small>
    </>
  );
}

function LeftOut({ guest: { leftOut } }: { guest: GuestFigures }) {
  if (!leftOut?.length) return <span class="quiet">{leftOut ? "nothing" : "–"}</span>;
  const hasData = leftOut.some(({ isData }) => isData);
  return (
    <details>
      <summary class={leftOut.some(({ needsChoice }) => needsChoice) ? "warning" : ""}>
        {listed(leftOut.map(({ name }) => name))}{" "}
        <small>{hasData ? "data" : leftOut.length === 1 ? "a device" : "devices"}</small>
      </summary>
      {[...new Set(leftOut.map(({ why }) => why))].map((text) => (
        <small key={text}>{text}.</small>
      ))}
    </details>
  );
}

function LastTest({ guest: { lastTest }, now }: { guest: GuestFigures; now: number }) {
  if (!lastTest) return <span class="quiet">never</span>;
  const { outcome, message, time } = lastTest;
  return (
    <>
      <span title={message} class={outcome === "failed" ? "warning" : ""}>
        {outcome}
      </span>
      <small>
        <Ago time={time} now={now} />
      </small>
    </>
  );
}
