import type { ClusterView } from "../view.ts";
import { Prose } from "./command.tsx";
import { sentence, wait } from "./format.ts";
import { Ago, Fold, levelOf, Panel, Section, Sign } from "./parts.tsx";

/** The lists of nodes, findings and events. */

/** Lists the nodes in the order of corosync's ring, with the duration of a write. */
export function Ring({ view: { ring, members } }: { view: ClusterView }) {
  const positionOf = ({ name }: { name: string }) =>
    ring.order.includes(name) ? ring.order.indexOf(name) : Infinity;
  return (
    <Panel id="ring" title="Nodes">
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
      {ring.writeSeconds !== null && (
        <p class="foot">
          A configuration change takes about {wait(ring.writeSeconds)}.
          {ring.order.length > 2 && ` Corosync ring order: ${[...ring.order, ring.order[0]].join(" → ")}.`}
        </p>
      )}
    </Panel>
  );
}

type Found = ClusterView["findings"];

export function Findings({ findings }: { findings: Found }) {
  if (findings.length === 0) return null;
  return (
    <Section id="findings" title="What needs attention">
      <div class="card">
        <FindingList findings={findings} />
      </div>
    </Section>
  );
}

/** Leaves out the findings that an outage explains. */
export function Advice({ findings: all }: { findings: Found }) {
  const findings = all.filter(({ hidden, level }) => !hidden && level === "advice");
  if (findings.length === 0) return null;
  return (
    <Panel id="advice" title="Advice">
      <FindingList findings={findings} />
    </Panel>
  );
}

/** Explanations would push the guests off the screen, so they are folded. */
function FindingList({ findings }: { findings: Found }) {
  return (
    <Fold rows={findings} what="finding" most={4}>
      {(shown) => (
        <ul class="findings">
          {shown.map(({ id, level, members, what, why, fix, fixable }, index) => (
            <li key={`${id} ${members.join(" ")} ${index}`}>
              <Sign level={level} />
              <div>
                <details>
                  <summary>{sentence(what)}</summary>
                  <p class="quiet">{why}</p>
                  {level === "advice" && <Fix fix={fix} fixable={fixable} />}
                </details>
                {level !== "advice" && <Fix fix={fix} fixable={fixable} />}
              </div>
            </li>
          ))}
        </ul>
      )}
    </Fold>
  );
}

function Fix({ fix, fixable }: Pick<Found[number], "fix" | "fixable">) {
  return (
    <p>
      <b>Fix:</b> <Prose text={fix} />
      {fixable && !fix.includes("doctor --fix") && (
        <Prose text=". To do this automatically: tailmox doctor --fix" />
      )}
    </p>
  );
}

export function Events({ events, now }: { events: ClusterView["events"]; now: number }) {
  const rows = events.map(({ time, level, text }) => (
    <li key={`${time} ${text}`}>
      <Sign level={level} />
      <span>{text}</span>
      <Ago time={time} now={now} />
    </li>
  ));
  return (
    <Panel id="events" title="Events">
      {rows.length === 0 ? (
        <p class="empty">No events yet.</p>
      ) : (
        <Fold rows={rows} what="event" most={5}>
          {(shown) => <ul class="events">{shown}</ul>}
        </Fold>
      )}
    </Panel>
  );
}
