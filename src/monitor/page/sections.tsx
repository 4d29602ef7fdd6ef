import type { ClusterView } from "../view.ts";
import { Ago, Fold, levelOf, Section, Sign } from "./parts.tsx";
import { wait } from "./words.ts";

/** The parts of the page below the map that only list something. */

/** The members in the order of corosync's ring, and what a change costs. */
export function Ring({ view: { ring, members } }: { view: ClusterView }) {
  const place = ({ name }: { name: string }) =>
    ring.order.includes(name) ? ring.order.indexOf(name) : Infinity;
  return (
    <Section id="ring" title="Ring">
      {ring.writeSeconds !== null && (
        <p>
          A click that changes something takes about <strong>{wait(ring.writeSeconds)}</strong>.
        </p>
      )}
      {ring.order.length > 1 && (
        <p class="quiet">Corosync's token goes {[...ring.order, ring.order[0]].join(" → ")}.</p>
      )}
      <table>
        <thead>
          <tr>
            <th scope="col">Member</th>
            <th scope="col">Address</th>
            <th scope="col">Proxmox VE</th>
          </tr>
        </thead>
        <tbody>
          {members
            .toSorted((a, b) => place(a) - place(b))
            .map((member) => (
              <tr key={member.name}>
                <th scope="row">
                  <Sign level={levelOf(member)} /> {member.name}
                  {member.online === false && (
                    <small> {member.offOnPurpose ? "off on purpose" : "away"}</small>
                  )}
                  {member.online !== false && !member.monitor && <small> its monitor is silent</small>}
                </th>
                <td>{member.address}</td>
                <td>{member.pve ?? "–"}</td>
              </tr>
            ))}
        </tbody>
      </table>
    </Section>
  );
}

export function Findings({ findings }: { findings: ClusterView["findings"] }) {
  return (
    <Section id="findings" title="To fix">
      {findings.length === 0 && <p>Nothing.</p>}
      <ul class="findings">
        {findings.map(({ id, level, members, what, why, fix, fixable }) => (
          <li key={`${id} ${members.join(" ")} ${what}`}>
            <Sign level={level} />
            <div>
              <h3>{what}</h3>
              <p>{why}</p>
              <p class="fix">
                <b>Fix:</b> {fix}
              </p>
              {fixable && !fix.includes("doctor --fix") && (
                <p class="fix">
                  or let tailmox do it: <code>tailmox doctor --fix</code>
                </p>
              )}
            </div>
          </li>
        ))}
      </ul>
    </Section>
  );
}

/** Copies that failed first, then by guest. */
export function Copies({
  copies,
  firstCopies,
  rehearsals,
  notSaved,
  now,
}: Pick<ClusterView, "copies" | "firstCopies" | "rehearsals" | "notSaved"> & { now: number }) {
  const rows = copies
    .toSorted((a, b) => Number(a.ok) - Number(b.ok) || Number(a.guest) - Number(b.guest))
    .map(({ guest, name, node, kind, place, time, ok }) => (
      <tr key={`${guest} ${kind} ${place}`}>
        <th scope="row">
          {guest} {name} <small>on {node}</small>
        </th>
        <td>
          {kind}
          {place !== "" && ` on ${place}`}
        </td>
        <td>
          <Sign level={!ok ? "danger" : time === null ? "advice" : "good"} />{" "}
          {time === null ? untimed(kind, ok) : <Ago time={time} now={now} />}
          {!ok && <small>, the last one failed</small>}
        </td>
      </tr>
    ));
  return (
    <Section id="copies" title="Copies of guests">
      {rows.length === 0 ? (
        <p>No guest has a replica or a backup that is known here.</p>
      ) : (
        <Fold rows={rows} what="copies">
          {(shown) => (
            <table>
              <thead>
                <tr>
                  <th scope="col">Guest</th>
                  <th scope="col">Copy</th>
                  <th scope="col">Last good one</th>
                </tr>
              </thead>
              <tbody>{shown}</tbody>
            </table>
          )}
        </Fold>
      )}
      {firstCopies.map(({ guest, node, target, words, ok }) => (
        <p key={`${guest} ${target}`}>
          <Sign level={ok ? "advice" : "danger"} /> First copy of {guest} from {node} to {target}: {words}.
        </p>
      ))}
      {rehearsals.map(({ node, time, words, ok }) => (
        <p key={node}>
          <Sign level={ok ? "good" : "danger"} /> The loss of {node} was rehearsed{" "}
          <Ago time={time} now={now} />: {words}.
        </p>
      ))}
      {notSaved.length > 0 && (
        <p>
          No known backup:{" "}
          {notSaved
            .slice(0, 12)
            .map(({ guest, name }) => (name === null ? guest : `${guest} ${name}`))
            .join(", ")}
          {notSaved.length > 12 && ` and ${notSaved.length - 12} more`}.
        </p>
      )}
    </Section>
  );
}

/** Of a backup only the log of the last try is left. */
function untimed(kind: "replica" | "backup", ok: boolean): string {
  if (kind === "replica") return "never";
  return ok ? "not finished" : "not known";
}

export function Events({ events, now }: { events: ClusterView["events"]; now: number }) {
  const rows = events.map(({ time, level, text }) => (
    <li key={`${time} ${text}`}>
      <Sign level={level} />
      <span>
        {text} <Ago time={time} now={now} />
      </span>
    </li>
  ));
  return (
    <Section id="events" title="Events">
      {rows.length === 0 ? (
        <p>None yet.</p>
      ) : (
        <Fold rows={rows} what="events">
          {(shown) => <ul class="events">{shown}</ul>}
        </Fold>
      )}
    </Section>
  );
}
