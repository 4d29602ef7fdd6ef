import type { AffectedGuest, Situation } from "../../health/situation/schema.ts";
import type { ClusterView } from "../view.ts";
import { Command, Prose } from "./command.tsx";
import { sentence } from "./format.ts";
import { Fold, GuestName } from "./parts.tsx";
import { RunButton } from "./run.tsx";

/** The advice may be to look at the saved data first, which needs a terminal. */
const FAILBACK = "tailmox failback";

const GROUPS: readonly (readonly [title: string, states: readonly AffectedGuest["state"][]])[] = [
  ["These can start", ["startable", "ha"]],
  ["These stay down", ["skipped", "blocked", "unprotected", "unknown"]],
  ["These were failed over", ["failed-over"]],
];

/** All that the owner needs in an outage: what to do and where, who starts with which data, and who does not. */
export function OutageCard({
  view,
  situation: { phase, next, guests },
}: {
  view: ClusterView;
  situation: Situation;
}) {
  const address = view.members.find(({ here }) => here)?.address;
  return (
    <div class="next" id="outage">
      {next && <p>{next.command === null ? <Prose text={next.text} /> : `${next.text}:`}</p>}
      {next?.command && (
        <>
          <Command text={next.command} />
          <RunButton
            command={next.command}
            label={next.command.startsWith(FAILBACK) ? "Fail back" : "Show the plan"}
            isMain
          />
          <p class="quiet">
            In a terminal, log in to {view.asked} first: <code>ssh root@{address}</code>
          </p>
        </>
      )}
      {phase === "returned" && !next?.command?.startsWith(FAILBACK) && (
        <p>
          <code>{FAILBACK}</code> <RunButton command={FAILBACK} label="Fail back" />
        </p>
      )}
      {GROUPS.map(([title, states]) => {
        const own = guests.filter(({ state }) => states.includes(state));
        return (
          own.length > 0 && (
            <div key={title} class="affected">
              <h2>{title}</h2>
              <Fold rows={own} what="guest">
                {(shown) => (
                  <ul>
                    {shown.map((one) => (
                      <Affected key={one.guest} guest={one} view={view} />
                    ))}
                  </ul>
                )}
              </Fold>
            </div>
          )
        );
      })}
    </div>
  );
}

function Affected({ guest, view }: { guest: AffectedGuest; view: ClusterView }) {
  const { guest: id, node, state, text, data, remark } = guest;
  const figures = view.figures?.guests?.find((one) => one.guest === id);
  const fixes = state === "blocked" ? (figures?.fixes ?? []) : [];
  const byName = (state === "skipped" || state === "unknown") && `tailmox failover ${node} ${id}`;
  return (
    <li>
      <GuestName guest={guest} /> <span class="quiet">{data ? `${text}, data from ${data}` : text}</span>
      {remark && <small class="warning">{sentence(remark)}.</small>}
      {state === "unprotected" && <small>No other node has its data, so it returns only with {node}.</small>}
      {fixes.map((fix) => (
        <small key={fix}>
          <b>Fix:</b> <Prose text={fix} />
        </small>
      ))}
      {byName && (
        <small>
          To start it: <Prose text={byName} /> <RunButton command={byName} label="Show the plan" />
        </small>
      )}
    </li>
  );
}
