import type { ClusterView } from "../view.ts";
import { wait } from "./format.ts";
import { Ago, Fold, levelOf, Section, Sign } from "./parts.tsx";

/** The lists below the map. */

/** Lists the nodes in the order of corosync's ring, with the duration of a write. */
export function Ring({ view: { ring, members } }: { view: ClusterView }) {
  const positionOf = ({ name }: { name: string }) =>
    ring.order.includes(name) ? ring.order.indexOf(name) : Infinity;
  return (
    <Section id="ring" title="Nodes">
      {ring.writeSeconds !== null && (
        <p>
          A configuration change takes about <strong>{wait(ring.writeSeconds)}</strong>.
        </p>
      )}
      {ring.order.length > 1 && (
        <p class="quiet">Corosync ring order: {[...ring.order, ring.order[0]].join(" → ")}.</p>
      )}
      <table>
        <thead>
          <tr>
            <th scope="col">Node</th>
            <th scope="col">Address</th>
            <th scope="col">Proxmox VE</th>
          </tr>
        </thead>
        <tbody>
          {members
            .toSorted((a, b) => positionOf(a) - positionOf(b))
            .map((member) => (
              <tr key={member.name}>
                <th scope="row">
                  <Sign level={levelOf(member)} /> {member.name}
                  {member.online === false && (
                    <small> {member.offOnPurpose ? "offline on purpose" : "offline"}</small>
                  )}
                  {member.online !== false && !member.monitor && <small> monitor not responding</small>}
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

/** Leaves out the findings that an outage explains. */
export function Findings({ findings: all }: { findings: ClusterView["findings"] }) {
  const findings = all.filter(({ hidden }) => !hidden);
  if (findings.length === 0) return null;
  return (
    <Section id="findings" title="Findings">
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
                  To fix this automatically, run <code>tailmox doctor --fix</code>
                </p>
              )}
            </div>
          </li>
        ))}
      </ul>
    </Section>
  );
}

/** Lists replicas and backups, with the failed ones first and the rest by guest. */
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
          {!ok && <small>, the last attempt failed</small>}
        </td>
      </tr>
    ));
  return (
    <Section id="copies" title="Replicas and backups">
      {rows.length === 0 ? (
        <p>The nodes that respond report no replicas or backups of their own guests.</p>
      ) : (
        <Fold rows={rows} what="row">
          {(shown) => (
            <table>
              <thead>
                <tr>
                  <th scope="col">Guest</th>
                  <th scope="col">Type and location</th>
                  <th scope="col">Last success</th>
                </tr>
              </thead>
              <tbody>{shown}</tbody>
            </table>
          )}
        </Fold>
      )}
      {firstCopies.map(({ guest, node, target, words, ok }) => (
        <p key={`${guest} ${target}`}>
          <Sign level={ok ? "advice" : "danger"} /> Initial sync of guest {guest} from {node} to {target}:{" "}
          {words}.
        </p>
      ))}
      {rehearsals.map(({ node, time, words, ok }) => (
        <p key={node}>
          <Sign level={ok ? "good" : "danger"} /> Failover of {node} was tested <Ago time={time} now={now} />:{" "}
          {words}.
        </p>
      ))}
      {notSaved.length > 0 && (
        <p>
          Guests with no known backup:{" "}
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

/** A backup has no time if vzdump has logged an attempt, but no archive has been found. */
function untimed(kind: "replica" | "backup", ok: boolean): string {
  if (kind === "replica") return "never";
  return ok ? "not finished" : "unknown";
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
        <p>No events yet.</p>
      ) : (
        <Fold rows={rows} what="event">
          {(shown) => <ul class="events">{shown}</ul>}
        </Fold>
      )}
    </Section>
  );
}
