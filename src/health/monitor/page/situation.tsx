import type { ClusterView } from "../view.ts";
import { Fold, type Level, Sign } from "./parts.tsx";

type Situation = NonNullable<ClusterView["situation"]>;

/** The situation, if the page begins with it. */
export function leadingSituation({ situation }: Pick<ClusterView, "situation">): Situation | undefined {
  return situation?.phase === "normal" || situation?.phase === "away" ? undefined : situation;
}

function levelOf({ state, running }: Situation["guests"][number]): Level {
  if (state === "failed-over") return running === null ? "unknown" : running ? "good" : "danger";
  if (state === "unknown") return "unknown";
  return state === "blocked" || state === "unprotected" ? "broken" : "danger";
}

/** The affected guests and the next command, which comes first so that it stays on a phone's first screen. */
export function Outage({ situation: { notes, guests, next }, node }: { situation: Situation; node: string }) {
  const rows = guests.map((one) => (
    <li key={one.guest}>
      <Sign level={levelOf(one)} />
      <div>
        <b>
          {one.guest} {one.name}
        </b>{" "}
        on {one.node}: {one.text}
        <p class="quiet">{[one.data && `Data from ${one.data}`, one.remark].filter(Boolean).join("; ")}</p>
      </div>
    </li>
  ));
  return (
    <div class="outage">
      {notes.map((note) => (
        <p key={note}>{note}</p>
      ))}
      {next && (
        <p class="next">
          {next.text}
          {next.command !== null && (
            <>
              {" "}
              (on {node}): <code>{next.command}</code>
            </>
          )}
        </p>
      )}
      {rows.length > 0 && (
        <Fold rows={rows} what="guest">
          {(shown) => <ul class="events">{shown}</ul>}
        </Fold>
      )}
    </div>
  );
}
